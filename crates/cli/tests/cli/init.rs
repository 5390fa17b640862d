//! Tests which servers `fencelock init` initialises and which it refuses.

use fencelock_testkit::{Persistence, RedisServer};

use crate::support::{Fixture, patient_url};

#[test]
fn each_server_is_initialised_and_reported() {
    let servers: Vec<RedisServer> = (0..3).map(|_| RedisServer::start()).collect();
    let urls: Vec<String> = servers.iter().map(patient_url).collect();
    let fixture = Fixture::new().set("FENCELOCK_STORE", &urls.join(" "));
    servers[1].kill();
    let ended = fixture.run(["init", "--json"]);
    assert_eq!(ended.code, 69, "one server is down: {ended:?}");
    ended.assert_one_line(&[&servers[1].addr()]);
    let lines = ended.objects();
    let states: Vec<_> = lines.iter().map(|line| line["state"].as_str().unwrap()).collect();
    assert_eq!(states, ["initialised", "failed", "initialised"]);
    assert_eq!(lines[0]["store"], urls[0].as_str());
    assert_eq!(lines[0]["max_ttl_ms"], 60_000);
    assert!(lines[0]["error"].is_null() && lines[1]["error"].is_string(), "{lines:?}");

    servers[1].restart();
    let ended = fixture.run(["init"]);
    assert_eq!((ended.code, ended.stderr.as_str()), (0, ""), "{ended:?}");
    let lines: Vec<&str> = ended.stdout.lines().collect();
    assert!(
        lines[0].starts_with(&urls[0]) && lines[0].contains("already initialised"),
        "{ended:?}"
    );
    assert!(lines[1].starts_with(&urls[1]) && lines[1].contains("can vote now"), "{ended:?}");
    for server in &servers {
        let marker: String = redis_text(server);
        assert!(marker.ends_with("|00060000|i"), "{marker}");
    }
}

fn redis_text(server: &RedisServer) -> String {
    format!("{:?}", server.cli(&["GET", "fencelock:!boot"])).replace(['\'', '"', ')'], "")
}

#[test]
fn restarted_server_needs_confirmation() {
    let server = RedisServer::builder().persistence(Persistence::Aof).start();
    let fixture = Fixture::at(&server.url());
    assert_eq!(fixture.run(["init"]).code, 0);
    server.restart();
    let ended = fixture.run(["init"]);
    ended.assert_refused(75, &[&server.addr(), "in use before", "--yes"]);
    let lines = fixture.run(["init", "--json"]).objects();
    assert_eq!(lines[0]["state"], "refused");
    assert!(lines[0]["counts_in_ms"].as_u64().unwrap() > 10_000, "{lines:?}");
    assert_eq!(fixture.run(["init", "--yes"]).code, 0);
    let again = fixture.run(["init", "--json"]).objects();
    assert_eq!(again[0]["state"], "unchanged");
}

#[test]
fn unsupported_stores_and_arguments_are_refused() {
    let fixture = Fixture::new();
    fixture.run(["init"]).assert_refused(64, &["--store"]);
    for store in ["sqlite:/tmp/x.db", "memory:"] {
        fixture.run(["init", "--store", store]).assert_refused(64, &[store, "only for Redis"]);
        let words = ["init", "--store", "redis://127.0.0.1:1", "--store", store];
        fixture.run(words).assert_refused(64, &[store]);
    }
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    fixture.run(["init", "--dialect", "plain"]).assert_refused(64, &["plain"]);
    for span in ["", "1", "0s", "25h"] {
        fixture.run(["init", "--max-ttl", span]).assert_refused(64, &["max"]);
    }
    fixture.run(["init", "job"]).assert_refused(64, &["job"]);
    assert!(redis_text(&server).contains("nil"), "{}", redis_text(&server));
}

#[test]
fn max_ttl_only_increases() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    for (asked, kept) in [("2m", 120_000), ("30s", 120_000), ("10m", 600_000)] {
        let lines = fixture.run(["init", "--json", "--max-ttl", asked]).objects();
        assert_eq!(lines[0]["max_ttl_ms"], kept, "{lines:?}");
    }
}

/// A quorum node that lost its data must not be treated as new. One of three nodes restarts empty
/// while the others hold locks, and `init` runs again.
#[test]
fn empty_server_needs_confirmation_if_peers_hold_locks() {
    let servers: Vec<RedisServer> = (0..3).map(|_| RedisServer::start()).collect();
    let urls: Vec<String> = servers.iter().map(patient_url).collect();
    let fixture = Fixture::new().set("FENCELOCK_STORE", &urls.join(" "));
    assert_eq!(fixture.run(["init"]).code, 0);
    // Lock each server separately, so that its number of locks is known.
    let _one = fixture.acquire(&["job", "--store", &urls[0], "--ttl", "1h"]);
    let _other = fixture.acquire(&["job", "--store", &urls[1], "--ttl", "1h"]);
    let _third = fixture.acquire(&["task", "--store", &urls[1], "--ttl", "1h"]);
    let ended = fixture.run(["init"]);
    assert_eq!(ended.code, 0, "an initialised server needs no locks: {ended:?}");
    servers[2].kill();
    servers[2].restart();
    let ended = fixture.run(["init"]);
    assert_eq!(ended.code, 75, "{ended:?}");
    ended.assert_one_line(&[&urls[2], "empty", &servers[1].addr(), "holds 2 locks", "--yes"]);
    assert_eq!(ended.stdout.matches("already initialised").count(), 2, "{ended:?}");
    let states: Vec<_> = fixture.run(["init", "--json"]).objects();
    let states: Vec<_> = states.iter().map(|line| line["state"].as_str().unwrap()).collect();
    assert_eq!(states, ["unchanged", "unchanged", "refused"]);
    assert!(redis_text(&servers[2]).contains("nil"), "{}", redis_text(&servers[2]));
    let ended = fixture.run(["init", "--yes"]);
    assert_eq!((ended.code, ended.stderr.as_str()), (0, ""), "{ended:?}");
    assert!(redis_text(&servers[2]).ends_with("|00060000|i"), "{}", redis_text(&servers[2]));
}

#[test]
fn unreachable_server_does_not_block_the_others() {
    let servers: Vec<RedisServer> = (0..3).map(|_| RedisServer::start()).collect();
    let urls: Vec<String> = servers.iter().map(patient_url).collect();
    let fixture = Fixture::new().set("FENCELOCK_STORE", &urls.join(" "));
    servers[0].kill();
    let ended = fixture.run(["init"]);
    assert_eq!(ended.code, 69, "{ended:?}");
    ended.assert_one_line(&[&servers[0].addr()]);
    assert_eq!(ended.stdout.matches("can vote now").count(), 2, "{ended:?}");
}

#[test]
fn raising_the_maximum_under_a_lock_and_lowering_it_warn() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let urls = servers.each_ref().map(patient_url);
    let fixture = Fixture::new().set("FENCELOCK_STORE", &urls.join(" "));
    assert_eq!(fixture.run(["init"]).code, 0);
    fixture.acquire(&["job", "--store", &urls[0], "--ttl=1h"]);
    for (max_ttl, expected) in
        [("1h", [true, false]), ("1h", [false, false]), ("10m", [false, true])]
    {
        let ended = fixture.run(["init", "--max-ttl", max_ttl]);
        let warnings = ["while locks are held", "stays 3600s"].map(|it| ended.stderr.contains(it));
        assert_eq!((ended.code, warnings), (0, expected), "{ended:?}");
    }
}
