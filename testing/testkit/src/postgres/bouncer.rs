//! A private PgBouncer in front of a test's server.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::{Mutex, PoisonError},
};

use tempfile::TempDir;

use super::{LIMIT, Postgres, programs};
use crate::{eventually, port::ReservedPort};

const SETTINGS: &str = "pgbouncer.ini";

/// A pooler in transaction mode. It stops when dropped or when this process ends.
#[derive(Debug)]
pub struct PgBouncer {
    program: PathBuf,
    child: Mutex<Option<Child>>,
    port: ReservedPort,
    folder: TempDir,
}

impl PgBouncer {
    /// Starts a pooler that trusts the user `postgres`.
    #[must_use]
    pub fn start(server: &Postgres) -> Self {
        Self::start_with(server, &[])
    }

    /// Starts a pooler with more lines in its `[pgbouncer]` section, such as `default_pool_size=2`.
    ///
    /// If they set an `auth_type`, the password is `secret`.
    ///
    /// # Panics
    ///
    /// Panics if PgBouncer is not installed or rejects a line.
    #[must_use]
    pub fn start_with(server: &Postgres, lines: &[&str]) -> Self {
        let program =
            program().expect("PgBouncer is not installed; run `testing/install pgbouncer`");
        Self::start_program(program, server, lines)
    }

    /// Works like [`start_with`](Self::start_with), with a pooler that keeps track of prepared
    /// statements. It is the program that `testing/pgbouncer` finds.
    #[must_use]
    pub fn start_keeping_statements(server: &Postgres, lines: &[&str]) -> Self {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../pgbouncer");
        let found = Command::new(script).output().expect("testing/pgbouncer runs");
        assert!(
            found.status.success(),
            "PgBouncer 1.21 is missing; run `testing/install pgbouncer`"
        );

        let program = String::from_utf8_lossy(&found.stdout).trim_end().into();
        Self::start_program(program, server, &[&["max_prepared_statements = 200"], lines].concat())
    }

    /// Works like [`start_with`](Self::start_with), with a pooler that passes the names of prepared
    /// statements to whichever backend it uses.
    #[must_use]
    pub fn start_losing_statements(server: &Postgres, lines: &[&str]) -> Self {
        // Older versions lack the setting, and behave as if it were 0.
        if version(&program().expect("PgBouncer is installed")) < (1, 21) {
            return Self::start_with(server, lines);
        }
        Self::start_with(server, &[&["max_prepared_statements = 0"], lines].concat())
    }

    fn start_program(program: PathBuf, server: &Postgres, lines: &[&str]) -> Self {
        let (port, folder) = (ReservedPort::random(), programs::folder());
        let (users, file) = (folder.path().join("users"), folder.path().join(SETTINGS));
        let settings = format!(
            "[databases]\npostgres = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {}\nunix_socket_dir =\nauth_type = trust\nauth_file = {}\n\
             pool_mode = transaction\nmax_client_conn = 500\nserver_login_retry = 1\n{}\n",
            server.port(),
            port.port(),
            users.display(),
            lines.join("\n"),
        );
        for (path, text) in [(&users, "\"postgres\" \"secret\"\n"), (&file, &settings)] {
            fs::write(path, text).expect("the directory is writable");
            programs::give_away(path);
        }
        let pooler = Self { program, child: Mutex::new(None), port, folder };
        pooler.restart();
        pooler
    }

    /// Returns this pooler's major and minor version.
    #[must_use]
    pub fn version(&self) -> (u32, u32) {
        version(&self.program)
    }

    /// Returns whether PgBouncer and PostgreSQL can be found.
    #[must_use]
    pub fn is_installed() -> bool {
        program().is_some() && Postgres::is_installed()
    }

    /// Kills the pooler if it runs, starts it and waits until it is ready.
    ///
    /// # Panics
    ///
    /// Panics if it does not start.
    pub fn restart(&self) {
        self.kill();
        let starts = || self.log().matches("process up").count();
        let before = starts();
        let mut command = Command::new(&self.program);
        command.arg(self.folder.path().join(SETTINGS));
        let mut child = programs::serve(command, self.folder.path());
        eventually(LIMIT, "PgBouncer is ready", || {
            let status = child.try_wait().expect("the pooler is our child");
            assert!(status.is_none(), "PgBouncer exited: {}", self.log());
            starts() > before
        });
        *self.child.lock().unwrap_or_else(PoisonError::into_inner) = Some(child);
    }

    /// Returns the URL for the superuser `postgres` and the database `postgres`, without a query.
    #[must_use]
    pub fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres", self.port())
    }

    /// Returns a command for `psql` that connects through this pooler.
    #[must_use]
    pub fn psql(&self) -> Command {
        programs::psql(&self.url())
    }

    /// Works like [`Postgres::sql`], through this pooler.
    #[track_caller]
    #[allow(clippy::must_use_candidate)] // Many statements return nothing.
    pub fn sql(&self, script: &str) -> String {
        programs::sql(self.psql(), script)
    }

    /// Ends the only backend of a pool of one, and waits until the pooler has noticed.
    pub fn replace_backend(&self, server: &Postgres) {
        let is_closure = |line: &&str| line.contains(" S-") && line.contains("closing because");
        let closures = || self.log().lines().filter(is_closure).count();
        let pid = self.sql("SELECT pg_backend_pid()");
        let before = closures();

        server.sql(&format!("SELECT pg_terminate_backend({pid}, 30000)"));
        eventually(LIMIT, "the pooler notices", || closures() > before);
    }

    /// Returns the port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port.port()
    }

    /// Returns the pooler's log.
    #[must_use]
    pub fn log(&self) -> String {
        programs::log(self.folder.path())
    }

    fn kill(&self) {
        let child = self.child.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(mut child) = child {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Looks in Debian's directory, which is not on an ordinary user's `PATH`, and then on `PATH`.
fn program() -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories = std::iter::once("/usr/sbin".into()).chain(env::split_paths(&path));
    directories.map(|directory| directory.join("pgbouncer")).find(|program| program.exists())
}

fn version(program: &Path) -> (u32, u32) {
    let output = Command::new(program).arg("--version").output().expect("PgBouncer runs");

    let text = String::from_utf8_lossy(&output.stdout);
    let mut numbers = text.split([' ', '.', '\n']).filter_map(|word| word.parse().ok());
    let major = numbers.next().expect("a major version");
    let minor = numbers.next().expect("a minor version");
    (major, minor)
}
