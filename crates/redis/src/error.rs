//! Converts server and client library errors into [`StoreError`]s.
//!
//! Server messages are truncated, because text such as `unknown command 'HELLO', with args
//! beginning with: ...` can contain a password or token.

use std::fmt;

use fencelock_core::Renewed;
use fencelock_store::{
    Outcome, StoreError, StoreErrorKind,
    credentials::{Password, explain_rejection},
};

/// A classified error that can be cloned for several callers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) kind: StoreErrorKind,
    pub(crate) outcome: Outcome,
    pub(crate) message: String,
    /// The truncated server or system message. A server message starts with its code.
    pub(crate) cause: String,
    /// The connection must not be used again: it leads to the wrong server.
    pub(crate) retire: bool,
    /// The server is reachable but not ready yet, so it is worth waiting for.
    pub(crate) is_too_soon: bool,
    /// The server is a replica or rejects all writes, and may stay so.
    pub(crate) is_refusal: bool,
    /// Some server of the store replied, though not necessarily a primary.
    pub(crate) is_answered: bool,
    /// A new connection got no reply from a server, so its address may be wrong. This affects only
    /// the message.
    pub(crate) is_unreached: bool,
    /// How to initialise the server, if its restart guard refused the request.
    pub(crate) init_advice: Option<Box<str>>,
    /// A permission is missing, but the server did not name it.
    pub(crate) permission_unknown: bool,
}

impl Failure {
    /// Returns whether this error, embedded in a renewal reply, invalidates the whole batch. It
    /// does if no lease has a result, or if the results were only read from a server that is not
    /// the primary.
    pub(crate) fn voids(&self, answers: &[Renewed]) -> bool {
        let all_unknown = answers.iter().all(|answer| *answer == Renewed::Unknown);
        let any_extended = answers.iter().any(|answer| matches!(answer, Renewed::Extended { .. }));
        all_unknown || (self.retire && !any_extended)
    }

    /// Completes the failure of a DNS lookup or an attempt to connect.
    pub(crate) fn of_connecting(self) -> Self {
        let is_unreached = self.kind == StoreErrorKind::Unavailable && !self.is_answered;
        Self { is_unreached, ..self }
    }

    /// Completes the failure of a login that has sent `password`.
    pub(crate) fn of_login_with(self, password: &Password) -> Self {
        if !self.cause.starts_with("WRONGPASS") {
            return self;
        }
        Self { message: explain_rejection(self.message, password.reveal()), ..self }
    }

    /// Completes the failure of a login whose URL has a user but no password.
    pub(crate) fn of_lone_user(self) -> Self {
        if !self.cause.starts_with("NOAUTH") {
            return self;
        }

        let message = format!(
            "{}; the URL has a user name but no password; use USER:PASSWORD@HOST or \
             :PASSWORD@HOST instead",
            self.message
        );
        Self { message, ..self }
    }
}

/// Whether a URL has worked before. A failure advises changing only one that has not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contact {
    First,
    Repeated,
}

impl From<Failure> for StoreError {
    fn from(failure: Failure) -> Self {
        let mut error = Self::new(failure.kind, failure.outcome, failure.message);
        if let Some(advice) = &failure.init_advice {
            error = error.with_init_advice(advice);
        }
        if failure.is_answered {
            error = error.reachable();
        }
        if failure.is_refusal {
            error = error.refused();
        }
        if failure.is_too_soon {
            error = error.partial();
        }
        if error.is_transient() && failure.cause.starts_with("WRONGPASS") {
            error = error.login_rejected();
        }

        if failure.cause.is_empty() { error } else { error.with_source(Cause(failure.cause)) }
    }
}

/// The underlying server or system message.
#[derive(Debug)]
struct Cause(String);

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Cause {}

/// Classifies a server error by its code and text.
///
/// The recognised errors occur before any write, because scripts check first and their first write
/// fails atomically. Any other error has an unknown outcome.
pub(crate) fn from_server(code: &str, text: &str, at: &str) -> Failure {
    use StoreErrorKind::{Config, Denied, Full, Protocol, Unavailable};

    let missing = MissingPermission::read(code, text);
    // A command's error arrives inside a script error on older servers, or if the script rethrew it.
    let wrapped = |inner: &str| code == inner || (code == "ERR" && text.contains(inner));

    let (kind, description) = match code {
        "LOADING" => (Unavailable, format!("{at} is still loading its data; try again")),
        "MASTERDOWN" => (Unavailable, format!("{at} is a replica that has lost its primary")),
        "UNBLOCKED" => (Unavailable, format!("{at} is no longer a primary")),
        "BUSY" => (Unavailable, format!("{at} is busy with a long-running script")),
        "CLUSTERDOWN" => (Unavailable, format!("the cluster at {at} is down")),
        "TRYAGAIN" => (Unavailable, format!("{at} is migrating the key; try again")),
        _ if wrapped("NOREPLICAS") => {
            (Unavailable, format!("{at} has too few replicas to accept writes"))
        }
        _ if wrapped("MISCONF") => {
            (Unavailable, format!("{at} rejects writes because it cannot save to disk"))
        }
        "OOM" => (Full, format!("{at} is out of memory for new locks; raise maxmemory")),
        "NOAUTH" => (Denied, format!("{at} requires a password, but none was given")),
        "WRONGPASS" => (Denied, format!("{at} rejected the username or password")),
        "DENIED" => (Denied, format!("{at} is in protected mode and refuses remote connections")),
        "MOVED" | "ASK" => (Config, in_a_cluster(at).message),
        _ if wrapped("CROSSSLOT") => (
            StoreErrorKind::CrossSlot,
            format!(
                "{at} is sharded, and this lock's keys are in different slots; use a common hash \
                 tag, as in `{{order}}:a` and `{{order}}:b`, or use `across_slots`"
            ),
        ),
        "WRONGTYPE" => (
            Protocol,
            format!(
                "{at} has invalid data in a key that this lock uses, such as its queue or fencing \
                 counter; repair that key or choose another name"
            ),
        ),
        "NOPROTO" => (Config, no_resp3(at)),
        _ if lacks("hello", text) => (Config, no_resp3(at)),
        _ if lacks("select", text) => (
            Config,
            format!(
                "{at} supports only database 0; remove the database number from the URL, or use \
                 redis+sentinel:// if it is a Sentinel"
            ),
        ),
        _ if wrapped("READONLY") => {
            (Unavailable, format!("{at} is a read-only replica; the next call will reconnect"))
        }
        _ if missing != MissingPermission::None => (Denied, missing.describe(at)),
        _ if text.contains("max number of clients") => {
            (Unavailable, format!("{at} has reached its connection limit; raise maxclients"))
        }
        _ if text.contains("DB index is out of range") => {
            (Config, format!("{at} has no database with that number"))
        }
        _ if text.contains("AUTH") && text.contains("without any password configured") => {
            (Denied, format!("{at} has no password configured for this user; omit the password"))
        }
        _ if text.starts_with("unknown command 'SENTINEL'") => {
            (Config, format!("{at} names a server that is not a Sentinel; check its port"))
        }
        _ if text.contains("unknown command") => (
            Config,
            format!(
                "{at} does not support a required command; check that it runs Redis 7.0 or newer"
            ),
        ),
        _ => (Protocol, format!("{at} returned an unrecognised error")),
    };

    let outcome = if kind == Protocol { Outcome::Unknown } else { Outcome::NotDone };
    // These errors mean that the server is not the primary.
    let retire = wrapped("READONLY") || matches!(code, "MASTERDOWN" | "UNBLOCKED");
    let permission_unknown = match kind {
        Denied => missing == MissingPermission::Unnamed,
        Protocol => text.contains("from script"),
        _ => false,
    };

    Failure {
        kind,
        outcome,
        message: description,
        cause: cut(code, text),
        retire,
        is_too_soon: code == "LOADING",
        is_refusal: retire || wrapped("NOREPLICAS") || wrapped("MISCONF"),
        is_answered: true,
        is_unreached: false,
        init_advice: None,
        permission_unknown,
    }
}

/// Returns whether a server or proxy reports that it lacks the command.
fn lacks(command: &str, text: &str) -> bool {
    let before = text.split(", with args").next().unwrap_or_default().to_ascii_lowercase();
    let says_no = ["unknown", "unsupported", "not allowed"];
    before.contains(command) && says_no.iter().any(|word| before.contains(word))
}

/// Returns whether a request failed because the server lacks `command`, which is in lower case.
pub(crate) fn is_missing_command(error: &StoreError, command: &str) -> bool {
    let cause = std::error::Error::source(error);
    cause.is_some_and(|cause| lacks(command, &cause.to_string()))
}

/// The advice for a server whose scripts cannot read its clock.
pub(crate) const WITHOUT_TIME: &str =
    "switch all clients to a dialect that does not need TIME, such as redislock-fenced";

fn no_resp3(at: &str) -> String {
    format!(
        "{at} does not support RESP3, which fencelock requires; use Redis 7.0 or newer, and \
         connect directly rather than through a proxy"
    )
}

/// The ACL permission that an error reports as missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MissingPermission<'a> {
    /// The error is not about permissions.
    None,
    Channel,
    Database,
    Key,
    Command(&'a str),
    /// A permission is missing, but the server did not name it.
    Unnamed,
}

impl<'a> MissingPermission<'a> {
    /// Parses a server error.
    fn read(code: &str, text: &'a str) -> Self {
        // A script that rethrows the error puts its own position first.
        let in_a_script = ["The user executing the script", "ACL failure in script", ": NOPERM "]
            .iter()
            .any(|words| text.contains(words));
        if code != "NOPERM" && !in_a_script {
            return Self::None;
        }

        if text.contains("access database") {
            return Self::Database;
        }
        if text.contains("channel") {
            return Self::Channel;
        }
        // Matches "one of the keys used as arguments" and, in scripts on newer servers, "access a
        // key".
        if text.contains(" keys") || text.contains("a key") {
            return Self::Key;
        }

        let first_quoted = text.split('\'').nth(1);
        match first_quoted {
            // The text of a script's error names no command, but has an apostrophe in "can't".
            Some(command) if !text.contains("executing the script") => Self::Command(command),
            _ => Self::Unnamed,
        }
    }

    fn describe(self, at: &str) -> String {
        match self {
            Self::Channel => {
                format!(
                    "{at} denies this user access to the wakeup channel; grant the channel \
                     pattern"
                )
            }
            Self::Database => format!(
                "{at} denies this user access to the database; put a permitted database in the \
                 URL, the same for every client, or add this one to the user's db= list"
            ),
            Self::Key => {
                format!("{at} denies this user access to the lock's key; grant the key pattern")
            }
            Self::Command("time") => {
                format!("{at} does not allow this user to run time; grant +time or {WITHOUT_TIME}")
            }
            Self::Command(command) => {
                format!("{at} does not allow this user to run {command}; grant +{command}")
            }
            Self::None | Self::Unnamed => format!(
                "{at} does not allow this user to run a command that the lock scripts need; see \
                 docs/redis.md for the full list"
            ),
        }
    }
}

/// Shortens a server error, leaving out arguments and the position in a script.
pub(crate) fn cut(code: &str, text: &str) -> String {
    const LENGTH_MAX: usize = 200;

    let mut text = text.split(", with args beginning with").next().unwrap_or_default();
    if let Some((message, position)) = text.rsplit_once(" script: ")
        && position.contains("@user_script")
    {
        text = message;
    }

    let Some((end, _)) = text.char_indices().nth(LENGTH_MAX) else {
        return format!("{code} {text}").trim_end().to_owned();
    };
    match text[..end].rsplit_once(". ") {
        Some((sentences, _)) => format!("{code} {sentences}"),
        None => format!("{code} {} [truncated]", &text[..end]),
    }
}

/// Whether the handshake included a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Credentials {
    Given,
    None,
}

/// Classifies a failed connection attempt.
pub(crate) fn from_connect(error: &redis::RedisError, at: &str, given: Credentials) -> Failure {
    let text = error.detail().unwrap_or_default();
    let mut failure = match error.code().map(|code| unwrap_login_error(code, text)) {
        // A server that supports `HELLO` would have checked the password in it.
        Some(("NOAUTH", _)) if given == Credentials::Given => from_server("NOPROTO", "", at),
        Some((code, text)) => from_server(code, text, at),
        None => match error.kind() {
            redis::ErrorKind::Io => unreachable(at, &error.to_string()),
            redis::ErrorKind::InvalidClientConfig => Failure {
                kind: StoreErrorKind::Unavailable,
                ..unreachable(at, "the host name did not resolve to an address")
            },
            // The likely cause is a wrong address.
            _ => Failure {
                message: format!("{at} does not appear to be a Redis server"),
                ..unreachable(at, "")
            },
        },
    };

    // Only the handshake was sent.
    failure.outcome = Outcome::NotDone;
    failure
}

/// Returns the code and text of a failed login, without the `ERR` in which some providers wrap them.
pub(crate) fn unwrap_login_error<'a>(code: &'a str, text: &'a str) -> (&'a str, &'a str) {
    let (inner, rest) = text.split_once(' ').unwrap_or((text, ""));
    if code == "ERR" && matches!(inner, "WRONGPASS" | "NOAUTH") {
        return (inner, rest);
    }

    (code, text)
}

/// The end of the message for an unreachable server.
pub(crate) const CHECK_THE_ADDRESS: &str = "; check the address and that the server is running";

pub(crate) fn unreachable(at: &str, cause: &str) -> Failure {
    Failure {
        kind: StoreErrorKind::Unavailable,
        outcome: Outcome::NotDone,
        message: format!("{at} can't be reached{CHECK_THE_ADDRESS}"),
        cause: cause.to_owned(),
        retire: false,
        is_too_soon: false,
        is_refusal: false,
        is_answered: false,
        is_unreached: false,
        init_advice: None,
        permission_unknown: false,
    }
}

/// Adjusts the error of a call that timed out during a slot migration.
pub(crate) fn migrating(failure: Failure, at: &str) -> Failure {
    match failure.kind {
        StoreErrorKind::Config => Failure {
            kind: StoreErrorKind::Unavailable,
            message: format!(
                "the key is migrating between nodes of the cluster at {at}; try again"
            ),
            ..failure
        },
        _ => failure,
    }
}

/// Builds the error for a cluster node addressed as a standalone server.
pub(crate) fn in_a_cluster(at: &str) -> Failure {
    Failure {
        kind: StoreErrorKind::Config,
        message: format!("{at} is a cluster node; connect with redis+cluster://"),
        ..unreachable(at, "")
    }
}

/// Builds the error for a closed store.
pub(crate) fn closed(at: &str) -> Failure {
    Failure {
        kind: StoreErrorKind::Closed,
        message: format!("the store {at} was closed"),
        ..unreachable(at, "")
    }
}

/// Builds the error for a standalone server addressed as a cluster.
pub(crate) fn no_cluster(at: &str) -> Failure {
    Failure {
        kind: StoreErrorKind::Config,
        message: format!("{at} is not a cluster node; connect with redis://"),
        ..unreachable(at, "")
    }
}

/// Builds the error for a cluster node that knows of no assigned slots.
pub(crate) fn no_slots(at: &str) -> Failure {
    Failure {
        message: format!("the cluster at {at} has no assigned slots; create or repair the cluster"),
        is_answered: true,
        ..unreachable(at, "")
    }
}

/// Builds the error for a broken connection or invalid RESP.
pub(crate) fn from_transport(broken: &Broken, at: &str) -> Failure {
    if *broken == Broken::Malformed {
        return Failure { retire: true, ..decode_error(at, "data that is not valid RESP") };
    }

    Failure {
        kind: StoreErrorKind::Unavailable,
        outcome: Outcome::Unknown,
        message: format!("the connection to {at} was lost before the reply arrived"),
        cause: broken.to_string(),
        retire: true,
        is_too_soon: false,
        is_refusal: false,
        is_answered: false,
        is_unreached: false,
        init_advice: None,
        permission_unknown: false,
    }
}

/// Builds the error for a reply that cannot be decoded.
pub(crate) fn decode_error(at: &str, what: &str) -> Failure {
    Failure {
        kind: StoreErrorKind::Protocol,
        outcome: Outcome::Unknown,
        message: format!("{at} sent an unexpected reply: {what}"),
        cause: String::new(),
        retire: false,
        is_too_soon: false,
        is_refusal: false,
        is_answered: false,
        is_unreached: false,
        init_advice: None,
        permission_unknown: false,
    }
}

/// Builds the error for a timeout.
pub(crate) fn overdue(at: &str, was_sent: bool) -> StoreError {
    if was_sent {
        StoreError::unknown(format!("{at} did not reply in time"))
    } else {
        StoreError::unavailable(format!("{at} could not be reached in time"))
    }
}

/// The reason why a request has no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Broken {
    /// A reply was malformed, too large, or did not match its request.
    Malformed,
    /// The stream ended, for the given reason.
    Ended(String),
    /// The request timed out. The connection is unaffected.
    Overdue,
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed => f.write_str("a reply was malformed or did not match its request"),
            Self::Ended(why) => f.write_str(why),
            Self::Overdue => f.write_str("timed out waiting for the reply"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_errors_map_to_their_kind_and_are_not_done() {
        use StoreErrorKind::{Config, Denied, Full, Unavailable};
        let table = [
            ("LOADING", "Redis is loading the dataset in memory", Unavailable),
            ("MASTERDOWN", "Link with MASTER is down", Unavailable),
            ("BUSY", "Redis is busy running a script", Unavailable),
            ("CLUSTERDOWN", "The cluster is down", Unavailable),
            ("TRYAGAIN", "Multiple keys request during rehashing", Unavailable),
            ("READONLY", "You can't write against a read only replica.", Unavailable),
            (
                "ERR",
                "Error running script (call to f_x): @user_script:1: -READONLY You",
                Unavailable,
            ),
            ("NOREPLICAS", "Not enough good replicas to write.", Unavailable),
            ("MISCONF", "Redis is configured to save RDB snapshots", Unavailable),
            ("ERR", "user_script:9: MISCONF Errors writing to the AOF file", Unavailable),
            ("ERR", "user_script:9: NOREPLICAS Not enough good replicas to write.", Unavailable),
            ("ERR", "max number of clients reached", Unavailable),
            ("OOM", "command not allowed when used memory > 'maxmemory'.", Full),
            ("NOAUTH", "Authentication required.", Denied),
            ("WRONGPASS", "invalid username-password pair", Denied),
            ("NOPERM", "this user has no permissions to run the 'evalsha' command", Denied),
            ("ERR", "The user executing the script can't run this command or subcommand", Denied),
            ("NOPERM", "this user has no permissions to run the 'select' command", Denied),
            ("MOVED", "3999 127.0.0.1:6381", Config),
            ("ERR", "DB index is out of range", Config),
            ("ERR", "SELECT is not allowed in cluster mode", Config),
            ("ERR", "unknown command 'HELLO', with args beginning with: '3' ", Config),
            ("ERR", "unsupported command 'hello'", Config),
        ];
        for (code, text, kind) in table {
            let failure = from_server(code, text, "redis://h:1/0");
            assert_eq!(failure.kind, kind, "{code} {text}");
            assert_eq!(failure.outcome, Outcome::NotDone, "{code} {text}");
            let elsewhere = ["READONLY", "MASTERDOWN"].contains(&code);
            assert_eq!(failure.retire, elsewhere || text.contains("READONLY"));
            assert!(failure.message.contains("redis://h:1/0"), "{}", failure.message);
        }
    }

    #[test]
    fn unknown_error_has_an_unknown_outcome() {
        let failure = from_server("ERR", "Protocol error: too big", "redis://h:1/0");
        assert_eq!((failure.kind, failure.outcome), (StoreErrorKind::Protocol, Outcome::Unknown));
    }

    #[test]
    fn missing_permission_is_named() {
        let describe = |text| from_server("NOPERM", text, "x").message;
        assert!(
            describe("User app has no permissions to run the 'eval' command").contains("+eval")
        );
        assert!(describe("No permissions to access a key").contains("key pattern"));
        assert!(
            describe("No permissions to access database")
                .contains("add this one to the user's db= list")
        );
        // Since Redis 7.2, script errors name the permission.
        let describe = |text| from_server("ERR", text, "x");
        let key =
            describe("ACL failure in script: No permissions to access a key script: on @f:1.");
        assert!(key.message.contains("key pattern"), "{}", key.message);
        let set = "ACL failure in script: User app has no permissions to run the 'set' command";
        assert!(describe(set).message.contains("+set") && !describe(set).permission_unknown);
        assert_eq!(describe(set).kind, StoreErrorKind::Denied);
    }

    #[test]
    fn arguments_are_never_quoted() {
        let text = "unknown command 'HELLO', with args beginning with: '3' 'AUTH' 'u' 'hunter2' ";
        let error = StoreError::from(from_server("ERR", text, "x"));
        let source = std::error::Error::source(&error).map(ToString::to_string);
        assert_eq!(source.as_deref(), Some("ERR unknown command 'HELLO'"));
        assert!(!format!("{error} {error:?}").contains("hunter2"));
    }
}
