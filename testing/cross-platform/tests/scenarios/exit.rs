//! What becomes of a release as a Rust program ends, with its client in a static.
//!
//! Under Wine, `process::exit` does not run a program's exit hook at all. Only a DLL's runs after
//! the other threads were killed, which the Python package's tests cover.

use std::time::{Duration, Instant};

use fencelock_testkit::{Proxy, RedisServer};

use crate::programs::{Driver, show, succeed};

/// The exit hook waits 16 round trips for a confirmation, so a stall would take about 8 s.
const ROUND_TRIP: Duration = Duration::from_millis(500);
const STALL: Duration = Duration::from_secs(6);

struct Exit {
    is_released: bool,
    duration: Duration,
}

fn end_with(ending: &str) -> Exit {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    proxy.delay_replies(ROUND_TRIP);
    let mut holder = Driver::start(&proxy.url(), &format!("hold {ending}"));
    holder.fact("pid");

    // The release now needs a new connection, so it cannot slip out before a process that does not
    // wait has ended.
    proxy.cut();
    let start = Instant::now();
    holder.proceed();
    succeed(&mut holder.process);
    let duration = start.elapsed();

    Exit { is_released: show(&server.url())["holder_count"] == 0, duration }
}

#[test]
#[ignore = "needs Wine"]
fn guard_that_is_dropped_as_main_returns_is_released() {
    assert!(end_with("drop-and-return").is_released);
}

#[test]
#[ignore = "needs Wine"]
fn process_exit_loses_a_pending_release_without_stalling() {
    let exit = end_with("drop-and-exit");

    assert!(!exit.is_released);
    assert!(exit.duration < STALL, "{:?}", exit.duration);
}

#[test]
#[ignore = "needs Wine"]
fn release_before_process_exit_frees_the_lock() {
    assert!(end_with("release-and-exit").is_released);
}

#[test]
#[ignore = "needs Wine"]
fn close_before_process_exit_frees_the_lock() {
    assert!(end_with("close-and-exit").is_released);
}
