//! Checks scripting, ACL permissions and pub/sub for the store's dialect.
//!
//! The command lists follow `docs/redis.md`.

use fencelock_store::{doctor::Check, shell::quoted};
use futures_util::future::join_all;
use redis::Value;

use super::{
    Setup,
    advice::ENABLE,
    keys::{self, Key},
    server::Server,
};
use crate::{config::url::Acknowledge, dialects::Dialect};

/// Part of the error of `redis.acl_check_cmd` for a command that the server lacks.
const NO_SUCH_COMMAND: &str = "Invalid command";

pub(super) async fn check(setup: &Setup<'_>, server: &Server) -> Vec<Check> {
    if let Some(error) = &server.script_error {
        return without_scripts(setup, server, error);
    }

    let unknown = |name| {
        let detail = "the server cannot run redis.acl_check_cmd";
        Check::unknown(name, detail, server.advice.command("ACL LIST"))
    };
    vec![
        Check::ok("scripts", "Lua scripts run"),
        permissions(setup, server).await.unwrap_or_else(|| unknown("permissions")),
        pubsub(setup, server).await.unwrap_or_else(|| unknown("pubsub")),
    ]
}

/// Returns the checks for a server that answered a script with `error`.
fn without_scripts(setup: &Setup<'_>, server: &Server, error: &str) -> Vec<Check> {
    let fix = if error.starts_with("NOPERM") && error.contains(" key") {
        allow_keys(server, &keys::required(setup), &[])
    } else {
        server.advice.remedy(error, "+eval +evalsha")
    };

    let detail = format!("EVAL failed: {error}");
    let scripts = if error.starts_with("MOVED") || error.starts_with("ASK") {
        // The script needed a key, and another node serves that key.
        Check::unknown("scripts", detail, "rely on the lock check")
    } else {
        Check::fail("scripts", detail, fix)
    };

    // The permission checks are scripts too.
    let fix = scripts.fix.clone().unwrap_or_default();
    let skipped = |name| Check::unknown(name, "not checked without scripts", &fix);
    vec![scripts, skipped("permissions"), skipped("pubsub")]
}

/// Suggests how to make these keys accessible, along with these commands.
fn allow_keys(server: &Server, keys: &[Key], commands: &[&str]) -> String {
    if keys.iter().any(|key| key.pattern == "*") {
        return "pass the prefix of your lock names: fencelock doctor PREFIX".to_owned();
    }

    let patterns: Vec<_> = keys.iter().map(|key| quoted(&format!("~{}", key.pattern))).collect();
    server.advice.grant(format!("{} {}", patterns.join(" "), rules(commands)).trim_end())
}

async fn permissions(setup: &Setup<'_>, server: &Server) -> Option<Check> {
    const NAME: &str = "permissions";

    let scratch = setup.scratch_key();
    let commands = required(setup.dialect);

    let mut missing = denied(server, commands, &scratch).await?;
    let mut barred = Vec::new();
    for key in keys::required(setup) {
        let refused = denied(server, commands, &key.name).await?;
        // `TIME` takes no key, so it is allowed even if the key is not.
        let mut keyed_commands = commands.split(' ').filter(|command| *command != "time");
        let is_barred = keyed_commands.all(|command| refused.contains(&command));
        if is_barred {
            barred.push(key);
        }
    }
    if let Some(first) = barred.first() {
        let detail = format!("the user cannot access the key {}", first.name);
        return Some(Check::fail(NAME, detail, allow_keys(server, &barred, &missing)));
    }

    let for_replicas = required_by_replicas(setup, server).await;
    for extra in [required_by_deployment(setup, server), for_replicas] {
        let mut missing_extra = denied(server, extra, &scratch).await?;
        missing_extra.retain(|command| !missing.contains(command));
        missing.extend(missing_extra);
    }
    if !missing.is_empty() {
        let detail = format!("required commands are denied or renamed: {}", missing.join(" "));
        return Some(Check::fail(NAME, detail, restore(server, &missing, &scratch).await));
    }

    let optional = match setup.dialect {
        Dialect::Native => "evalsha scan info mget setrange type",
        _ => "evalsha scan info",
    };
    let missing = denied(server, optional, &scratch).await?;
    if !missing.is_empty() {
        let detail = format!("optional commands are denied or renamed: {}", missing.join(" "));
        return Some(Check::warn(NAME, detail, restore(server, &missing, &scratch).await));
    }

    Some(Check::ok(NAME, format!("the user may run the commands of the {} dialect", setup.dialect)))
}

/// Returns the commands that a cluster or acknowledged grants need, whatever the dialect.
fn required_by_deployment(setup: &Setup<'_>, server: &Server) -> &'static str {
    if setup.is_cluster() {
        return "asking";
    }

    match setup.url.acknowledge.level {
        Acknowledge::None | Acknowledge::Replicas(0) | Acknowledge::OnlineReplicas => "",
        Acknowledge::Replicas(_) => "wait pexpiretime pexpireat info",
        // The acknowledgement check reports a server that predates `WAITAOF`.
        Acknowledge::Disk { .. } if server.version().is_some_and(|version| version < (7, 2)) => "",
        Acknowledge::Disk { .. } => "waitaof pexpiretime pexpireat info",
    }
}

/// Returns the commands that confirm a grant by default, if the server has a replica or is one.
async fn required_by_replicas(setup: &Setup<'_>, server: &Server) -> &'static str {
    let is_replica = server.info("role") == Some("slave");
    let will_await = is_replica && setup.url.acknowledge.awaits_online_replicas();
    let awaits = will_await || setup.awaits_online_replicas(server);

    if awaits && !lacks(server, "wait", &setup.scratch_key()).await {
        "wait pexpiretime pexpireat"
    } else {
        ""
    }
}

/// Returns whether the server has no such command, whatever the user's permissions.
pub(super) async fn lacks(server: &Server, command: &str, key: &str) -> bool {
    let reply = may_run(server, command, key).await;
    reply.is_err_and(|error| error.contains(NO_SUCH_COMMAND))
}

async fn pubsub(setup: &Setup<'_>, server: &Server) -> Option<Check> {
    const NAME: &str = "pubsub";
    let Some(prefix) = channel_prefix(setup) else {
        return Some(Check::ok(NAME, "not used by this dialect"));
    };

    let commands = match setup.dialect {
        Dialect::Native if setup.is_cluster() => {
            "spublish ssubscribe sunsubscribe pubsub|shardnumsub"
        }
        Dialect::Native => "publish subscribe unsubscribe pubsub|numsub",
        _ if setup.is_cluster() => "publish subscribe unsubscribe spublish ssubscribe sunsubscribe",
        _ => "publish subscribe unsubscribe",
    };
    let channel = format!("{prefix}{{{}}}", setup.request.scratch);
    let missing = denied(server, commands, &channel).await?;
    if !missing.is_empty() {
        let detail = format!("waiting is slower without {} on {prefix}*", missing.join(", "));
        let fix = format!("{} {}", quoted(&format!("&{prefix}*")), rules(&missing));
        return Some(Check::warn(NAME, detail, server.advice.grant(&fix)));
    }

    // A proxy may reject what the ACL allows.
    if !setup.is_cluster()
        && let Err(error) = server.probe.call(&["SUBSCRIBE", &channel]).await
    {
        let detail = format!("waiters must poll, because SUBSCRIBE failed: {error}");
        return Some(Check::warn(NAME, detail, "connect to the server directly"));
    }

    Some(Check::ok(NAME, "waiters can be notified"))
}

/// Returns the commands that the user cannot run on a key or channel, without running them.
async fn denied(
    server: &Server,
    commands: &'static str,
    subject: &str,
) -> Option<Vec<&'static str>> {
    let checks = commands.split_whitespace().map(|command| may_run(server, command, subject));
    let replies = join_all(checks).await;

    let mut denied = Vec::new();
    for (command, reply) in commands.split_whitespace().zip(replies) {
        match reply {
            Ok(Value::Int(1)) => {}
            Ok(Value::Int(0)) => denied.push(command),
            Err(error) if error.contains(NO_SUCH_COMMAND) => denied.push(command),
            _ => return None,
        }
    }
    Some(denied)
}

async fn may_run(server: &Server, command: &str, subject: &str) -> Result<Value, String> {
    const SCRIPT: &str = "return redis.acl_check_cmd(unpack(ARGV)) and 1 or 0";
    let mut words: Vec<_> = command.split('|').collect();
    let sample_arguments = [subject, "0", "0"];
    words.extend(&sample_arguments[..arity(command)]);
    server.eval(SCRIPT, &words).await
}

/// Suggests how to make commands available. No ACL rule helps if the server lacks one.
async fn restore(server: &Server, commands: &[&str], key: &str) -> String {
    for command in commands {
        if lacks(server, command, key).await {
            return format!("{command}: {ENABLE}");
        }
    }
    server.advice.grant(&rules(commands))
}

/// Returns a valid number of arguments, which newer servers verify.
fn arity(command: &str) -> usize {
    match command {
        "asking" | "info" | "time" => 0,
        "decrby" | "evalsha" | "hdel" | "hexists" | "hget" | "hmget" | "hscan" | "incrby"
        | "lindex" | "lpush" | "pexpire" | "pexpireat" | "publish" | "rpush" | "set"
        | "spublish" | "wait" | "zrem" | "zscore" => 2,
        "hincrby" | "hset" | "lrange" | "lrem" | "setrange" | "waitaof" | "zadd" | "zcount"
        | "zincrby" | "zrange" | "zrangebyscore" | "zremrangebyscore" => 3,
        _ => 1,
    }
}

fn rules(commands: &[&str]) -> String {
    commands.iter().map(|command| quoted(&format!("+{command}"))).collect::<Vec<_>>().join(" ")
}

fn required(dialect: Dialect) -> &'static str {
    match dialect {
        Dialect::Native => "del get hdel hlen hmget hset pexpire pexpiretime set time",
        Dialect::Redisson | Dialect::RedissonSpin | Dialect::RedissonFenced => {
            "del exists get hdel hexists hget hgetall hincrby hlen hset pexpire pttl set"
        }
        Dialect::RedissonFair => {
            "del exists get hdel hexists hget hgetall hlen hset lindex lpop lrange lrem pexpire \
             pttl rpush time zadd zincrby zrange zrem zscore"
        }
        Dialect::RedissonRw => {
            "del exists hdel hexists hget hkeys hlen hscan hset pexpire pttl set"
        }
        Dialect::RedissonPermits | Dialect::RedissonSemaphore => {
            "decrby del exists get incrby set time zadd zcard zcount zrange zrangebyscore zrem \
             zscore"
        }
        Dialect::RedissonLatch => "decrby del get hget hset pexpire set",
        Dialect::PythonRedisLock => "del get lpush pexpire pttl set",
        Dialect::Symfony => "del pexpireat time zadd zcount zrange zrem zremrangebyscore zscore",
        _ => "del get pexpire pttl set",
    }
}

fn channel_prefix(setup: &Setup<'_>) -> Option<String> {
    let own = |word| String::from_utf8_lossy(&setup.executor.keys.own(word)).into_owned();
    Some(match setup.dialect {
        Dialect::Native => own("wake:"),
        Dialect::Spring => {
            let own_prefix = own("");
            let registry = own_prefix.strip_suffix(":!")?;
            format!("{registry}-channel")
        }
        Dialect::Redisson | Dialect::RedissonFenced | Dialect::RedissonFair => {
            "redisson_lock__channel:".into()
        }
        Dialect::RedissonRw => "redisson_rwlock:".into(),
        Dialect::RedissonPermits | Dialect::RedissonSemaphore => "redisson_sc:".into(),
        Dialect::RedissonLatch => "redisson_countdownlatch__channel__".into(),
        _ => return None,
    })
}
