//! A private PgBouncer in front of a test's server.

use std::{
    fs,
    path::Path,
    process::{Child, Command},
};

use tempfile::TempDir;

use super::{LIMIT, Postgres, programs};
use crate::{eventually, port::ReservedPort};

/// A pooler in transaction mode. It stops when dropped or when this process ends.
#[derive(Debug)]
pub struct PgBouncer {
    child: Child,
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
        let (port, folder) = (ReservedPort::draw(), programs::folder());
        let (users, file) = (folder.path().join("users"), folder.path().join("pgbouncer.ini"));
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
        let debian = "/usr/sbin/pgbouncer";
        let mut command =
            Command::new(if Path::new(debian).exists() { debian } else { "pgbouncer" });
        command.arg(file);
        let mut pooler = Self { child: programs::serve(command, folder.path()), port, folder };
        eventually(LIMIT, "PgBouncer is ready", || {
            let status = pooler.child.try_wait().expect("the pooler is our child");
            assert!(status.is_none(), "PgBouncer exited: {}", pooler.log());
            pooler.log().contains("process up")
        });
        pooler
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
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
