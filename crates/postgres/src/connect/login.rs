//! Negotiates TLS with one address, logs in and checks that the server accepts writes.

use std::{
    error::Error,
    io,
    net::SocketAddr,
    sync::{Mutex, MutexGuard},
};

use fencelock_store::{
    Credentials, Outcome, StoreError, StoreErrorKind,
    credentials::explain_rejection,
    fork::{self, CloseOnFork},
    rt::{
        IgnorePoison,
        net::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, TcpStream},
    },
};
use tokio_postgres::{
    NoTls, SimpleQueryMessage,
    config::{SslMode, SslNegotiation},
    tls::{MakeTlsConnect, TlsConnect},
};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::{
    Connection, Transport, overrides,
    socket::{self, Address},
    tls,
};
use crate::{
    config::{Config, Host, invalid, passfile, tls::Mode},
    error,
};

/// The protocol's `SSLRequest`: its length, and the code 1234.5679.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

pub(super) struct Login<'a> {
    pub(super) config: &'a Config,
    pub(super) host: &'a Host,
    pub(super) address: &'a Address,
    pub(super) credentials: Option<&'a Credentials>,
    pub(super) progress: &'a Progress,
}

/// How far the latest unfinished login has come, which decides what its timeout means.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    stage: Mutex<Stage>,
    /// The server's words, if it refused the last login that ended. PgBouncer reports a wrong user
    /// or database once, and then leaves logins unanswered for `server_login_retry`.
    refusal: Mutex<Option<String>>,
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    Silent,
    Answered,
    LoggedIn,
}

impl Progress {
    fn stage(&self) -> MutexGuard<'_, Stage> {
        self.stage.lock().ignore_poison()
    }

    fn refusal(&self) -> MutexGuard<'_, Option<String>> {
        self.refusal.lock().ignore_poison()
    }

    /// Marks a timeout, and adds the refusal that preceded it. A server that has accepted the login
    /// keeps every waiter waiting.
    pub(crate) fn mark(&self, mut timeout: StoreError) -> StoreError {
        if let Some(refusal) = self.refusal().as_ref() {
            let cause = match timeout.source() {
                Some(cause) => format!("{cause}; {refusal}"),
                None => refusal.clone(),
            };
            timeout = timeout.with_source(cause);
        }

        match *self.stage() {
            Stage::Silent => timeout,
            Stage::Answered => timeout.reachable(),
            Stage::LoggedIn => timeout.partial(),
        }
    }
}

struct Failure {
    error: StoreError,
    /// Whether the login might work with TLS if it was off, or without it if it was on.
    depends_on_tls: bool,
}

impl Failure {
    /// Chooses what to report after a login has failed without TLS, and then with it.
    fn of_both(plain: Self, encrypted: Self) -> Self {
        let is_servers_reply = encrypted.error.is_refusal() || encrypted.error.is_partial();
        if plain.depends_on_tls || (is_servers_reply && !encrypted.depends_on_tls) {
            return encrypted;
        }

        // TLS may not be needed at all, so its failure must not decide whether a wait continues.
        // A full server is recognised by its cause, which therefore stays as it is.
        if error::is_crowded(&plain.error) {
            return plain;
        }
        let causes =
            format!("{}; with TLS: {}", super::cause(&plain.error), super::cause(&encrypted.error));
        plain.error.with_source(causes).into()
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self { error, depends_on_tls: false }
    }
}

impl Login<'_> {
    pub(super) async fn run(&self) -> Result<Connection, StoreError> {
        *self.progress.stage() = Stage::Silent;
        let result = match self.address {
            Address::Tcp(address) => self.over_tcp(*address).await,
            // libpq ignores `sslmode` on a Unix socket.
            Address::Unix(path) => {
                let stream =
                    fork::connect_unix(path).await.map_err(|error| self.unreachable(&error))?;
                let started = self.start(stream, NoTls, SslMode::Disable).await;
                started.map(|connection| connection.over(Transport::Unix))
            }
        };

        *self.progress.refusal() = match &result {
            Err(Failure { error, .. }) if error.is_reachable() => {
                Some(format!("{} refused the previous login: {}", self.host, super::cause(error)))
            }
            _ => None,
        };
        let connection = result.map_err(|failure| failure.error)?;

        *self.progress.stage() = Stage::LoggedIn;
        let checked = self.require_writable(connection).await;
        *self.progress.stage() = Stage::Silent;
        checked
    }

    /// Tries the transport that `sslmode` prefers, and then the other one if the mode allows it.
    async fn over_tcp(&self, address: SocketAddr) -> Result<Connection, Failure> {
        let mode = self.config.tls.mode();
        let mut stream = self.open(address).await?;

        if mode >= Mode::Prefer && self.offers_tls(&mut stream).await? {
            return match self.start_tls(stream).await {
                Err(first) if first.depends_on_tls && mode == Mode::Prefer => {
                    self.retry_without_tls(address, first).await
                }
                result => result,
            };
        }

        if mode >= Mode::Require {
            let message = "does not offer TLS, which sslmode requires; enable ssl on the server";
            return Err(invalid(format!("{} {message}", self.config)).reachable().into());
        }

        match self.start(stream, NoTls, SslMode::Disable).await {
            // Each pooler demands TLS with its own code and words, so libpq retries after any error
            // from the server.
            Err(first) if first.error.is_reachable() && mode == Mode::Allow => {
                self.retry_with_tls(address, first).await
            }
            result => result,
        }
    }

    async fn open(&self, address: SocketAddr) -> Result<CloseOnFork<TcpStream>, StoreError> {
        socket::tcp(address, self.config.tcp).await.map_err(|error| self.unreachable(&error))
    }

    /// Logs in with encryption, after the server has refused the `first` attempt without it.
    async fn retry_with_tls(
        &self,
        address: SocketAddr,
        first: Failure,
    ) -> Result<Connection, Failure> {
        let second = match self.open_if_tls_is_offered(address).await {
            Ok(Some(stream)) => match self.start_tls(stream).await {
                Ok(connection) => return Ok(connection),
                Err(second) => second,
            },
            Ok(None) => return Err(first),
            Err(error) => error.into(),
        };
        Err(Failure::of_both(first, second))
    }

    async fn open_if_tls_is_offered(
        &self,
        address: SocketAddr,
    ) -> Result<Option<CloseOnFork<TcpStream>>, StoreError> {
        let mut stream = self.open(address).await?;
        let offers_tls = self.offers_tls(&mut stream).await?;
        Ok(offers_tls.then_some(stream))
    }

    /// Logs in without encryption, after the `first` attempt has failed with it.
    async fn retry_without_tls(
        &self,
        address: SocketAddr,
        first: Failure,
    ) -> Result<Connection, Failure> {
        let stream = self.open(address).await?;
        match self.start(stream, NoTls, SslMode::Disable).await {
            // The server itself has rejected TLS for this user.
            Ok(connection) if first.error.is_reachable() => Ok(connection),
            Ok(connection) => Ok(connection.over(self.fell_back(&first.error))),
            Err(second) if second.depends_on_tls => Err(first),
            Err(second) => Err(second),
        }
    }

    /// Warns that a failed handshake has left the connection unencrypted.
    fn fell_back(&self, error: &StoreError) -> Transport {
        let cause = super::cause(error);
        tracing::warn!(
            target: "fencelock_postgres::tls",
            store = %self.config,
            "the TLS handshake failed ({cause}), so the connection is not encrypted; correct the \
             certificates, and set sslmode=verify-full to rule this out"
        );
        Transport::FailedTls(cause)
    }

    async fn offers_tls(&self, stream: &mut TcpStream) -> Result<bool, StoreError> {
        if self.config.tls.is_direct {
            return Ok(true);
        }

        stream.write_all(&SSL_REQUEST).await.map_err(|error| self.unreachable(&error))?;
        // Reading exactly one byte keeps unencrypted data out of the TLS session.
        let reply = stream.read_u8().await.map_err(|error| self.unreachable(&error))?;
        *self.progress.stage() = Stage::Answered;

        match reply {
            b'S' => Ok(true),
            b'N' => Ok(false),
            // A full Pgpool-II replies in this way. Its words are not authenticated, so none are shown.
            b'E' => {
                Err(error::unreachable(self.config, "the server cannot start a session")
                    .reachable())
            }
            _ => {
                let message = format!("{} is not a PostgreSQL server; check the port", self.host);
                Err(StoreError::new(StoreErrorKind::Protocol, Outcome::NotDone, message))
            }
        }
    }

    async fn start_tls(&self, stream: CloseOnFork<TcpStream>) -> Result<Connection, Failure> {
        let settings = tls::settings(&self.config.tls)
            .map_err(|why| invalid(format!("cannot set up TLS for {}: {why}", self.config)))?;
        let mut rustls = MakeRustlsConnect::new(settings);
        let Ok(tls) = MakeTlsConnect::<CloseOnFork<TcpStream>>::make_tls_connect(
            &mut rustls,
            &self.host.name,
        );

        let connection = self.start(stream, tls, SslMode::Require).await?;
        Ok(connection.over(Transport::Tls))
    }

    /// Sends the startup message and authenticates. TLS has already been negotiated.
    async fn start<S, T>(&self, stream: S, tls: T, mode: SslMode) -> Result<Connection, Failure>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        T: TlsConnect<S, Stream: Send + 'static>,
    {
        let config = self.config;
        let user = self.credentials.and_then(|given| given.user.as_ref()).unwrap_or(&config.user);
        let password = self.password(user);

        let mut startup = tokio_postgres::Config::new();
        startup.user(user).dbname(&config.database).application_name(&config.application_name);
        startup.ssl_mode(mode).ssl_negotiation(SslNegotiation::Direct);
        startup.channel_binding(config.channel_binding);
        if let Ok(Some(password)) = &password {
            startup.password(password);
        }
        if let Some(options) = &config.options {
            startup.options(options);
        }

        let error = match startup.connect_raw(stream, tls).await {
            Ok((client, driver)) => return Ok(Connection::spawn(client, driver).await),
            Err(error) => error,
        };

        let depends_on_tls = error::depends_on_tls(&error);
        let is_password_rejected = error::is_rejected_password(&error);
        let error = error::from_driver(config, error);
        let is_denied = error.kind() == StoreErrorKind::Denied && !depends_on_tls;

        let error = match password {
            Err(passfile_problem) if is_denied => error.with_source(passfile_problem),
            Ok(Some(password)) if is_password_rejected => {
                // The cause survives when the errors of several hosts are merged.
                let password = String::from_utf8_lossy(&password);
                let cause = explain_rejection(super::cause(&error), &password);
                error.with_source(cause)
            }
            _ => error,
        };
        Err(Failure { error, depends_on_tls })
    }

    /// Returns the password, if there is one, or why the password file was ignored.
    fn password(&self, user: &str) -> Result<Option<Vec<u8>>, String> {
        if let Some(credentials) = self.credentials {
            return Ok(Some(credentials.password.reveal().into()));
        }
        if let Some(password) = &self.config.password {
            return Ok(Some(password.reveal().into()));
        }
        passfile::find(self.config, self.host, user)
    }

    /// Reads the session's settings, and fails unless it can write.
    async fn require_writable(&self, mut connection: Connection) -> Result<Connection, StoreError> {
        // A standby rejects every query of a role whose default isolation is serializable.
        let query = format!(
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
             SET LOCAL statement_timeout = 0; SELECT pg_catalog.pg_is_in_recovery(), \
             pg_catalog.current_setting('transaction_read_only'), pg_catalog.pg_backend_pid(), {}",
            overrides::expression()
        );
        let reply = connection
            .client
            .simple_query(&query)
            .await
            .map_err(|error| error::from_statement(self.config, error))?;

        let row = reply.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        });
        let column = |index: usize| match row {
            Some(row) => row.try_get(index).unwrap_or(None),
            None => None,
        };
        let in_recovery = column(0);
        let read_only = column(1);
        if in_recovery == Some("f") && read_only == Some("off") {
            connection.first_pid = column(2).and_then(|pid| pid.parse().ok());
            connection.overrides = column(3).unwrap_or_default().to_owned();
            return Ok(connection);
        }

        let (cause, remedy) = if in_recovery == Some("t") {
            ("the server is a standby", "list the primary in the URL")
        } else {
            ("default_transaction_read_only is on", "use the primary, with a role that can write")
        };
        connection.close().await;
        let message = format!("{} is read-only; {remedy}", self.config);
        Err(StoreError::unavailable(message).with_source(cause).refused())
    }

    fn unreachable(&self, cause: &io::Error) -> StoreError {
        error::unreachable(self.config, cause)
    }
}
