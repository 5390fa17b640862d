//! Starts, kills, freezes and restarts a private Redis or Valkey server.
//!
//! The server has a reserved port, a Unix socket and its own directory. It is killed on drop, or by
//! the kernel if the test process dies. Its `testkit` user has all permissions, so assertions work
//! even if a test restricts the other users.

mod builder;
mod cluster;
mod replicated;

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use redis::{Client, Connection, RedisResult, Value};
use tempfile::TempDir;

use crate::clock::ServerClock;
use crate::monitor::Monitor;
use crate::port::{ReservedPort, random};
use crate::process::{self, Signal, eventually, spawn_tied};

pub use builder::{Persistence, RedisServerBuilder};
pub use cluster::{RedisCluster, RedisClusterBuilder};
pub use replicated::Replicated;

/// Asks the program, because `redis-server` can be a link to Valkey. Valkey 7.2 gives no name.
fn is_valkey(binary: &Path) -> bool {
    let version = Command::new(binary).arg("--version").output();
    version.is_ok_and(|version| !version.stdout.starts_with(b"Redis"))
}

/// The start-up timeout. Starting takes 20 ms on an idle machine and seconds on a busy one.
const START_WITHIN: Duration = Duration::from_secs(30);

/// The connect and reply timeout of the testkit's own connections.
const REPLY_WITHIN: Duration = Duration::from_secs(10);

const ADMIN: &str = "testkit";

/// A running server, or one that a test has killed and may restart.
#[derive(Debug)]
pub struct RedisServer {
    binary: PathBuf,
    directory: TempDir,
    port: ReservedPort,
    tls_port: Option<ReservedPort>,
    password: Option<String>,
    admin_password: String,
    clock: Option<Box<ServerClock>>,
    is_sentinel: bool,
    child: Mutex<Option<Child>>,
}

enum NotStarted {
    PortTaken(String),
    Broken(String),
}

impl RedisServer {
    /// Starts a server without persistence or a password.
    ///
    /// # Panics
    ///
    /// Panics under the same conditions as [`RedisServerBuilder::start`].
    #[must_use]
    pub fn start() -> Self {
        Self::builder().start()
    }

    /// Returns a builder for a custom server.
    pub fn builder() -> RedisServerBuilder {
        RedisServerBuilder::default()
    }

    fn try_start(builder: &RedisServerBuilder, binary: &Path) -> Result<Self, NotStarted> {
        let directory = TempDir::with_prefix("fencelock-redis-").expect("a temporary directory");
        let port = match builder.port {
            Some(port) => ReservedPort::try_exact(port)
                .ok_or_else(|| NotStarted::PortTaken(format!("port {port} is taken")))?,
            None => ReservedPort::random(),
        };
        let admin_password = format!("{:016x}{:016x}", random(), random());
        let tls_port = builder.has_tls.then(ReservedPort::random);
        let ports = (port.port(), tls_port.as_ref().map(ReservedPort::port));
        let mut configuration = builder.configuration(directory.path(), ports, &admin_password);
        let caches_time = builder.movable_clock && is_valkey(binary);
        if caches_time {
            let hertz = 1_000 / ServerClock::CRON_INTERVAL.as_millis();
            configuration.push_str(&format!("hz {hertz}\n"));
        }
        std::fs::write(directory.path().join("redis.conf"), configuration)
            .expect("the server's directory can be written");
        let server = Self {
            binary: binary.to_owned(),
            clock: builder.movable_clock.then(|| Box::new(ServerClock::new(directory.path()))),
            directory,
            port,
            tls_port,
            password: builder.password.clone(),
            admin_password,
            is_sentinel: builder.is_sentinel,
            child: Mutex::new(None),
        };
        server.spawn()?;
        if caches_time && let Some(clock) = &server.clock {
            clock.caches_time(server.url_as(ADMIN, &server.admin_password));
        }
        Ok(server)
    }

    /// Kills the server with SIGKILL and reaps it. Does nothing if it is down.
    pub fn kill(&self) {
        if let Some(mut child) = self.lock_child().take() {
            // Both fail only when the child is gone, which is what we want.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Starts the server again on the same port, directory and clock, and waits until it answers.
    ///
    /// A server that still runs is first stopped cleanly (SIGTERM), so that it can save.
    ///
    /// # Panics
    ///
    /// Panics with the server's log if it does not start.
    pub fn restart(&self) {
        self.shut_down();
        match self.spawn() {
            Ok(()) => {}
            Err(NotStarted::PortTaken(log) | NotStarted::Broken(log)) => {
                panic!("{} did not start again: {log}", self.binary.display())
            }
        }
    }

    /// Stops the server cleanly (SIGTERM) and waits for its end; nothing happens if it is down.
    ///
    /// # Panics
    ///
    /// Panics if it refuses to stop.
    pub fn shut_down(&self) {
        let Some(mut child) = self.lock_child().take() else { return };
        process::send(child.id(), Signal::TERM);
        process::send(child.id(), Signal::CONT);
        eventually(REPLY_WITHIN, "the server stops on SIGTERM", || {
            child.try_wait().expect("the child's status is readable").is_some()
        });
    }

    /// Freezes the server with SIGSTOP. Its connections stay open.
    ///
    /// # Panics
    ///
    /// Panics if the server is down.
    pub fn freeze(&self) {
        process::stop(self.pid());
    }

    /// Resumes the server with SIGCONT.
    ///
    /// # Panics
    ///
    /// Panics if the server is down.
    pub fn resume(&self) {
        process::cont(self.pid());
    }

    /// Returns the URL for the default user, with its password if there is one.
    #[must_use]
    pub fn url(&self) -> String {
        self.url_with_db(0)
    }

    /// Returns the URL with a database number.
    #[must_use]
    pub fn url_with_db(&self, database: u32) -> String {
        match &self.password {
            Some(password) => format!("redis://:{password}@{}/{database}", self.addr()),
            None => format!("redis://{}/{database}", self.addr()),
        }
    }

    /// Returns the URL for another user.
    #[must_use]
    pub fn url_as(&self, user: &str, password: &str) -> String {
        format!("redis://{user}:{password}@{}/0", self.addr())
    }

    /// Returns the TLS URL for `localhost`, without a password.
    ///
    /// # Panics
    ///
    /// Panics if the server was started without [`RedisServerBuilder::tls`].
    #[must_use]
    pub fn tls_url(&self) -> String {
        format!("rediss://localhost:{}/0", self.tls_port())
    }

    /// Takes every connection of a server with a low `maxclients`, until the result is dropped.
    #[must_use]
    pub fn use_up_connections(&self) -> impl Sized + use<> {
        let mut first = self.connect();
        let mut reports = |line: &str| {
            let info: String = redis::cmd("INFO").query(&mut first).expect("INFO is allowed");
            info.lines().any(|reported| reported == line)
        };

        // A closed connection that the server has yet to notice would free a place later.
        eventually(START_WITHIN, "the server has one client", || reports("connected_clients:1"));

        let mut others = Vec::new();
        eventually(START_WITHIN, "the server is full", || {
            others.push(TcpStream::connect(self.addr()).expect("the server listens"));
            !reports("rejected_connections:0")
        });
        (first, others)
    }

    /// Returns the port of [`tls_url`](Self::tls_url), and panics as that does.
    #[must_use]
    pub fn tls_port(&self) -> u16 {
        self.tls_port.as_ref().expect("started with `.tls(..)`").port()
    }

    /// Returns the URL of the unix socket for the default user.
    #[must_use]
    pub fn unix_url(&self) -> String {
        let socket = self.unix_socket();
        match &self.password {
            Some(password) => format!("redis+unix://{}?pass={password}", socket.display()),
            None => format!("redis+unix://{}", socket.display()),
        }
    }

    /// Returns the path of the unix socket.
    #[must_use]
    pub fn unix_socket(&self) -> PathBuf {
        self.directory.path().join("redis.sock")
    }

    /// Returns the directory with the server's data, log and configuration file.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the TCP port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port.port()
    }

    /// Returns `127.0.0.1:port`.
    #[must_use]
    pub fn addr(&self) -> String {
        format!("127.0.0.1:{}", self.port())
    }

    /// Returns the pid.
    ///
    /// # Panics
    ///
    /// Panics if the server is down.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.lock_child().as_ref().expect("the server is running").id()
    }

    /// Returns the clock.
    ///
    /// # Panics
    ///
    /// Panics if the server was started without [`RedisServerBuilder::clock`].
    #[must_use]
    pub fn clock(&self) -> &ServerClock {
        self.clock.as_ref().expect("started with `.clock()`")
    }

    /// Opens a blocking connection with all permissions, for set-up and assertions.
    ///
    /// # Panics
    ///
    /// Panics if the server does not answer.
    #[must_use]
    pub fn connect(&self) -> Connection {
        self.try_connect().unwrap_or_else(|e| panic!("cannot connect to {}: {e}", self.addr()))
    }

    /// Runs one command with all permissions.
    ///
    /// # Panics
    ///
    /// Panics if the server refuses it.
    #[allow(clippy::must_use_candidate)] // Callers ignore the replies to set-up commands.
    pub fn cli(&self, args: &[&str]) -> Value {
        self.try_cli(args).unwrap_or_else(|e| panic!("{args:?} was refused: {e}"))
    }

    /// Runs one command with all permissions.
    ///
    /// # Errors
    ///
    /// Returns the server's error or the connection error.
    pub fn try_cli(&self, args: &[&str]) -> RedisResult<Value> {
        let (name, rest) = args.split_first().expect("a command has a name");
        redis::cmd(name).arg(rest).query(&mut self.try_connect()?)
    }

    /// Waits until `replicas` replicas have every write so far. `WAIT` covers only the writes of its
    /// own connection.
    ///
    /// # Panics
    ///
    /// Panics if that takes more than a minute.
    pub fn await_replication(&self, replicas: usize) {
        let offsets = |label: &str| -> Vec<u64> {
            let info = self.replication_info();
            let fields = info.lines().flat_map(|line| line.split(','));
            fields.filter_map(|field| field.strip_prefix(label)?.parse().ok()).collect()
        };
        let written = offsets("master_repl_offset:")[0];
        eventually(Duration::from_secs(60), "the replicas acknowledge every write", || {
            offsets("offset=").iter().filter(|offset| **offset >= written).count() >= replicas
        });
    }

    /// Waits until `replicas` replicas confirm writes, so that a grant need not wait for their first
    /// sync. Redis lists a replica as online for up to a second before that.
    ///
    /// The write is `FUNCTION FLUSH`, which deletes the server's functions.
    ///
    /// # Panics
    ///
    /// Panics if the server refuses the write, or the wait takes more than a minute.
    pub fn await_online_replicas(&self, replicas: usize) {
        let mut connection = self.connect();
        eventually(Duration::from_secs(60), "the replicas confirm a write", || {
            // This write has no key, so it works on a cluster too.
            redis::cmd("FUNCTION").arg("FLUSH").exec(&mut connection).expect("the server writes");
            let confirmed = redis::cmd("WAIT").arg(replicas).arg(200).query(&mut connection);

            // A replica that has acknowledged no write yet looks like one that is loading.
            let is_loading = self.replication_info().contains(",offset=0,");
            confirmed == Ok(replicas) && !is_loading
        });
    }

    /// Returns the text of `INFO replication`, which is empty if the server does not reply.
    fn replication_info(&self) -> String {
        let reply = self.try_cli(&["INFO", "replication"]);
        reply.ok().and_then(|value| redis::from_redis_value(value).ok()).unwrap_or_default()
    }

    /// Records what the server executes from now on.
    ///
    /// # Panics
    ///
    /// Panics if the server does not answer.
    #[must_use]
    pub fn monitor(&self) -> Monitor {
        Monitor::start(self.port(), ADMIN, &self.admin_password)
    }

    fn try_connect(&self) -> RedisResult<Connection> {
        let client = Client::open(self.url_as(ADMIN, &self.admin_password))?;
        let connection = client.get_connection_with_timeout(REPLY_WITHIN)?;
        connection.set_read_timeout(Some(REPLY_WITHIN))?;
        connection.set_write_timeout(Some(REPLY_WITHIN))?;
        Ok(connection)
    }

    fn spawn(&self) -> Result<(), NotStarted> {
        let mut command = Command::new(&self.binary);
        command.arg(self.directory.path().join("redis.conf"));
        if self.is_sentinel {
            command.arg("--sentinel");
        }
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        if let Some(clock) = &self.clock {
            clock.apply_to(&mut command);
        }
        let mut child = spawn_tied(command)
            .unwrap_or_else(|e| panic!("cannot run {}: {e}", self.binary.display()));
        let start = Instant::now();
        let outcome = loop {
            if let Some(status) = child.try_wait().expect("the child's status is readable") {
                break Err(self.start_failure(&format!("ended with {status}")));
            }
            if self.is_ready(child.id()) {
                break Ok(());
            }
            if start.elapsed() > START_WITHIN {
                break Err(self.start_failure(&format!("no answer within {START_WITHIN:?}")));
            }
            std::thread::sleep(process::poll_interval(start));
        };
        // Keep the child even if it never replied, so that it is killed on drop.
        *self.lock_child() = Some(child);
        outcome
    }

    /// Returns whether the process on the port is `pid` and has loaded its data.
    fn is_ready(&self, pid: u32) -> bool {
        let Ok(mut connection) = self.try_connect() else { return false };
        let Ok(info) = redis::cmd("INFO").arg("server").query::<String>(&mut connection) else {
            return false;
        };
        info.lines().any(|line| line == format!("process_id:{pid}"))
            && redis::cmd("PING").query::<String>(&mut connection).is_ok()
    }

    fn start_failure(&self, what: &str) -> NotStarted {
        let log = std::fs::read_to_string(self.directory.path().join("redis.log"));
        let log = log.unwrap_or_else(|e| format!("no log, look at redis.conf: {e}"));
        let tail: Vec<&str> = log.lines().rev().take(15).collect();
        let tail: Vec<&str> = tail.into_iter().rev().collect();
        let message = format!("{what}\n{}", tail.join("\n"));
        if log.contains("Address already in use") {
            NotStarted::PortTaken(message)
        } else {
            NotStarted::Broken(message)
        }
    }

    fn lock_child(&self) -> std::sync::MutexGuard<'_, Option<Child>> {
        // A poisoned lock still holds the child, which must be killed on drop.
        self.child.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        self.kill();
    }
}
