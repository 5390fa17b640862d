//! Checks services and versions that the tests cannot install. Scripted stand-ins give their replies.

use fencelock_testkit::{FakeServer, Reply};

use super::{assert_finds, at, durable};
use crate::support::faults::redis;

/// Starts a stand-in with these `INFO` fields and settings, whose scripts all return 1.
fn stand_in(info: &'static str, settings: &'static [(&str, &str)]) -> FakeServer {
    FakeServer::start(move |args| match args[0].as_slice() {
        b"INFO" => Reply::bulk(format!("role:master\r\n{}\r\n", info.replace(' ', "\r\n"))),
        b"CONFIG" => {
            let found = settings.iter().filter(|(name, _)| name.as_bytes() == args[2]);
            Reply::Map(found.map(|(name, value)| (Reply::bulk(name), Reply::bulk(value))).collect())
        }
        // The error that ElastiCache Serverless documents.
        b"EVAL" if args[2] == b"0" => {
            Reply::error("ERR Lua scripts without any input keys are not supported.")
        }
        b"EVAL" => Reply::Int(1),
        _ => Reply::Default,
    })
}

#[track_caller]
fn status(url: &str, name: &str) -> String {
    let checks = at(url).run(["doctor", "--json"]).objects();
    let check = checks.iter().find(|it| it["check"] == name);
    check.unwrap_or_else(|| panic!("{checks:?}"))["status"].as_str().unwrap().to_owned()
}

#[test]
#[ignore = "slow"]
fn probes_use_a_key_if_required_needs_extended() {
    let server = stand_in("", &[]);
    for name in ["scripts", "permissions"] {
        assert_eq!(status(&server.url(), name), "ok", "{name}");
    }
}

#[test]
#[ignore = "slow"]
fn eviction_is_judged_from_whatever_is_reported_needs_extended() {
    for (info, settings, expected) in [
        ("maxmemory_policy:volatile-lru", &[][..], "fail"),
        ("maxmemory_policy:volatile-lru", &[("maxmemory", "0")], "ok"),
        ("maxmemory:9999999", &[("maxmemory-policy", "allkeys-lfu")], "fail"),
        ("maxmemory_policy:noeviction", &[], "ok"),
        ("evicted_keys:7", &[], "warn"),
        ("evicted_keys:0", &[], "unknown"),
    ] {
        assert_eq!(status(&stand_in(info, settings).url(), "eviction"), expected, "{info}");
    }
}

#[test]
fn a_policy_without_a_limit_warns_at_connection() {
    let server = stand_in("maxmemory_policy:volatile-lru", &[]);
    let ended = at(&server.url()).run(["run", "job", "-v", "-n", "--", "true"]);
    assert!(ended.stderr.contains("volatile-lru"), "{ended:?}");
}

#[test]
#[ignore = "slow"]
fn other_implementations_are_named_needs_extended() {
    for (info, status, detail) in [
        ("garnet_version:1.0.9 redis_version:7.4.3", "fail", "Garnet 1.0.9"),
        ("redis_version:7.4.0 dragonfly_version:df-v1.34", "warn", "Dragonfly df-v1.34"),
        ("redis_version:7.0.0 kvrocks_version:2.15.0", "warn", "Kvrocks 2.15.0"),
        ("redis_version:4.0.0 kvrocks_version:2.14.0", "fail", "Kvrocks 2.14.0"),
    ] {
        assert_finds(&at(&stand_in(info, &[]).url()), status, "version", detail);
    }
}

#[test]
fn an_unsupported_server_gets_no_guarantee() {
    let server = stand_in("redis_version:7.4.0 dragonfly_version:df-v1.34", &[]);
    // This dialect skips the scratch lock, which the stand-in cannot grant.
    let ended = at(&server.url()).run(["doctor", "--dialect", "redisson-latch"]);
    assert!(ended.stdout.ends_with("because a server is not supported.\n"), "{ended:?}");
}

#[test]
fn a_guarantee_mentions_replicas_only_if_grants_wait_for_one() {
    let info = "redis_version:8.0.0 aof_enabled:1 connected_slaves:0";
    let server = stand_in(info, &[]);
    let ended =
        at(&format!("{}?fsync=yes", server.url())).run(["doctor", "--dialect", "redisson-latch"]);
    let last = ended.stdout.lines().last().unwrap_or_default();
    assert!(last.starts_with("Locks are exclusive") && !last.contains("replica"), "{ended:?}");
}

#[test]
#[ignore = "slow"]
fn versions_that_confirm_before_syncing_need_appendfsync_always_needs_extended() {
    const EVERYSEC: &[(&str, &str)] = &[("appendonly", "yes"), ("appendfsync", "everysec")];
    for (info, settings, expected) in [
        ("redis_version:7.2.4 valkey_version:9.0.3", EVERYSEC, "warn"),
        ("redis_version:7.4.2", EVERYSEC, "warn"),
        ("redis_version:7.4.3", EVERYSEC, "ok"),
        ("redis_version:7.4.3", &[("appendonly", "yes"), ("appendfsync", "no")], "warn"),
        ("redis_version:7.4.0", &[("appendonly", "yes"), ("appendfsync", "always")], "ok"),
        ("redis_version:7.4.0 aof_enabled:1", &[], "unknown"),
    ] {
        let server = stand_in(info, settings);
        let url = format!("{}?fsync=yes", server.url());
        assert_eq!(status(&url, "persistence"), expected, "{info} {settings:?}");
    }
}

#[test]
fn masked_replica_is_online_despite_its_offset() {
    let info = "connected_slaves:1 slave0:ip=0.0.0.0,port=0,state=online,offset=0,lag=0";
    let server = stand_in(info, &[]);

    for (query, expected) in [("", "warn"), ("?replicas=1", "ok")] {
        let url = format!("{}{query}", server.url());
        let checks = at(&url).run(["doctor", "--json", "--dialect", "redisson-latch"]).objects();

        let check = checks.iter().find(|it| it["check"] == "acknowledgement").unwrap();
        assert_eq!(check["status"], expected, "{checks:?}");
    }
}

#[test]
fn replica_at_offset_zero_is_online_only_until_the_primary_writes() {
    for (info, expected) in [
        (
            "master_repl_offset:0 connected_slaves:1 slave0:ip=a,port=1,state=online,offset=0,lag=0",
            "ok",
        ),
        (
            "master_repl_offset:9 connected_slaves:1 slave0:ip=a,port=1,state=online,offset=0,lag=0",
            "fail",
        ),
    ] {
        let server = stand_in(info, &[]);
        let url = format!("{}?replicas=1", server.url());

        let checks = at(&url).run(["doctor", "--json", "--dialect", "redisson-latch"]).objects();

        let check = checks.iter().find(|it| it["check"] == "acknowledgement").unwrap();
        assert_eq!(check["status"], expected, "{checks:?}");
    }
}

#[test]
fn hidden_eviction_policy_names_the_cost_to_a_cache() {
    let server = stand_in("evicted_keys:7", &[]);

    assert_finds(&at(&server.url()), "warn", "eviction", "a cache needs another server");
}

#[test]
fn grants_that_wait_for_the_disk_need_every_write_synced() {
    const WITHOUT_AOF: &[(&str, &str)] = &[("appendonly", "no"), ("appendfsync", "everysec")];
    let server = stand_in("redis_version:7.4.3", WITHOUT_AOF);
    let fixture = at(&format!("{}?fsync=yes", server.url()));

    for (status, name) in [("warn", "persistence"), ("fail", "acknowledgement")] {
        let fix = assert_finds(&fixture, status, name, "several times slower");

        assert!(fix.contains("appendonly yes appendfsync always"), "{fix}");
    }
}

#[test]
fn hidden_appendfsync_names_the_values_that_pass() {
    let server = stand_in("aof_enabled:1", &[]);

    assert_finds(&at(&server.url()), "unknown", "persistence", "must be everysec or always");
}

#[test]
fn fix_omits_rewrite_without_a_configuration_file() {
    let server = stand_in("config_file: aof_enabled:0", &[]);
    let fix = assert_finds(&at(&server.url()), "warn", "persistence", "AOF is off");
    assert!(fix.contains("start-up options") && !fix.contains("REWRITE"), "{fix}");
}

/// The stand-in gives the reply of Valkey 9.1 to a user with `db=1`.
#[test]
fn a_denied_database_gets_advice_about_databases() {
    let server = FakeServer::start_with_scripted_handshake(|args| match args[0].as_slice() {
        b"SELECT" | b"EVAL" => Reply::error("NOPERM No permissions to access database"),
        _ => Reply::Default,
    });
    for (database, name) in [(0, "scripts"), (2, "connection")] {
        let fixture = at(&format!("redis://{}/{database}", server.addr()));
        let fix = assert_finds(&fixture, "fail", name, "database");
        assert!(fix.contains(&format!("add {database} to the user's db= list")), "{fix}");
    }
}

/// The stand-in for the seed is on another address than the node, which announces `?`.
#[test]
fn unknown_endpoint_falls_back_to_the_ip_address() {
    let node = durable().config("bind", "127.0.0.1 127.0.0.2").start();
    redis(&node, "CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru");
    let others = Reply::Map(vec![(Reply::bulk("ip"), Reply::bulk("127.0.0.2"))]);
    let primary = vec![Reply::bulk("?"), Reply::Int(node.port().into()), Reply::bulk("id"), others];
    let range = Reply::Array(vec![Reply::Int(0), Reply::Int(16_383), Reply::Array(primary)]);
    let seed = FakeServer::start(move |args| match args[0].as_slice() {
        b"CLUSTER" => Reply::Array(vec![range.clone()]),
        _ => Reply::Default,
    });
    let fixture = at(&format!("redis+cluster://{}", seed.addr()));
    assert_finds(&fixture, "fail", "eviction", &format!("127.0.0.2:{}", node.port()));
}

#[test]
fn redis_6_is_recognised_without_info() {
    let server = FakeServer::start_with_scripted_handshake(|args| match args[0].as_slice() {
        b"HELLO" => Reply::Array(["server", "redis", "version", "6.0.14"].map(Reply::bulk).into()),
        b"INFO" => Reply::error("NOPERM this user has no permissions to run the 'info' command"),
        _ => Reply::Default,
    });
    let fixture = at(&server.url());

    assert_finds(&fixture, "fail", "version", "Redis 6.0.14 is too old");
    fixture.run(["run", "job", "--", "true"]).assert_refused(78, &["redis 6.0.14", "Redis 7.0"]);
}
