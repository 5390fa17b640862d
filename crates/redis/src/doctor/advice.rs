//! Formats the commands that fix a server, including those that make a change survive a restart.

use fencelock_store::{StoreErrorKind, shell::quoted};

use crate::{
    config::{
        tls::{Pem, Tls},
        url::{Endpoint, RedisUrl, secrets::shown_socket},
    },
    error::Failure,
};

/// The fix for a command that the server does not know.
pub(super) const ENABLE: &str = "enable the command on the server (see rename-command)";

/// The fix for rejected credentials.
pub(super) const CREDENTIALS: &str = "correct the user name and password";

/// A shell command that succeeds if its input, a reply to `INFO`, shows that the AOF is on.
const IS_AOF_ON: &str = "grep -q aof_enabled:1";

/// A shell command that fails, and says that the fix did.
const REPORT_FAILURE: &str =
    "{ echo 'the fix did not finish; check the server, and run it again' >&2; false; }";

/// Where a server keeps settings or users across restarts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Storage {
    Unknown,
    /// The server was started without a configuration file.
    CommandLine,
    ConfigFile,
    AclFile,
    /// The server has no `CONFIG` command, as on most managed services.
    Provider,
}

/// Formats fixes for one server.
pub(super) struct Advice {
    /// A `redis-cli` invocation for the server, without credentials.
    cli: String,
    user: String,
    database: u32,
    pub(super) settings: Storage,
    pub(super) users: Storage,
}

impl Advice {
    pub(super) fn new(url: &RedisUrl) -> Self {
        let mut cli = match &url.endpoint {
            Endpoint::Tcp(host, port) => format!("redis-cli -h {} -p {port}", quoted(host)),
            Endpoint::Unix(path) => format!("redis-cli -s {}", quoted(&shown_socket(path))),
            _ => "redis-cli".to_owned(),
        };
        if let Some(tls) = &url.tls {
            cli += &tls_flags(tls);
        }

        // A user name without a password is never sent, and may be a misplaced password.
        let user = match url.user.as_deref() {
            Some(user) if url.has_password() => user,
            _ => "default",
        };

        Self {
            cli,
            user: quoted(user),
            database: url.database,
            settings: Storage::Unknown,
            users: Storage::Unknown,
        }
    }

    /// Formats a shell command that runs `command` on this server.
    pub(super) fn command(&self, command: &str) -> String {
        format!("{} {command}", self.cli)
    }

    /// Formats the steps that change and save `settings`, given as names and values.
    pub(super) fn configure(&self, settings: &str) -> String {
        if self.settings == Storage::Provider {
            return format!("set {settings} in the provider's console or the configuration file");
        }

        self.saved_setting(&self.command(&format!("CONFIG SET {settings}")))
    }

    /// Works like [`Advice::configure`] for settings that include `appendonly yes`.
    ///
    /// A server that starts with that setting ignores its snapshot, so the setting must not be saved
    /// before the first AOF has been written.
    pub(super) fn turn_aof_on(&self, settings: &str) -> String {
        if self.settings == Storage::Provider {
            return format!(
                "set {settings} in the provider's console; on your own server, changing only the \
                 configuration file loses the data at the next start, so use the config command \
                 under its new name, and change the file once the AOF rewrite has ended; if that \
                 command is disabled, stop the clients, run SAVE, restart with it enabled and \
                 appendonly still off, and run this check again"
            );
        }

        let change = self.command(&format!("CONFIG SET {settings}"));
        let info = self.command("INFO persistence");
        // This prints the state, because a rewrite that keeps failing never ends.
        let is_writing = r#"echo "$aof" | grep -E 'aof_rewrite_(scheduled|in_progress):1'"#;
        let wait = format!("while aof=$({info}); {is_writing}; do sleep 1; done");
        // A refusal, a lost connection or a restart also ends the wait, so the reply that ended it
        // must show that the AOF is on.
        let write = format!(r#"{change} && {wait} && echo "$aof" | {IS_AOF_ON}"#);

        if self.settings == Storage::CommandLine {
            return self.saved_setting(&format!("{write} || {REPORT_FAILURE}"));
        }

        // A server that restarted after the wait has saved the setting as off.
        format!("{} && {info} | {IS_AOF_ON} || {REPORT_FAILURE}", self.saved_setting(&write))
    }

    fn saved_setting(&self, change: &str) -> String {
        match self.settings {
            Storage::Unknown => self.saved(change, Storage::ConfigFile),
            storage => self.saved(change, storage),
        }
    }

    /// Formats the steps that add ACL rules to the client's user and save them.
    pub(super) fn grant(&self, rules: &str) -> String {
        let change = self.command(&format!("ACL SETUSER {} {rules}", self.user));
        self.saved(&change, self.users)
    }

    /// Follows a command with the step that saves its effect. The result is valid in a shell.
    fn saved(&self, change: &str, storage: Storage) -> String {
        match storage {
            Storage::ConfigFile => format!("{change} && {}", self.command("CONFIG REWRITE")),
            Storage::AclFile => format!("{change} && {}", self.command("ACL SAVE")),
            Storage::CommandLine => format!(
                "{change}; # also add this to the start-up options, because the server has no \
                 configuration file"
            ),
            Storage::Unknown | Storage::Provider => {
                format!("{change}; # also add this to the ACL file or the configuration file")
            }
        }
    }

    /// Suggests a fix for a command's error. `rules` are the ACL rules that allow the command.
    pub(super) fn remedy(&self, error: &str, rules: &str) -> String {
        match error.split(' ').next() {
            // `db=` replaces the list, so a ready-made command would revoke the other databases.
            Some("NOPERM") if error.contains("access database") => format!(
                "put a permitted database in the URL, the same for every client, or add {} to the \
                 user's db= list; see {}",
                self.database,
                self.command(&format!("ACL GETUSER {}", self.user))
            ),
            Some("NOPERM") => self.grant(rules),
            Some("BUSY") => self.command("SCRIPT KILL"),
            Some("LOADING") => "wait until the server has loaded its data".to_owned(),
            Some("MASTERDOWN") => "use the address of the primary".to_owned(),
            _ if error.contains("unknown command") => ENABLE.to_owned(),
            _ => "check the server's log, then try again".to_owned(),
        }
    }

    /// Suggests a fix for a failed handshake.
    pub(super) fn reconnect(&self, failure: &Failure) -> String {
        let ping = self.command("PING");
        match failure.cause.split(' ').next() {
            // `SELECT` is the only part of the handshake that an ACL can deny.
            Some("NOPERM") => self.remedy(&failure.cause, "+select"),
            Some("DENIED") => "give the default user a password, or disable protected-mode".into(),
            Some("NOAUTH" | "WRONGPASS") => CREDENTIALS.into(),
            _ if failure.kind == StoreErrorKind::Unavailable && !failure.is_answered => {
                format!("correct the URL or start the server, then try: {ping}")
            }
            _ => format!("correct the problem above, then try: {ping}"),
        }
    }
}

fn tls_flags(tls: &Tls) -> String {
    let mut flags = " --tls".to_owned();
    if tls.accepts_any {
        flags += " --insecure";
    }

    let identity = tls.identity.as_ref();
    for (flag, pem) in [
        ("--cacert", tls.ca.as_ref()),
        ("--cert", identity.map(|identity| &identity.certificate)),
        ("--key", identity.map(|identity| &identity.key)),
    ] {
        if let Some(Pem::File(path)) = pem {
            flags += &format!(" {flag} {}", quoted(&path.to_string_lossy()));
        }
    }
    flags
}
