//! What Linux sees of a Windows holder or waiter that runs, is paused or is killed.

use fencelock_testkit::{
    Postgres, Process, RedisServer, eventually,
    process::{self, Signal},
};

use crate::programs::{Driver, LIMIT, fencelock, show, start_fencelock, succeed, wine};

#[test]
#[ignore = "needs Wine"]
fn show_gives_the_host_and_pid_of_a_windows_holder() {
    let server = RedisServer::start();
    let host = succeed(&mut Process::spawn(wine("hostname.exe")));
    let mut holder = Driver::start(&server.url(), "hold drop-and-return");
    let pid: u32 = holder.fact("pid").parse().unwrap();

    let shown = &show(&server.url())["holder"];

    // Wine's `hostname` prints the name in capitals.
    assert_eq!(shown["host"].as_str().unwrap().to_uppercase(), host.trim().to_uppercase());
    assert_eq!(shown["pid"], pid);
}

/// `freeze` stops the server, so that only the holder's own clock can tell it of the loss.
fn assert_paused_holder_loses_its_locks(store: &str, freeze: impl FnOnce()) {
    let mut holder = Driver::start(store, "outlast");
    let old_token: i64 = holder.fact("fencing_token").parse().unwrap();
    assert_eq!(holder.fact("valid_before"), "true");

    holder.process.stop();
    let rival = fencelock(store, "acquire job --ttl 1h --wait 1m");
    assert!(rival["fencing_token"].as_i64().unwrap() > old_token, "{rival}");

    freeze();
    holder.proceed();
    holder.process.signal(Signal::CONT);

    assert_eq!(holder.fact("valid_after"), "false");
    assert_eq!(holder.fact("run"), "Err(Lost)");
}

#[test]
#[ignore = "needs Wine"]
fn paused_holder_loses_its_locks_on_redis() {
    let server = RedisServer::start();

    assert_paused_holder_loses_its_locks(&server.url(), || server.freeze());
}

#[test]
#[ignore = "needs Wine"]
fn paused_holder_loses_its_locks_on_postgres() {
    let server = Postgres::start();

    assert_paused_holder_loses_its_locks(&server.url(), || server.freeze());
}

/// Every TTL here is an hour, so the last waiter cannot have outwaited a lease.
fn assert_killed_waiter_is_passed(store: &str) {
    let mut holder = Driver::start(store, "hold release-and-exit");
    holder.fact("pid");
    let killed = Driver::start(store, "hold release-and-exit");
    eventually(LIMIT, "the Windows waiter is queued", || show(store)["queue"] == 1);
    let mut last = start_fencelock(store, "acquire job --ttl 1h --wait 1m");
    eventually(LIMIT, "the Linux waiter is behind it", || show(store)["queue"] == 2);

    process::kill(killed.process.pid());
    holder.proceed();

    succeed(&mut last);
    assert_eq!(show(store)["queue"], 0);
}

#[test]
#[ignore = "needs Wine"]
fn killed_waiter_does_not_block_the_queue_on_redis() {
    let server = RedisServer::start();

    assert_killed_waiter_is_passed(&server.url());
}

#[test]
#[ignore = "needs Wine"]
fn killed_waiter_does_not_block_the_queue_on_postgres() {
    let server = Postgres::start();

    assert_killed_waiter_is_passed(&server.url());
}
