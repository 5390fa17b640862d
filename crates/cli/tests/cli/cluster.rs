//! Tests that each command reaches the right node of a three-node Redis Cluster.

use fencelock_testkit::RedisCluster;

use crate::support::{Fixture, PATIENT};

fn fixture_on(cluster: &RedisCluster) -> Fixture {
    Fixture::at(&format!("{}?{PATIENT}", cluster.url()))
}

#[test]
#[ignore = "slow"]
fn commands_reach_every_node_needs_extended() {
    let cluster = RedisCluster::start();
    let fixture = fixture_on(&cluster);
    let names = ["alpha", "beta", "gamma", "job:{1", "delta"];
    let servers: std::collections::BTreeSet<usize> = names
        .iter()
        .map(|name| cluster.primary(cluster.slot(format!("fencelock:{name}").as_bytes())))
        .collect();
    assert_eq!(servers.len(), 3, "the names are on all servers");
    for name in names {
        let ended = fixture.run(["run", name, "--", "printenv", "FENCELOCK_FENCING_TOKEN"]);
        assert_eq!(ended.code, 0, "{ended:?}");
        assert!(ended.stdout.trim().parse::<u64>().is_ok(), "{ended:?}");
        assert_eq!(fixture.run(["show", name]).code, 1, "{name} is free");
        let token = fixture.acquire(&[name, "--ttl", "10m"]);
        let shown = fixture.run(["show", name, "--json"]).objects();
        assert_eq!((shown.len(), &shown[0]["dialect"]), (1, &"native".into()));
        let busy = fixture.run(["run", name, "-n", "--", "true"]);
        assert_eq!(busy.code, 75, "{busy:?}");
        assert!(!token.is_empty());
    }
    let listed = fixture.run(["ls", "--json"]);
    assert_eq!(listed.code, 0, "{listed:?}");
    let listed = listed.objects();
    let mut listed: Vec<&str> = listed.iter().map(|lock| lock["name"].as_str().unwrap()).collect();
    listed.sort_unstable();
    let mut all = names;
    all.sort_unstable();
    assert_eq!(listed, all);
    for name in names {
        assert_eq!(fixture.run(["release", name, "--force", "--yes"]).code, 0, "{name}");
    }
    assert_eq!(fixture.run(["ls"]).stdout, "");
}

#[test]
fn init_is_refused() {
    let cluster = RedisCluster::start();
    let fixture = fixture_on(&cluster);
    fixture.run(["init"]).assert_refused(64, &["cluster", "nothing to initialise"]);
}

#[test]
fn cross_slot_names_are_refused_with_a_hint() {
    let cluster = RedisCluster::start();
    let fixture = fixture_on(&cluster);
    let ended = fixture.run(["run", "alpha", "beta", "--", "touch", "ran"]);
    ended.assert_refused(64, &["`alpha`", "`beta`", "slots", "{order}"]);
    assert!(!fixture.path("ran").exists());
    for words in [&["run", "alpha", "beta", "--", "true"][..], &["acquire", "alpha", "beta"]] {
        let ended = fixture.run(words);
        ended.assert_refused(64, &["-- fencelock run", "{order}:a"]);
        assert!(
            !ended.stderr.contains("across_slots"),
            "the hint names a library method: {ended:?}"
        );
    }
    let ended = fixture.run(["run", "{order:1}a", "{order:1}b", "--", "true"]);
    assert_eq!(ended.code, 0, "{ended:?}");
}
