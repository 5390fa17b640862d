//! Tests that every command works with the permissions in `docs/redis.md`, and that each
//! missing permission is named by some command.

use fencelock_testkit::{Process, RedisServer, Replicated, eventually};

use crate::support::{Finished, Fixture, LIMIT, finish, objects};

/// The permissions that a primary needs once it has a replica.
const FOR_REPLICAS: [&str; 3] = ["+wait", "+pexpiretime", "+pexpireat"];

/// Returns the documented ACL rules for the user with this key pattern.
fn documented(keys: &str) -> Vec<&'static str> {
    let page = include_str!("../../../../docs/redis.md");
    let line = page.lines().find(|line| line.starts_with("user ") && line.contains(keys));
    line.expect("the page documents the user").split(' ').skip(4).collect()
}

fn server_with(rights: &[&str]) -> RedisServer {
    RedisServer::builder().acl_user("app", &format!("on >p {}", rights.join(" "))).start()
}

fn fixture_on(server: &RedisServer, dialect: &str) -> Fixture {
    Fixture::new()
        .set("FENCELOCK_STORE", &server.url_as("app", "p"))
        .set("FENCELOCK_DIALECT", dialect)
}

/// Runs every command once, ending with a hand-off to waiters, and returns the results. One lock is
/// held for `holds` seconds, and is renewed every third of a second.
fn every_command(server: &RedisServer, dialect: &str, holds: &str) -> Vec<Finished> {
    let fixture = fixture_on(server, dialect);
    let is_native = dialect == "native";
    let mut ended = Vec::new();
    let mut call = |words: &[&str]| {
        let end = fixture.run(words);
        let said = end.stdout.trim_end().to_owned();
        ended.push(end);
        said
    };
    // Each step uses its own names, so a denied release blocks no later step.
    call(&["run", "app:a", "--", "true"]);
    call(&["run", "app:b", "app:c", "--ttl", "1s", "--", "sleep", holds]);
    let token = call(&["acquire", "app:d", "--ttl", "60s"]);
    call(&["renew", "app:d", "--token", &token]);
    call(&["show", "app:d"]);
    call(&["ls"]);
    call(&["release", "app:d", "--token", &token]);
    call(&["acquire", "app:e", "--ttl", "60s"]);
    call(&["release", "app:e", "--force", "--yes"]);
    if is_native {
        let script = "echo inside; exec sleep 30";
        let mut holder = fixture.start(["run", "app:r", "--", "sh", "-c", script]);
        eventually(LIMIT, "the holder acquires the lock or is denied", || {
            holder.exited().is_some() || holder.stdout().contains("inside")
        });
        call(&["revoke", "app:r"]);
        call(&["resize", "app:s", "2"]);
        call(&["acquire", "app:s", "--limit", "2"]);
        let shown = call(&["show", "app:s", "--json"]);
        if let Some(number) = objects(&shown).first().and_then(|it| it["number"].as_u64()) {
            call(&["release", "app:s", "--force", "--yes", "--holder", &number.to_string()]);
        }
    }
    let token = call(&["acquire", "app:w", "--ttl", "60s"]);
    let mut waiters: Vec<Process> =
        (0..2).map(|_| fixture.start(["run", "app:w", "--wait", "20s", "--", "true"])).collect();
    for waiter in &mut waiters {
        eventually(LIMIT, "the waiter waits, fails or acquires the lock", || {
            waiter.exited().is_some() || waiter.stderr().contains("fencelock: ")
        });
    }
    call(&["show", "app:w"]);
    call(&["release", "app:w", "--token", &token]);
    let is_released = ended.last().is_some_and(|release| release.code == 0);
    for waiter in &mut waiters {
        // If the release failed, the waiter would never finish.
        if is_released || waiter.exited().is_some() {
            ended.push(finish(waiter));
        }
    }
    ended
}

#[test]
#[ignore = "slow"]
fn documented_rules_suffice_and_missing_ones_are_named_needs_extended() {
    for (dialect, keys) in [("native", "~fencelock:*"), ("plain", "~app:*")] {
        let rights = documented(keys);
        let server = server_with(&rights);
        for ended in every_command(&server, dialect, "0.5") {
            assert_eq!(ended.code, 0, "{dialect}: {ended:?}");
        }
        // The page documents these permissions as optional.
        let spared = ["+evalsha", "+mget", "+setrange", "+type", "+info", "+pubsub|numsub"];
        let told = ["+publish", "+subscribe", "+unsubscribe"];
        let without = |right: &str| {
            let fewer: Vec<_> = rights.iter().copied().filter(|word| *word != right).collect();
            let works = spared.contains(&right) || told.contains(&right);
            let ended = every_command(&server_with(&fewer), dialect, "0");
            let is_as_documented = if works {
                ended.iter().all(|ended| ended.code == 0)
            } else {
                ended.iter().any(|ended| ended.code == 77 && ended.stderr.contains(right))
            };
            assert!(is_as_documented, "{dialect} {right}: {ended:?}");
        };
        // These cases mostly wait for timeouts, so run six at a time.
        let is_tested = |right: &&&str| right.starts_with('+') && !FOR_REPLICAS.contains(right);
        let commands: Vec<_> = rights.iter().filter(is_tested).collect();
        for some in commands.chunks(6) {
            std::thread::scope(|scope| {
                for right in some {
                    scope.spawn(|| without(right));
                }
            });
        }
    }
}

#[test]
#[ignore = "slow"]
fn documented_rules_suffice_beside_a_replica_and_missing_ones_are_named_needs_extended() {
    for (dialect, keys) in [("native", "~fencelock:*"), ("plain", "~app:*")] {
        let user = format!("on >p {}", documented(keys).join(" "));
        let servers = Replicated::start_with(1, 0, false, |it| it.acl_user("app", &user));
        let primary = servers.primary();

        for ended in every_command(primary, dialect, "0") {
            assert_eq!(ended.code, 0, "{dialect}: {ended:?}");
        }

        for (index, right) in FOR_REPLICAS.into_iter().enumerate() {
            primary.cli(&["ACL", "SETUSER", "app", &right.replace('+', "-")]);
            let name = format!("app:denied{index}");

            let ended = fixture_on(primary, dialect).run(["run", &name, "--", "true"]);

            ended.assert_refused(77, &[right]);
            primary.cli(&["ACL", "SETUSER", "app", right]);
        }
    }
}

#[test]
#[ignore = "slow"]
fn viewer_needs_no_write_permission_needs_extended() {
    let page = include_str!("../../../../docs/redis.md");
    let line = page.lines().find(|line| line.starts_with("user viewer "));
    let rights: Vec<_> = line.expect("the page documents the user").split(' ').skip(4).collect();
    let server = server_with(&rights);
    let all = Fixture::on(&server);
    let token = all.acquire(&["app:a", "--ttl", "60s"]);
    let mut waiter = all.start(["run", "app:a", "--", "true"]);
    eventually(LIMIT, "the process is waiting", || waiter.stderr().contains("waiting"));
    let fixture = fixture_on(&server, "native");
    assert!(fixture.run(["show", "app:a"]).stdout.contains("lease left"));
    assert!(fixture.run(["ls"]).stdout.contains("app:a"));
    for words in [
        &["run", "app:b", "--", "true"][..],
        &["release", "app:a", "--force", "--yes"],
        &["renew", "app:a", "--token", &token],
        &["release", "app:a", "--token", &token],
    ] {
        let ended = fixture.run(words);
        assert!(ended.code == 77 && ended.stderr.contains("grant +"), "{words:?} {ended:?}");
    }
    assert_eq!(all.run(["release", "app:a", "--token", &token]).code, 0);
    assert_eq!(finish(&mut waiter).code, 0);
}

/// The documented users cannot read the keys of the other dialect.
#[test]
fn show_and_revoke_skip_a_denied_implicit_dialect() {
    let server = server_with(&documented("~fencelock:*"));
    let fixture = Fixture::new().set("FENCELOCK_STORE", &server.url_as("app", "p"));
    let free = fixture.run(["show", "app:a"]);
    assert!(free.code == 1 && free.stdout.starts_with("lock `app:a` is free ["), "{free:?}");
    assert_eq!(free.stderr, "");
    let said = fixture.run(["show", "app:a", "-v"]).stderr;
    assert!(said.contains("skipped the plain dialect"), "{said}");
    fixture.acquire(&["app:a", "--ttl", "60s"]);
    let held = fixture.run(["show", "app:a"]);
    assert!(held.code == 0 && held.stderr.is_empty(), "{held:?}");
    let free = fixture.run(["revoke", "app:b"]);
    assert!(free.code != 77, "{free:?}");
    // An explicitly requested dialect is still denied.
    fixture.run(["show", "app:a", "--dialect", "plain"]).assert_refused(77, &["key pattern"]);
}

#[test]
fn denied_select_is_named() {
    let server = server_with(&documented("~fencelock:*"));
    let url = server.url_as("app", "p");
    let url = format!("{}/3", url.trim_end_matches("/0").trim_end_matches('/'));
    let fixture = Fixture::new().set("FENCELOCK_STORE", &url).set("FENCELOCK_DIALECT", "native");
    fixture.run(["show", "app:a"]).assert_refused(77, &["select", "+select"]);
}

#[test]
fn name_outside_the_key_pattern_exits_77() {
    let server = server_with(&documented("~app:*"));
    let fixture = fixture_on(&server, "plain");
    let ended = fixture.run(["run", "other:a", "--", "true"]);
    ended.assert_refused(77, &["key pattern"]);
}

#[test]
#[ignore = "slow"]
fn release_succeeds_if_only_the_inspection_is_denied_needs_extended() {
    for denied in ["-hlen", "-hexists"] {
        let server = server_with(&["~*", "&*", "+@all", denied]);
        let fixture = fixture_on(&server, "redisson");
        let token = fixture.acquire(&["job", "--ttl=1h"]);
        for code in [0, 79] {
            let ended = fixture.run(["release", "job", "--token", &token]);
            assert_eq!(ended.code, code, "{denied}: {ended:?}");
        }
        fixture.acquire(&["job", "--no-wait"]);
    }
}
