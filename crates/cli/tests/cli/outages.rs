//! Waits ride out outages, and errors name their cause.

use fencelock_testkit::port::ReservedPort;
use fencelock_testkit::{Process, Proxy, RedisServer, Replicated, eventually};

use crate::support::faults::{break_disk, redis, reloadable, start_loading};
use crate::support::{Finished, Fixture, LIMIT, PATIENT, finish, objects, wait_for_stderr};

#[test]
fn only_an_explicit_wait_outlasts_a_replica() {
    let service = Replicated::without_sentinels(1);
    let replica = &service.servers()[1];
    let fixture = Fixture::at(&replica.url());
    let mut waiters = ["native", "plain", "redisson"].map(|dialect| {
        fixture.start(["run", dialect, "--dialect", dialect, "--wait", "60s", "--", "true"])
    });
    fixture.run(["run", "job", "-q", "--", "true"]).assert_refused(69, &["replica"]);
    waiters.iter_mut().for_each(|waiter| wait_for_stderr(waiter, "still waiting"));
    replica.cli(&["REPLICAOF", "NO", "ONE"]);
    assert_eq!(waiters.map(|mut waiter| finish(&mut waiter).code), [0; 3]);
}

#[test]
fn only_an_explicit_wait_outlasts_sentinels_without_a_primary() {
    let service = Replicated::start(1);
    let (primary, replica) = (service.primary(), service.replicas()[0]);
    replica.kill();
    primary.kill();
    let fixture = Fixture::new().set("FENCELOCK_STORE", &service.url());
    let mut waiter = fixture.start(["run", "job", "--wait", "60s", "--", "true"]);
    fixture.run(["run", "job", "-q", "--", "true"]).assert_refused(69, &[]);
    wait_for_stderr(&mut waiter, "still waiting");
    primary.restart();
    assert_eq!(finish(&mut waiter).code, 0);
    Fixture::on(&service.sentinels()[0])
        .run(["run", "job", "--", "true"])
        .assert_refused(78, &["is a Sentinel"]);
}

#[test]
fn connect_timeout_waits_for_a_store_that_has_never_replied() {
    let server = RedisServer::start();
    server.kill();
    let fixture = Fixture::at(&server.url());
    let once = ["acquire", "a", "-n", "--connect-timeout", "60s"];
    let mut waiters =
        [fixture.start(once), fixture.start(["acquire", "b", "--connect-timeout", "60s"])];
    fixture.run(["acquire", "c", "-q", "--wait", "1h"]).assert_refused(69, &["refused"]);
    wait_for_stderr(&mut waiters[1], "still waiting");
    server.restart();
    assert_eq!(waiters.map(|mut waiter| finish(&mut waiter).code), [0; 2]);
    fixture.run(once).assert_refused(75, &["busy"]);
    for flag in ["--connect-timeout", "--claim"] {
        fixture.run(["acquire", "c", flag, "0s"]).assert_refused(64, &[flag, "100ms"]);
    }
}

#[test]
fn a_refusal_is_named_when_waiting_renewing_and_releasing() {
    let server = RedisServer::start();
    let fixture = Fixture::at(&server.url());
    let token = fixture.acquire(&["kept", "--ttl", "5m"]);
    let mut holder = fixture.hold(&["job", "--ttl", "4s"]);
    server.cli(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    fixture.run(["acquire", "new", "-q", "--wait", "1s"]).assert_refused(69, &["NOREPLICAS"]);
    fixture.run(["release", "kept", "--token", &token]).assert_refused(69, &["NOREPLICAS"]);
    let ended = finish(&mut holder);
    assert!(ended.code == 79 && ended.stderr.contains("NOREPLICAS"), "{ended:?}");
}

#[test]
fn a_denied_release_names_the_permission() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    let mut holder = fixture.hold(&["job", "--dialect", "plain"]);
    server.cli(&["ACL", "SETUSER", "default", "-@write"]);
    fixture.release_holders();
    finish(&mut holder).assert_one_line(&["cannot release", "does not allow"]);
}

#[test]
#[ignore = "slow"]
fn invalid_data_in_a_secondary_key_is_named_needs_extended() {
    let server = RedisServer::start();
    for (dialect, key) in [
        ("redisson-fair", "redisson_lock_queue:{job}"),
        ("redisson-fair", "redisson_lock_timeout:{job}"),
        ("redisson-permits --limit 2", "{job}:timeout"),
        ("redisson-semaphore --limit 2", "{job}:fencelock_permits"),
        ("redisson-fenced", "redisson_lock_token:{job}"),
        ("redislock-fenced", "job:fence"),
    ] {
        for (plant, rules) in [("SET", "+type"), ("SADD", "+type"), ("SADD", "-type")] {
            redis(&server, "FLUSHALL");
            redis(&server, "RPUSH redisson_lock_queue:{job} waiter");
            server.cli(&["DEL", key]);
            server.cli(&[plant, key, "junk"]);
            server.cli(&["ACL", "SETUSER", "default", rules]);
            Fixture::at(&server.url())
                .run(format!("acquire job -E 0 --dialect {dialect}").split(' '))
                .assert_refused(69, &["invalid data", key]);
        }
    }
}

#[test]
fn a_foreign_value_can_have_its_own_exit_code() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    fixture.acquire(&["busy", "--ttl", "5m"]);
    redis(&server, "SET fencelock:junk x");
    let code = |words: &str| fixture.run(format!("run {words} -n -E 0 -- false").split(' ')).code;
    assert_eq!(code("junk"), 0);
    assert_eq!(code("junk --foreign-exit-code 65"), 65);
    assert_eq!(code("busy --foreign-exit-code 65"), 0);
}

#[test]
fn a_lock_in_another_dialect_is_blamed_on_the_dialect_first() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    fixture.acquire(&["job", "--ttl", "5m", "--dialect", "redisson"]);

    let ended = fixture.run(["run", "job", "-n", "--dialect", "plain", "--", "true"]);

    ended
        .assert_refused(75, &["first check that every client uses the same dialect; if it is not"]);

    let shown = fixture.run(["show", "job", "--dialect", "plain"]);
    assert!(shown.stderr.contains("check --dialect first"), "{shown:?}");
}

#[test]
fn a_proxy_without_a_server_is_named_and_a_url_that_has_worked_is_not_blamed() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    let fixture = Fixture::at(&proxy.url());
    fixture.acquire(&["job", "--ttl", "5m"]);
    let mut standby = fixture.start(["elect", "job", "--", "true"]);
    until_subscribed(&server);

    server.kill();

    wait_for_stderr(&mut standby, "if it is a proxy, its server may be down");
    assert!(!standby.stderr().contains("rediss://"), "{}", standby.stderr());

    let first_contact = fixture.run(["run", "job", "-n", "--", "true"]);
    first_contact.assert_refused(69, &["its server may be down", "use rediss://"]);
}

/// Runs a command during which the lock is deleted and `fault` is applied.
fn release_after(server: &RedisServer, dialect: &str, fault: &str) -> Finished {
    let fixture = Fixture::on(server);
    let mut holder = fixture.hold(&["job", "--ttl", "5m", "--dialect", dialect]);
    redis(server, "FLUSHALL");
    redis(server, fault);
    fixture.release_holders();
    finish(&mut holder)
}

#[test]
fn a_loss_found_at_release_names_its_cause() {
    for (dialect, key) in [("native", "fencelock:job"), ("plain", "job")] {
        let server = RedisServer::start();
        for (fault, cause) in
            [("PING".to_owned(), "lease ended"), (format!("RPUSH {key} junk"), "type list")]
        {
            let ended = release_after(&server, dialect, &fault);
            // The holder may notice the loss before its command ends.
            let is_explained = ended.stderr.contains(cause) || ended.stderr.contains("stopping");
            assert!(ended.code == 79 && is_explained, "{ended:?}");
        }
    }
}

#[test]
fn a_release_on_a_demoted_server_warns_and_keeps_the_exit_code() {
    let primary = RedisServer::start();
    // A synchronisation would make the server reply LOADING for a moment.
    redis(&primary, "CONFIG SET repl-diskless-sync yes repl-diskless-sync-delay 600");
    for dialect in ["native", "plain"] {
        let server = RedisServer::start();
        let fixture = Fixture::on(&server);
        let mut holder = fixture.hold(&["job", "--ttl", "5m", "--dialect", dialect]);
        // The key is absent on the replica, which proves nothing about the new primary.
        redis(&server, &format!("REPLICAOF 127.0.0.1 {}", primary.port()));
        redis(&server, "CONFIG SET replica-read-only no");
        redis(&server, "FLUSHALL");
        redis(&server, "CONFIG SET replica-read-only yes");
        fixture.release_holders();
        let ended = finish(&mut holder);
        assert_eq!(ended.code, 0, "{ended:?}");
        ended.assert_one_line(&["cannot release", "replica", "expires within"]);
    }
}

#[test]
fn a_server_message_ends_with_a_whole_sentence() {
    let server = RedisServer::start();
    break_disk(&server);
    let stderr =
        || Fixture::on(&server).run(["acquire", "job", "-n", "--dialect", "redisson"]).stderr;
    assert!(stderr().ends_with(" disk\n"), "{}", stderr());
    redis(&server, "CONFIG SET stop-writes-on-bgsave-error no min-replicas-to-write 1");
    assert!(stderr().ends_with("replicas to write\n"), "{}", stderr());
}

#[test]
fn a_release_is_retried_while_the_server_loads() {
    let server = reloadable();
    let fixture = Fixture::at(&server.url());
    let token = fixture.acquire(&["job", "--ttl", "5m"]);
    start_loading(&server);
    eventually(LIMIT, "one release sends many requests", || {
        redis(&server, "CONFIG RESETSTAT");
        fixture.run(["release", "job", "--token", &token]).assert_refused(69, &[]);
        let stats = format!("{:?}", server.cli(&["INFO", "errorstats"]));
        let count = stats.split_once("LOADING:count=").map_or("", |(_, rest)| rest);
        count.split('\\').next().unwrap().parse().unwrap_or(0) >= 5
    });
}

/// Runs `init` [patiently](PATIENT), for a fixture that keeps the default timeouts.
fn initialise(fixture: &Fixture, servers: &[RedisServer; 3]) {
    let urls = servers.each_ref().map(|server| format!("{}?{PATIENT}", server.url()));
    let ended = fixture.run(["init", "--store", &urls.join(" ")]);
    assert_eq!(ended.code, 0, "{ended:?}");
}

#[test]
fn a_young_quorum_does_not_blame_other_faults_on_a_restart() {
    let servers = [(); 3].map(|()| reloadable());
    let fixture = Fixture::new()
        .set("FENCELOCK_STORE", &servers.each_ref().map(RedisServer::url).join(" "))
        .set("FENCELOCK_MAX_TTL", "10m");
    initialise(&fixture, &servers);
    let assert_names = |cause: &str| {
        eventually(LIMIT, cause, || {
            let stderr = fixture.run(["acquire", "job", "-n"]).stderr;
            println!("{stderr}");
            assert!(!stderr.contains("restarted") && !stderr.contains("init`"), "{stderr}");
            stderr.contains(cause) && stderr.contains("1 of 3")
        });
    };
    redis(&servers[0], "SET fencelock:!boot junk");
    redis(&servers[1], "DEL fencelock:!boot");
    redis(&servers[1], "RPUSH fencelock:!boot junk");
    assert_names("invalid data in the key `fencelock:!boot`");
    servers[..2].iter().for_each(start_loading);
    assert_names("loading");
}

#[test]
#[ignore = "slow"]
fn a_sleeping_waiter_names_a_fault_that_began_during_its_wait_needs_extended() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let urls = servers.each_ref().map(RedisServer::url).join(" ");
    let (single, quorum) =
        (Fixture::at(&servers[0].url()), Fixture::new().set("FENCELOCK_STORE", &urls));
    initialise(&quorum, &servers);
    let cases = [(&single, "a"), (&single, "b --dialect redisson"), (&quorum, "c")];
    let waiters = cases.map(|(fixture, lock)| {
        let acquire = |wait| fixture.start(format!("acquire {lock} --ttl 1m -w {wait}").split(' '));
        assert_eq!(finish(&mut acquire("20s")).code, 0);
        // This outlasts each store's polling interval, so the result does not depend on the timing of
        // the last check. The library's tests check that on a manual clock.
        let mut waiter = acquire("14s");
        wait_for_stderr(&mut waiter, "waiting for");
        waiter
    });
    for server in &servers {
        server.cli(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    }
    for mut waiter in waiters {
        let ended = finish(&mut waiter);
        assert!(ended.code == 69 && ended.stderr.contains("too few replicas"), "{ended:?}");
    }
}

/// Returns 1 if the first queue entry has a listener, whose ID is all zeros until it has subscribed.
const IS_SUBSCRIBED: &str = "local entry = redis.pcall('HGET', KEYS[1], 'w1') \
    return type(entry) == 'string' and string.find(string.sub(entry, 96, 111), '[^0]') and 1 or 0";

/// Returns the claim of the first queue entry, in milliseconds.
const CLAIM: &str = "return tonumber(string.sub(redis.call('HGET', KEYS[1], 'w1'), 57, 64))";

fn until_subscribed(server: &RedisServer) {
    eventually(LIMIT, "the waiter's subscription", || {
        format!("{:?}", server.cli(&["EVAL", IS_SUBSCRIBED, "1", "fencelock:job"])) == "int(1)"
    });
}

/// A command extends its claim before it starts, so a suspended one need not stop the queue for long.
#[test]
fn a_waiting_command_has_a_short_claim() {
    let commands = [
        "run job --ttl 60s -- true",
        "run job --ttl 60s --shared -- true",
        "elect job --ttl 60s -- true",
        "acquire job --ttl 60s",
    ];

    for command in commands {
        let server = RedisServer::start();
        let fixture = Fixture::on(&server);
        fixture.acquire(&["job", "--ttl", "5m"]);

        let _waiter = fixture.start(command.split(' '));
        until_subscribed(&server);

        let claim = server.cli(&["EVAL", CLAIM, "1", "fencelock:job"]);
        assert_eq!(format!("{claim:?}"), "int(6000)", "{command}");
    }
}

/// Starts a waiter and hands it the lock while its requests are held, so that its claim expires.
/// Returns once the waiter has reported the loss. The requests are still held.
///
/// A waiter that polls just then receives no claim, so that case starts again.
fn lose_a_claim(server: &RedisServer, proxy: &Proxy, command: &str) -> (Fixture, Process) {
    for _ in 0..5 {
        proxy.heal();
        redis(server, "FLUSHALL");
        let (direct, fixture) =
            (Fixture::on(server), Fixture::new().set("FENCELOCK_STORE", &proxy.url()));
        let token = direct.acquire(&["job", "--ttl", "5m"]);
        let mut waiter = fixture.start(format!("{command} -- echo ran").split(' '));
        wait_for_stderr(&mut waiter, "waiting for");
        until_subscribed(server);
        proxy.hold_requests();
        assert_eq!(direct.run(["release", "job", "--token", &token]).code, 0);
        let mut stderr = String::new();
        eventually(LIMIT, "a reaction to the outage", || {
            let exited = waiter.exited().is_some();
            stderr = waiter.stderr();
            exited || stderr.lines().count() > 1
        });
        if stderr.contains("cannot confirm the grant") {
            return (fixture, waiter);
        }
    }
    panic!("`{command}` never received a claim");
}

#[test]
fn a_claim_lost_before_the_command_starts_does_not_end_the_wait() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    for command in ["run job", "run job --wait 2m --min-hold 1h", "run job --shared", "elect job"] {
        let (_bench, mut waiter) = lose_a_claim(&server, &proxy, &format!("{command} --claim 1s"));
        assert_eq!(waiter.stdout(), "", "{command}");
        proxy.heal();
        let ended = finish(&mut waiter);
        assert_eq!((ended.code, &*ended.stdout), (0, "ran\n"), "{command}: {ended:?}");
        assert!(ended.stderr.contains("waiting again"), "{command}: {ended:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_lost_claim_ends_a_wait_that_has_expired_or_has_a_chosen_token_needs_extended() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    for command in
        ["run job --ttl 5m --wait 10s --claim 11s", "run job --chosen-token me --claim 1s"]
    {
        let (_bench, mut waiter) = lose_a_claim(&server, &proxy, command);
        let ended = finish(&mut waiter);
        assert!([69, 79].contains(&ended.code) && ended.stdout.is_empty(), "{command}: {ended:?}");
        assert!(!ended.stderr.contains("waiting again"), "{command}: {ended:?}");
    }
}

/// Runs a command one request at a time, and calls `between` while each request is held. Once that
/// returns `false`, the command runs freely.
fn step_through(proxy: &Proxy, words: &str, mut between: impl FnMut() -> bool) -> Finished {
    let fixture = Fixture::at(&format!("{}?{PATIENT}", proxy.url()));
    proxy.hold_requests();
    let mut process = fixture.start(words.split_whitespace());
    let mut arrives = |held: fn(&Proxy) -> u64| {
        eventually(LIMIT, "the next step", || held(proxy) > 0 || process.exited().is_some());
        process.exited().is_none()
    };
    for step in 0.. {
        assert!(step < 100, "`{words}` keeps sending requests");
        if !(arrives(Proxy::held_requests) && between()) {
            break;
        }
        proxy.hold_replies();
        proxy.release_requests();
        arrives(Proxy::held_replies);
        proxy.hold_requests();
        proxy.release_replies();
    }
    proxy.heal();
    finish(&mut process)
}

#[test]
fn acquire_waits_again_after_an_unconfirmed_grant() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    let absent = server.cli(&["EXISTS", "absent"]);
    for (mode, dialect, key) in [
        ("", "native", "fencelock:job"),
        ("--shared", "native", "fencelock:job"),
        ("", "plain", "job"),
        ("", "redislock", "job"),
        ("", "redisson", "job"),
    ] {
        redis(&server, "FLUSHALL");
        let words = format!("acquire job --ttl 5m --dialect {dialect} {mode}");
        let ended = step_through(&proxy, &words, || server.cli(&["DEL", key]) == absent);
        assert!(ended.code == 0 && ended.stderr.contains("waiting again"), "{words}: {ended:?}");
        let release = ["release", "job", "--dialect", dialect, "--token", ended.stdout.trim()];
        let released = Fixture::on(&server).run(release);
        assert_eq!(released.code, 0, "{words}: {released:?}");
    }
}

#[test]
fn the_third_unconfirmed_grant_ends_the_wait() {
    let server = RedisServer::start();
    let ended = step_through(&Proxy::start(&server), "acquire job --ttl 5m", || {
        redis(&server, "FLUSHALL");
        true
    });
    let resumes = ended.stderr.matches("waiting again").count();
    assert_eq!((ended.code, resumes), (79, 2), "{ended:?}");
}

#[test]
fn only_a_queued_command_outlasts_a_missing_replica() {
    let service = Replicated::without_sentinels(1);
    let [primary, replica] = service.servers() else { panic!("expected two servers") };
    let direct = Fixture::on(primary);
    let token = direct.acquire(&["job", "--ttl=10m"]);
    let fixture = Fixture::at(&format!("{}?replicas=1&{PATIENT}", primary.url()));
    let mut queued = fixture.start(["run", "job", "--", "true"]);
    wait_for_stderr(&mut queued, "waiting");

    replica.freeze();
    assert_eq!(direct.run(["release", "job", "--token", &token]).code, 0);
    // Each takes two seconds to fail. If one took 30, the queued command would give up too.
    for command in ["run", "elect", "run"] {
        let ended = fixture.run([command, "other", "--", "true"]);
        assert_eq!(ended.code, 69, "{ended:?}");
    }

    replica.resume();
    let ended = finish(&mut queued);
    assert_eq!(ended.code, 0, "{ended:?}");
}

#[test]
fn full_seed_is_reported_before_one_that_is_down_but_after_a_denial() {
    let node = || RedisServer::builder().config("cluster-enabled", "yes");
    let full = node().config("maxclients", "8").start();
    let _others = full.use_up_connections();
    let denying = node().password("secret").start();
    let down = ReservedPort::random();

    for (port, code, cause) in
        [(down.port(), 69, "connection limit"), (denying.port(), 77, "password")]
    {
        let url = format!("redis+cluster://{},127.0.0.1:{port}?{PATIENT}", full.addr());
        // The seeds are asked in random order.
        for _ in 0..10 {
            Fixture::at(&url).run(["show", "job"]).assert_refused(code, &[cause]);
        }
    }
}

/// With this TTL and grace period, the claim of 3 s leaves enough time to stop the command.
#[test]
fn a_command_that_waited_begins_with_its_ttl() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    let token = fixture.acquire(&["job", "--ttl", "5m"]);
    let mut waiter = fixture.start("run job --ttl 8s --grace 100ms --json -- true".split(' '));
    until_subscribed(&server);

    assert_eq!(fixture.run(["release", "job", "--token", &token]).code, 0);

    let ended = finish(&mut waiter);
    let grant = objects(ended.stderr.lines().last().unwrap()).remove(0);
    assert!(grant["validity_ms"].as_u64().unwrap() > 5_000, "{grant}");
}
