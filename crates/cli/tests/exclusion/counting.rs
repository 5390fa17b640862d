//! Tests that no update is lost when many processes increment a counter file under a lock.

use std::fs;
use std::time::{Duration, Instant};

use fencelock_testkit::{Postgres, Process, RedisServer};

use crate::support::exclusion::serial;
use crate::support::{Fixture, finish_within};

/// A thousand runs take about 15 s on two idle cores.
const COUNTED_WITHIN: Duration = Duration::from_secs(300);

fn count(fixture: &Fixture, processes: usize, runs: usize, flags: &str) {
    count_with(&["fencelock"], fixture, processes, runs, flags);
}

/// Starts `processes` shells that each add one `runs` times. The shells alternate between `programs`.
fn count_with(programs: &[&str], fixture: &Fixture, processes: usize, runs: usize, flags: &str) {
    let _serial = serial();
    fs::write(fixture.path("number"), "0\n").unwrap();
    let start = Instant::now();
    let script = |program| {
        format!(
            "i=0; while [ $i -lt {runs} ]; do \
         \"{program}\" run counter -q {flags} -- sh -c 'read n <number; echo $((n+1)) >number' \
         || exit $?; i=$((i+1)); done"
        )
    };
    let mut shells: Vec<Process> =
        programs.iter().cycle().take(processes).map(|one| fixture.shell(&script(one))).collect();
    for shell in &mut shells {
        let ended = finish_within(COUNTED_WITHIN, shell);
        assert_eq!(ended.code, 0, "{ended:?}");
        assert_eq!(ended.stderr, "", "{ended:?}");
    }
    println!("{processes} x {runs} runs in {:?}", start.elapsed());
    assert_eq!(fixture.read("number"), format!("{}\n", processes * runs));
}

#[test]
fn sqlite_loses_no_updates() {
    count(&Fixture::new(), 20, 50, "");
}

#[test]
fn redis_loses_no_updates() {
    let server = RedisServer::start();
    count(&Fixture::on(&server), 20, 50, "");
}

#[test]
#[ignore = "slow"]
fn plain_dialect_loses_no_updates_needs_extended() {
    let server = RedisServer::start();
    count(&Fixture::on(&server), 10, 20, "--dialect plain");
}

#[test]
#[ignore = "needs PostgreSQL and the released binary in RELEASED_FENCELOCK; testing/nightly builds it"]
fn the_released_binary_and_this_one_exclude_each_other_needs_release() {
    let released = std::env::var("RELEASED_FENCELOCK").expect("RELEASED_FENCELOCK is set");
    let programs = [released.as_str(), "fencelock"];
    count_with(&programs, &Fixture::new(), 8, 50, "");
    for dialect in ["native", "plain", "redislock", "redisson", "redisson-rw", "symfony"] {
        let server = RedisServer::start();
        count_with(&programs, &Fixture::at(&server.url()), 8, 20, &format!("--dialect {dialect}"));
    }

    let server = Postgres::start();
    let fixture = Fixture::at(&server.url());
    // The release creates the table.
    let mut first = fixture.shell(&format!("\"{released}\" run counter -- true"));
    assert_eq!(finish_within(COUNTED_WITHIN, &mut first).code, 0);
    count_with(&programs, &fixture, 8, 20, "");
}

/// Only a client that stays connected inserts a row with a single statement.
#[tokio::test]
#[ignore = "needs a released binary"]
async fn the_released_binary_and_a_connected_client_share_new_names_needs_release() {
    let released = std::env::var("RELEASED_FENCELOCK").expect("RELEASED_FENCELOCK is set");
    let server = Postgres::start();
    let fixture = Fixture::at(&server.url());
    let acquire = |name: &str| {
        let script = format!("\"{released}\" acquire {name} --no-wait --ttl 10m");
        finish_within(COUNTED_WITHIN, &mut fixture.shell(&script)).code
    };

    assert_eq!(acquire("first"), 0);

    let client = fencelock::connect(server.url()).await.unwrap();
    for number in 0..10 {
        let theirs = format!("theirs:{number}");
        assert_eq!(acquire(&theirs), 0);
        assert!(client.mutex(&theirs).try_lock().await.is_err_and(|error| error.is_busy()));

        let ours = format!("ours:{number}");
        let guard = client.mutex(&ours).lock().await.unwrap();
        assert_eq!(acquire(&ours), 75);

        let _ = guard.release().await;
        assert_eq!(acquire(&ours), 0);
        assert!(client.mutex(&ours).try_lock().await.is_err_and(|error| error.is_busy()));
    }
}
