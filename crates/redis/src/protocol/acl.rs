//! Identifies missing ACL permissions when the server's error does not.
//!
//! Redis 7.0 does not name the command that it denied inside a script. After such a failure,
//! `rights.lua` runs once to check each of the script's commands without executing them. Newer
//! servers name the command and need no check.

use std::fmt::Write as _;

use fencelock_store::{Outcome, StoreErrorKind, fork::Lazy};
use redis::Value;

use super::{
    request::{Order, Request, Resend},
    script::{Script, script},
};
use crate::error::{Failure, WITHOUT_TIME};

static SCRIPT: Lazy<Script> = script!("rights.lua");

/// The commands that scripts use, with valid sample arguments. `@` stands for the key.
const COMMANDS: &[(&str, &[&str])] = &[
    ("DECRBY", &["@", "0"]),
    ("DEL", &["@"]),
    ("EXISTS", &["@"]),
    ("GET", &["@"]),
    ("HDEL", &["@", "r"]),
    ("HEXISTS", &["@", "r"]),
    ("HGET", &["@", "r"]),
    ("HGETALL", &["@"]),
    ("HINCRBY", &["@", "r", "0"]),
    ("HKEYS", &["@"]),
    ("HLEN", &["@"]),
    ("HMGET", &["@", "r"]),
    ("HSCAN", &["@", "0"]),
    ("HSET", &["@", "r", ""]),
    ("INCRBY", &["@", "0"]),
    ("LINDEX", &["@", "0"]),
    ("LPOP", &["@", "0"]),
    ("LPUSH", &["@", ""]),
    ("LRANGE", &["@", "0", "0"]),
    ("LREM", &["@", "0", ""]),
    ("MGET", &["@"]),
    ("PEXPIRE", &["@", "1", "GT"]),
    ("PEXPIREAT", &["@", "1"]),
    ("PEXPIRETIME", &["@"]),
    ("PTTL", &["@"]),
    ("RPUSH", &["@", ""]),
    ("SET", &["@", ""]),
    ("SETRANGE", &["@", "0", ""]),
    ("TIME", &[]),
    ("TYPE", &["@"]),
    ("ZADD", &["@", "XX", "0", "r"]),
    ("ZCARD", &["@"]),
    ("ZCOUNT", &["@", "0", "0"]),
    ("ZINCRBY", &["@", "0", "r"]),
    ("ZRANGE", &["@", "0", "0"]),
    ("ZRANGEBYSCORE", &["@", "0", "0"]),
    ("ZREM", &["@", "r"]),
    ("ZREMRANGEBYSCORE", &["@", "0", "0"]),
    ("ZSCORE", &["@", "r"]),
];

/// Commands that scripts can do without. `SPUBLISH` is optional too, but is only called through a
/// variable.
#[cfg(test)]
const OPTIONAL: &[&str] = &["INFO", "PUBLISH", "PUBSUB"];

/// Builds the request that finds a script's denied commands, unless the failure needs none. `key`
/// is the script's first key.
pub(crate) fn request(failure: &Failure, script: &str, key: Option<&[u8]>) -> Option<Request> {
    if !failure.permission_unknown {
        return None;
    }

    let key_count = if key.is_some() { 1 } else { 0 };
    let mut request =
        Request::script(&SCRIPT, key_count, (32, 256)).resend(Resend::Never).order(Order::Any);
    if let Some(key) = key {
        request.arg(key);
    }

    let quoted: Vec<_> = script.split('\'').collect();
    for (command, arguments) in COMMANDS {
        let needs_key = !arguments.is_empty();
        if needs_key && key.is_none() {
            continue;
        }

        let is_used_by_script = quoted.contains(command);
        if is_used_by_script {
            request.arg(command.as_bytes()).arg(arguments.len().to_string().as_bytes());
            for argument in *arguments {
                request.arg(argument.as_bytes());
            }
        }
    }
    Some(request)
}

/// Names the denied commands in the failure. An unexpected reply leaves it unchanged.
pub(crate) fn named(mut failure: Failure, response: &Value, at: &str) -> Failure {
    let Value::Array(denied) = response else { return failure };

    let mut names = String::new();
    let mut permissions = String::new();
    for command in denied {
        let Value::BulkString(command) = command else { return failure };
        let command = String::from_utf8_lossy(command).to_ascii_lowercase();
        let _ = write!(names, " {command}");
        let _ = write!(permissions, " +{command}");
    }
    if names.is_empty() {
        return failure;
    }

    let mut message = format!("{at} does not allow this user to run{names}; grant{permissions}");
    if names.split(' ').any(|name| name == "time") {
        let _ = write!(message, " or {WITHOUT_TIME}");
        // Scripts read the clock before they write.
        failure.kind = StoreErrorKind::Denied;
        failure.outcome = Outcome::NotDone;
    }
    Failure { message, permission_unknown: false, ..failure }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, path::Path};

    use super::*;
    use crate::error;

    /// Returns the commands that a script calls.
    fn commands(text: &str) -> BTreeSet<String> {
        let calls = text.match_indices("call(").map(|(at, call)| &text[at + call.len()..]);
        let named = calls.filter_map(|rest| rest.strip_prefix('\'')?.split_once('\''));
        named.map(|(command, _)| command.to_owned()).collect()
    }

    #[test]
    fn permission_check_covers_every_script_command() {
        // These scripts are not part of any dialect's required permissions.
        const SPARES: [&str; 3] = ["confirm.lua", "looks.lua", "rights.lua"];
        let mut found = BTreeSet::new();
        let mut left = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("src/scripts")];
        while let Some(path) = left.pop() {
            if path.is_dir() {
                let inside = fs::read_dir(path).expect("a folder");
                left.extend(inside.map(|file| file.expect("a file").path()));
            } else if !SPARES.iter().any(|spared| path.ends_with(spared)) {
                found.extend(commands(&fs::read_to_string(path).expect("text")));
            }
        }
        let known: BTreeSet<_> = COMMANDS
            .iter()
            .map(|(name, _)| name)
            .chain(OPTIONAL)
            .map(|name| (*name).to_owned())
            .collect();
        assert_eq!(found, known);
    }

    #[test]
    fn denied_commands_are_named_and_invalid_replies_are_ignored() {
        let failure =
            error::from_server("ERR", "The user executing the script can't run this", "x");
        assert!(request(&failure, "call('TIME')", None).is_some());
        let denied = ["SET", "HLEN"].map(|name| Value::BulkString(name.as_bytes().to_vec()));
        let explained = named(failure.clone(), &Value::Array(denied.to_vec()), "x");
        assert_eq!(
            explained.message,
            "x does not allow this user to run set hlen; grant +set +hlen"
        );
        for invalid in [Value::Nil, Value::Array(vec![]), Value::Array(vec![Value::Int(1)])] {
            assert_eq!(named(failure.clone(), &invalid, "x"), failure, "{invalid:?}");
        }
        assert!(
            request(&explained, "call('TIME')", None).is_none(),
            "the permission is already known"
        );
    }
}
