//! A private PgBouncer in front of a test's server.

use std::{
    env, fs,
    path::PathBuf,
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
        let pooler = Self { child: Mutex::new(None), port, folder };
        pooler.restart();
        pooler
    }

    /// Returns the major and minor version of the installed PgBouncer.
    #[must_use]
    pub fn version() -> (u32, u32) {
        let mut command = Command::new(program().expect("PgBouncer is installed"));
        let output = command.arg("--version").output().expect("PgBouncer runs");

        let text = String::from_utf8_lossy(&output.stdout);
        let mut numbers = text.split([' ', '.', '\n']).filter_map(|word| word.parse().ok());
        let major = numbers.next().expect("a major version");
        let minor = numbers.next().expect("a minor version");
        (major, minor)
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
        let program =
            program().expect("PgBouncer is not installed; run `testing/install pgbouncer`");
        let mut command = Command::new(program);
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
