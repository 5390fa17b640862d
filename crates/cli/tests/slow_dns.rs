//! Tests that commands outwait a DNS lookup that takes longer than the connect timeout.
#![cfg(target_os = "linux")]

use std::{
    process::{Command, Stdio},
    time::Duration,
};

use fencelock_testkit::{
    RedisCluster, RedisServer, Replicated, ServerClock, eventually, port::ReservedPort, preload,
};

/// Takes a lock on each store, with and without a wait, all at the same time.
fn assert_granted(stores: &[String]) {
    let home = tempfile::tempdir().expect("a folder");
    let clock = ServerClock::new(home.path());
    let cases = stores.iter().flat_map(|store| [(store, "--nonblock"), (store, "--wait=60s")]);
    let start = |(number, (store, wait)): (usize, (&String, &str))| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_fencelock"));
        command.env_clear().env("HOME", home.path()).current_dir(home.path());
        command.args(["acquire", &format!("job{number}"), "--ttl=30s", wait]);
        command.args(store.split(' ').flat_map(|word| ["--store", word]));
        clock.apply_to(&mut command);
        preload::slow_dns(&mut command, Duration::from_millis(4_300));
        let child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
        (format!("{store} {wait}"), child.expect("the command starts"))
    };
    let children: Vec<_> = cases.enumerate().map(start).collect();
    let finish = |(case, child): (String, std::process::Child)| {
        let output = child.wait_with_output().expect("the command ends");
        let stderr = String::from_utf8_lossy(&output.stderr);
        (!output.status.success()).then(|| format!("{case}: {stderr}"))
    };
    let failures: Vec<_> = children.into_iter().filter_map(finish).collect();
    assert!(failures.is_empty(), "{failures:#?}");
}

/// Returns `count` different names for a server.
fn names(server: &RedisServer, count: usize) -> String {
    let name = |number| format!("host{number}.test:{}", server.port());
    (0..count).map(name).collect::<Vec<_>>().join(",")
}

#[test]
fn one_server_and_a_quorum_are_awaited() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let mut init = Command::new(env!("CARGO_BIN_EXE_fencelock"));
    init.env_clear().arg("init").args(servers.iter().map(|it| format!("--store={}", it.url())));
    assert!(init.output().expect("the command runs").status.success());
    let url = |server: &RedisServer| format!("redis://host{0}.test:{0}/", server.port());
    assert_granted(&[url(&servers[0]), servers.each_ref().map(url).join(" ")]);
}

#[test]
fn sentinels_and_their_named_primary_are_awaited() {
    let service = Replicated::start_with(0, 1, true, |server| server);
    let (sentinel, dead) = (&service.sentinels()[0], ReservedPort::random());
    for setting in ["resolve-hostnames", "announce-hostnames"] {
        sentinel.cli(&["SENTINEL", "CONFIG", "SET", setting, "yes"]);
    }
    let port = service.primary().port().to_string();
    sentinel.cli(&["SENTINEL", "MONITOR", "named", "localhost", &port, "1"]);
    // A remote Sentinel must not name a loopback primary, and the client takes this for a name.
    sentinel.cli(&["SENTINEL", "MONITOR", "remote", "127.1", &port, "1"]);

    assert_granted(&[
        format!("redis+sentinel://{}/remote", names(sentinel, 5)),
        format!("redis+sentinel://127.0.0.1:{},{}/remote", dead.port(), names(sentinel, 1)),
        format!("redis+sentinel://localhost:{}/named", sentinel.port()),
    ]);
}

#[test]
fn cluster_seeds_and_named_nodes_are_awaited() {
    let (cluster, dead) = (RedisCluster::start(), ReservedPort::random());
    let seed = &cluster.servers()[0];
    for server in cluster.servers() {
        let host = format!("node{}.test", server.port());
        server.cli(&["CONFIG", "SET", "cluster-announce-hostname", &host]);
    }
    eventually(Duration::from_secs(60), "the seed knows all names", || {
        format!("{:?}", seed.cli(&["CLUSTER", "SLOTS"])).matches(".test").count() == 3
    });
    seed.cli(&["CONFIG", "SET", "cluster-preferred-endpoint-type", "hostname"]);
    assert_granted(&[
        format!("redis+cluster://{}/", names(seed, 2)),
        format!("redis+cluster://{}/", names(seed, 12)),
        format!("redis+cluster://127.0.0.1:{},{}/", dead.port(), names(seed, 1)),
    ]);
}
