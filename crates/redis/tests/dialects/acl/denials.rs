//! Denies each command and each key in turn, in every dialect and mode.
//!
//! A denied operation must change nothing, and a user who is granted a lock must be able to release
//! it. `partial` covers the native format's queues.

use std::collections::{BTreeMap, BTreeSet};

use fencelock_core::{
    AcquireRequest, Acquired, DowngradeRequest, ExchangeRequest, ForceReleaseRequest, HealRequest,
    Mode, Names, Owner, ReleaseRequest, RenewRequest, SetLimitRequest, ShortenRequest, Token,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Store as _, StoreError, StoreErrorKind};
use fencelock_testkit::{RedisServer, Seen};

use crate::support::{name, names, soon, token, ttl};

#[derive(Clone, Copy, Debug)]
enum Operation {
    SetLimit,
    Acquire(usize),
    Renew(usize),
    Shorten(usize),
    Exchange(usize, usize),
    Downgrade(usize),
    Release(usize),
    Heal(usize),
    Force,
}

/// The lifecycle of a lock. The numbers select tokens.
const LIFECYCLE: &[Operation] = &[
    Operation::SetLimit,
    Operation::Acquire(0),
    Operation::Acquire(1),
    Operation::Renew(0),
    Operation::Shorten(0),
    Operation::Exchange(0, 2),
    Operation::Release(1),
    Operation::Release(2),
    Operation::Release(0),
    Operation::Acquire(3),
    Operation::Downgrade(3),
    Operation::Force,
    Operation::Release(3),
    Operation::Heal(4),
];

struct Lock {
    names: Names,
    mode: Mode,
    tokens: [Token; 5],
}

impl Lock {
    /// Runs an operation. Returns `true` if it was an acquire that was granted.
    async fn run(&self, store: &RedisStore, operation: Operation) -> Result<bool, StoreError> {
        let (names, first, by) = (self.names.clone(), name("a"), soon(store));
        let (tokens, short, long) = (&self.tokens, ttl(300_000), ttl(600_000));
        match operation {
            Operation::Acquire(n) => {
                let mut request = AcquireRequest::new(names, tokens[n], short);
                request.mode = self.mode.clone();
                let reply = store.acquire(&request, by).await?;
                return Ok(matches!(reply.answer, Acquired::Granted(_)));
            }
            Operation::SetLimit => {
                store.set_limit(&SetLimitRequest::new(first, 3), by).await.map(drop)
            }
            Operation::Renew(n) => {
                store.renew(&[RenewRequest::new(names, tokens[n], long)], by).await.map(drop)
            }
            Operation::Shorten(n) => {
                store.shorten(&ShortenRequest::new(names, tokens[n], short), by).await.map(drop)
            }
            Operation::Exchange(from, to) => {
                let request = ExchangeRequest::new(names, tokens[from], tokens[to], long);
                store.exchange_token(&request, by).await.map(drop)
            }
            Operation::Downgrade(n) => {
                store.downgrade(&DowngradeRequest::new(first, tokens[n]), by).await.map(drop)
            }
            Operation::Release(n) => {
                store.release(&ReleaseRequest::new(names, tokens[n]), by).await.map(drop)
            }
            Operation::Heal(n) => {
                store.heal(&HealRequest::new(names, tokens[n], long), by).await.map(drop)
            }
            Operation::Force => {
                store.force_release(&ForceReleaseRequest::new(first), by).await.map(drop)
            }
        }
        .map(|()| false)
    }
}

fn locks(store: &RedisStore) -> Vec<Lock> {
    let can = store.capabilities();
    let lock = |list, mode| Lock { names: names(list), mode, tokens: [(); 5].map(|()| token()) };
    let mut locks = vec![
        lock(&["a"], Mode::Exclusive),
        lock(&["a", "b"], Mode::Exclusive),
        lock(&["a"], Mode::Shared),
        lock(&["a"], Mode::Owned(Owner::new("me").expect("a short owner"))),
        lock(&["a"], Mode::Permits { permits: 1, limit: 3 }),
        lock(&["a"], Mode::CountDown { count: 3 }),
    ];
    locks.retain(|lock| can.modes.supports(&lock.mode) && lock.names.len() <= can.max_names);
    locks
}

fn prefixed(url: &str, dialect: Dialect) -> RedisStore {
    let prefix = if dialect == Dialect::Spring { "app" } else { "app:" };
    let builder = RedisStore::builder(url.parse().expect("a URL"));
    builder.dialect(dialect).prefix(prefix).build().expect("valid settings")
}

fn query<T: redis::FromRedisValue>(connection: &mut redis::Connection, words: &[&str]) -> T {
    redis::cmd(words[0]).arg(&words[1..]).query(connection).expect("a reply")
}

/// Returns the value and expiry of each key. The expiry is reduced to its presence in the native
/// format, whose lease is in the value. Signal lists expire within a second, so they are left out
/// unless they lack a ttl.
fn snapshot(connection: &mut redis::Connection, dialect: Dialect) -> BTreeMap<String, String> {
    const SCRIPT: &str = "local all = {}
        for _, key in ipairs(redis.call('KEYS', '*')) do
          local ends, value = redis.call('PEXPIRETIME', key), redis.call('DUMP', key)
          if redis.call('TYPE', key).ok == 'hash' then
            local fields = redis.call('HGETALL', key)
            table.sort(fields)
            value = table.concat(fields)
          end
          if ends == -1 or not key:find('^lock%-signal:') then
            all[#all + 1] = key
            all[#all + 1] = redis.sha1hex(value) .. (ARGV[1] == 'native' and math.min(ends, 0) or ends)
          end
        end
        return all";
    query(connection, &["EVAL", SCRIPT, "0", dialect.name()])
}

/// Returns the commands that the server receives during a lock's lifecycle.
async fn commands(server: &RedisServer, admin: &RedisStore, lock: &Lock) -> BTreeSet<String> {
    server.cli(&["FLUSHALL"]);
    server.cli(&["CONFIG", "RESETSTAT"]);
    for &operation in LIFECYCLE {
        if let Err(error) = lock.run(admin, operation).await {
            assert_eq!(error.kind(), StoreErrorKind::Unsupported, "{operation:?}: {error}");
        }
    }
    let stats: String = query(&mut server.connect(), &["INFO", "commandstats"]);
    stats
        .lines()
        .filter_map(|line| line.strip_prefix("cmdstat_")?.split([':', '|']).next())
        .filter(|command| !["client", "config", "hello"].contains(command))
        .map(|command| if command.starts_with("eval") { "@scripting" } else { command }.to_owned())
        .collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn denial_changes_nothing_and_a_granted_lock_can_be_released_needs_extended() {
    let server = RedisServer::builder().acl_user("app", "on >p ~* &* +@all").start();
    let connection = &mut server.connect();
    let mut failures = Vec::new();
    for &dialect in Dialect::ALL {
        let store = |url: String| prefixed(&url, dialect);
        let admin = store(server.url());
        let mut denials = 0;
        for lock in locks(&admin) {
            for command in commands(&server, &admin, &lock).await {
                let case = format!("{dialect} {} {:?} -{command}", lock.names, lock.mode);
                query::<()>(
                    connection,
                    &["ACL", "SETUSER", "app", "+@all", &format!("-{command}")],
                );
                query::<()>(connection, &["FLUSHALL"]);
                let user = store(server.url_as("app", "p"));
                if lock.mode.kind().is_held()
                    && lock.run(&user, Operation::Acquire(0)).await.unwrap_or(false)
                    && let Err(error) = lock.run(&user, Operation::Release(0)).await
                {
                    failures.push(format!("{case}: granted but not released: {error}"));
                }
                query::<()>(connection, &["FLUSHALL"]);
                for &operation in LIFECYCLE {
                    let before = snapshot(connection, dialect);
                    let Err(error) = lock.run(&user, operation).await else { continue };
                    if error.kind() == StoreErrorKind::Unsupported {
                        continue;
                    }
                    denials += 1;
                    assert_eq!(error.kind(), StoreErrorKind::Denied, "{case}: {error}");
                    if snapshot(connection, dialect) != before {
                        failures.push(format!("{case}: {operation:?} was partly done"));
                    }
                    lock.run(&admin, operation).await.expect("the administrator is allowed");
                }
            }
        }
        assert!(denials > 10, "{dialect}: only {denials} denials");
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

/// Returns the keys that an acquire and a release of the lock use.
async fn keys(server: &RedisServer, admin: &RedisStore, lock: &Lock) -> BTreeSet<String> {
    server.cli(&["FLUSHALL"]);
    let monitor = server.monitor();
    for operation in [Operation::Acquire(0), Operation::Release(0)] {
        lock.run(admin, operation).await.expect("the administrator is allowed");
    }
    let connection = &mut server.connect();
    let keys_of = |seen: Seen| -> Vec<String> {
        // The server rejects this for a command without keys.
        redis::cmd("COMMAND").arg("GETKEYS").arg(seen.text()).query(connection).unwrap_or_default()
    };
    monitor.take().into_iter().flat_map(keys_of).collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn lock_granted_without_one_key_pattern_can_be_released_needs_extended() {
    let server = RedisServer::builder().acl_user("app", "on >p ~* &* +@all").start();
    for &dialect in Dialect::ALL {
        let admin = prefixed(&server.url(), dialect);
        for lock in locks(&admin).iter().filter(|lock| lock.mode.kind().is_held()) {
            let keys = keys(&server, &admin, lock).await;
            assert!(!keys.is_empty(), "{dialect}");
            for denied in &keys {
                // An earlier grant under a wider ACL must not switch the check off.
                server.cli(&["ACL", "SETUSER", "app", "allkeys"]);
                let user = prefixed(&server.url_as("app", "p"), dialect);
                server.cli(&["FLUSHALL"]);
                assert!(lock.run(&user, Operation::Acquire(1)).await.expect("a reply"));
                server.cli(&["FLUSHALL"]);

                let allowed = keys.iter().filter(|key| *key != denied).map(|key| format!("~{key}"));
                let allowed: Vec<String> = allowed.collect();
                let mut rules = vec!["ACL", "SETUSER", "app", "resetkeys"];
                rules.extend(allowed.iter().map(String::as_str));
                server.cli(&rules);
                let case = format!("{dialect} {} {:?} without {denied}", lock.names, lock.mode);
                match lock.run(&user, Operation::Acquire(0)).await {
                    Ok(_) => _ = lock.run(&user, Operation::Release(0)).await.expect(&case),
                    Err(error) => assert_eq!(error.kind(), StoreErrorKind::Denied, "{case}"),
                }
            }
        }
    }
}
