//! A private PostgreSQL server that a test can kill, freeze, replicate and promote.

mod bouncer;
mod programs;

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tempfile::TempDir;

pub use self::bouncer::PgBouncer;
use crate::{
    Certificate, ServerClock, clock, eventually,
    port::ReservedPort,
    process::{self, Signal},
};

/// The limit of each step, sized for a loaded machine.
const LIMIT: Duration = Duration::from_secs(120);
/// The server's copy of the clock library, because its user may be unable to read the original.
const SHIM: &str = "clock.so";

/// Configures a [`Postgres`].
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct PostgresBuilder {
    settings: Vec<(String, String)>,
    hba: Vec<String>,
    /// Files to copy into the data directory, by their name there.
    files: Vec<(&'static str, PathBuf)>,
    has_clock: bool,
}

impl PostgresBuilder {
    /// Adds a line to `postgresql.conf`, overriding the defaults, such as `fsync = off`.
    pub fn setting(mut self, name: &str, value: &str) -> Self {
        self.settings.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Adds a line to `pg_hba.conf`, before the lines that trust every local connection.
    pub fn hba(mut self, line: &str) -> Self {
        self.hba.push(line.to_owned());
        self
    }

    /// Offers TLS with this certificate.
    pub fn tls(mut self, certificate: &Certificate) -> Self {
        self.files.push(("server.crt", certificate.certificate.clone()));
        self.files.push(("server.key", certificate.key.clone()));
        self.setting("ssl", "on")
    }

    /// Trusts client certificates that the authority in this file has signed.
    pub fn client_authority(mut self, file: &Path) -> Self {
        self.files.push(("clients.crt", file.to_owned()));
        self.setting("ssl_ca_file", "clients.crt")
    }

    /// Gives the server, and each of its standbys, a [`clock`](Postgres::clock) of its own.
    pub fn clock(mut self) -> Self {
        self.has_clock = true;
        self
    }

    /// Starts the server and waits until it accepts connections.
    #[must_use]
    pub fn start(self) -> Postgres {
        let server = Postgres::stopped(self);
        let mut copy = Command::new("cp");
        copy.arg("-a").arg(programs::template()).arg(server.data());
        programs::run(copy);
        server.configure();
        server.restart();
        server
    }
}

/// A server on a loopback port and a Unix socket. It stops when dropped or when this process ends.
///
/// Every method panics if its step fails.
#[derive(Debug)]
pub struct Postgres {
    postmaster: Mutex<Option<Child>>,
    options: PostgresBuilder,
    clock: Option<ServerClock>,
    port: ReservedPort,
    folder: TempDir,
}

impl Postgres {
    /// Starts a server that trusts every local connection and runs with `fsync = off`.
    #[must_use]
    pub fn start() -> Self {
        Self::builder().start()
    }

    /// Returns whether PostgreSQL's programs can be found.
    #[must_use]
    pub fn is_installed() -> bool {
        programs::find().is_some()
    }

    /// Returns a builder for a server with other settings.
    pub fn builder() -> PostgresBuilder {
        PostgresBuilder::default()
    }

    /// Returns the URL for the superuser `postgres` and the database `postgres`, without a query.
    #[must_use]
    pub fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres", self.port())
    }

    /// Returns the port, which stays the same across restarts.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port.port()
    }

    /// Returns the server's wall clock, which needs [`PostgresBuilder::clock`].
    #[must_use]
    pub fn clock(&self) -> &ServerClock {
        self.clock.as_ref().expect("the server was built with a clock")
    }

    /// Returns the directory of the Unix socket.
    #[must_use]
    pub fn socket_directory(&self) -> &Path {
        self.folder.path()
    }

    /// Returns a `psql` command for the superuser, with unaligned output and no headers.
    #[must_use]
    pub fn psql(&self) -> Command {
        programs::psql(&self.superuser())
    }

    /// Runs `script` as the superuser and returns its rows, without the last newline.
    ///
    /// Several statements run as one transaction.
    #[track_caller]
    #[allow(clippy::must_use_candidate)] // Many statements return nothing.
    pub fn sql(&self, script: &str) -> String {
        programs::sql(self.psql(), script)
    }

    /// Returns the server's log, including that of earlier runs.
    #[must_use]
    pub fn log(&self) -> String {
        programs::log(self.folder.path())
    }

    /// Kills the postmaster and all its children with SIGKILL.
    pub fn kill(&self) {
        let Some(mut postmaster) = self.postmaster().take() else { return };
        // A stopped postmaster can neither fork nor react to the death of a child.
        process::stop(postmaster.id());
        let children = children(postmaster.id());
        for signal in [Signal::STOP, Signal::KILL] {
            children.iter().for_each(|child| _ = process::send(*child, signal));
        }
        children.into_iter().for_each(process::kill);
        postmaster.kill().and_then(|()| postmaster.wait()).expect("the postmaster is our child");
    }

    /// Shuts the server down in fast mode, which ends all sessions and writes a checkpoint.
    pub fn stop(&self) {
        self.shut_down(Signal::INT);
    }

    /// Stops the server if it runs, starts it on the same data and waits until it is ready.
    pub fn restart(&self) {
        self.stop();
        let mut command = programs::postgres("postgres");
        command.arg("-D").arg(self.data()).arg("-k").arg(self.folder.path());
        command.args(["-p", &self.port().to_string()]);
        if let Some(clock) = &self.clock {
            clock.apply_to(&mut command);
            command.env("LD_PRELOAD", self.folder.path().join(SHIM));
        }
        let mut postmaster = programs::serve(command, self.folder.path());
        eventually(LIMIT, "PostgreSQL is ready", || {
            let status = postmaster.try_wait().expect("the postmaster is our child");
            assert!(status.is_none(), "PostgreSQL exited: {}", self.log());
            // Unlike a connection attempt, reading this file adds nothing to the log.
            let file = fs::read_to_string(self.data().join("postmaster.pid")).unwrap_or_default();
            file.starts_with(&format!("{}\n", postmaster.id())) && file.contains("\nready")
        });
        *self.postmaster() = Some(postmaster);
    }

    /// Restarts the server so close to transaction ID wraparound that it warns of each write.
    pub fn approach_wraparound(&self) {
        // A segment of the commit log covers 2^20 transactions, and warnings start 40 million
        // before the 2,048th.
        const SEGMENT: u32 = 2_027;
        self.stop();
        let mut reset = programs::postgres("pg_resetwal");
        reset.args(["-x", &(SEGMENT << 20).to_string()]).arg(self.data());
        programs::unprivileged(&mut reset);
        programs::run(reset);
        let segment = self.data().join(format!("pg_xact/{SEGMENT:04X}"));
        fs::write(&segment, vec![0; 1 << 18]).expect("the data directory is writable");
        programs::give_away(&segment);
        self.restart();
    }

    /// Pauses the postmaster and all its children with SIGSTOP.
    pub fn freeze(&self) {
        let postmaster = self.postmaster().as_ref().expect("the server is running").id();
        process::stop(postmaster);
        children(postmaster).into_iter().for_each(|child| _ = process::send(child, Signal::STOP));
    }

    /// Resumes the server after [`freeze`](Self::freeze).
    pub fn thaw(&self) {
        let Some(postmaster) = self.postmaster().as_ref().map(Child::id) else { return };
        for pid in children(postmaster).into_iter().chain([postmaster]) {
            process::send(pid, Signal::CONT);
        }
    }

    /// Starts a standby with `name` as its `application_name`, and waits until it is streaming.
    ///
    /// It inherits the builder's settings, except `synchronous_standby_names`.
    #[must_use]
    pub fn standby(&self, name: &str) -> Self {
        let standby = Self::stopped(self.options.clone().setting("synchronous_standby_names", ""));
        standby.follow(self, name);
        standby
    }

    /// Stops the server, replaces its data with a copy of `primary`'s, and starts it as a standby.
    pub fn follow(&self, primary: &Self, name: &str) {
        self.shut_down(Signal::QUIT);
        if self.data().exists() {
            fs::remove_dir_all(self.data()).expect("the data directory is ours");
        }
        let mut backup = programs::postgres("pg_basebackup");
        backup.args(["--write-recovery-conf", "--checkpoint=fast", "--no-sync", "-d"]);
        backup.arg(format!("{} application_name={name}", primary.superuser()));
        backup.arg("-D").arg(self.data());
        programs::unprivileged(&mut backup);
        programs::run(backup);
        self.configure();
        self.restart();
        let state = format!(
            "SELECT 1 FROM pg_stat_replication
             WHERE application_name = '{name}' AND state = 'streaming' AND flush_lsn IS NOT NULL"
        );
        eventually(LIMIT, "the standby is streaming", || !primary.sql(&state).is_empty());
    }

    /// Promotes a standby and waits until it accepts writes.
    pub fn promote(&self) {
        // The standby could cancel `SELECT pg_promote()` for a conflict with the last changes that
        // it replays.
        let mut promote = programs::postgres("pg_ctl");
        promote.args(["promote", "--wait", "--timeout=100", "-D"]).arg(self.data());
        programs::unprivileged(&mut promote);
        programs::run(promote);
    }

    fn stopped(options: PostgresBuilder) -> Self {
        let (port, folder) = (ReservedPort::random(), programs::folder());
        let clock = options.has_clock.then(|| {
            let (clock, shim) = (ServerClock::new(folder.path()), folder.path().join(SHIM));
            fs::copy(clock::shim(), &shim).expect("the directory is writable");
            programs::give_away(&shim);
            programs::give_away(&clock.path);
            clock
        });
        Self { postmaster: Mutex::new(None), options, clock, port, folder }
    }

    fn configure(&self) {
        let defaults = [
            ("listen_addresses", "127.0.0.1"),
            ("fsync", "off"),
            ("shared_buffers", "16MB"),
            // Other kinds would outlive a killed server.
            ("dynamic_shared_memory_type", "mmap"),
        ];
        let given = self.options.settings.iter().map(|(name, value)| (&**name, &**value));
        let settings: Vec<String> = (defaults.into_iter().chain(given))
            .map(|(name, value)| format!("{name} = '{}'\n", value.replace('\'', "''")))
            .collect();
        self.write("postgresql.conf", settings.concat().as_bytes());
        let hba = format!(
            "local all,replication postgres trust\n{}\nlocal all all trust\n\
             host all,replication all samehost trust\n",
            self.options.hba.join("\n")
        );
        self.write("pg_hba.conf", hba.as_bytes());
        for (name, source) in &self.options.files {
            self.write(name, &fs::read(source).expect("the file is readable"));
        }
    }

    fn write(&self, name: &str, contents: &[u8]) {
        let path = self.data().join(name);
        fs::write(&path, contents).expect("the data directory is writable");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("the file is ours");
        programs::give_away(&path);
    }

    fn shut_down(&self, signal: Signal) {
        self.thaw();
        if let Some(mut postmaster) = self.postmaster().take() {
            process::send(postmaster.id(), signal);
            postmaster.wait().expect("the postmaster is our child");
        }
    }

    fn superuser(&self) -> String {
        let (host, port) = (self.folder.path().display(), self.port());
        format!("host={host} port={port} user=postgres dbname=postgres")
    }

    fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    fn postmaster(&self) -> MutexGuard<'_, Option<Child>> {
        self.postmaster.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.shut_down(Signal::QUIT);
    }
}

/// Lists the children of a process. Each backend leads its own process group.
fn children(parent: u32) -> Vec<u32> {
    let parent_of = |pid: u32| -> Option<u32> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()
    };
    fs::read_dir("/proc")
        .expect("/proc is mounted")
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|pid| parent_of(*pid) == Some(parent))
        .collect()
}
