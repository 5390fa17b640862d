//! Tests `--floor`, and the procedure for changing stores in `docs/guide/choosing-a-store.md`.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use fencelock_testkit::{Postgres, Process, RedisServer, ServerClock};

use crate::support::{Fixture, finish, on_each_store};

on_each_store!(floor_raises_the_fencing_token);

fn floor_raises_the_fencing_token(fixture: &Fixture) {
    let token = |command: &str, floor: u64| -> u64 {
        let floor = floor.to_string();
        let words =
            [command, command, "--floor", &floor, "--", "printenv", "FENCELOCK_FENCING_TOKEN"];
        let ended = fixture.run(words);
        ended.stdout.trim().parse().unwrap_or_else(|_| panic!("{ended:?}"))
    };
    let floor = token("run", 0) + 9_000_000;
    assert!(token("run", floor) > floor && token("elect", floor) > floor);
    let acquired = fixture.run(["acquire", "job", "--json", "--floor", &floor.to_string()]);
    assert!(acquired.objects()[0]["fencing_token"].as_u64() > Some(floor), "{acquired:?}");
    for floor in ["9000000000000000", "99999999999999999", "", "-1"] {
        fixture.run(["run", "x", "--floor", floor, "--", "true"]).assert_refused(64, &["--floor"]);
    }
    fixture.run(["acquire", "x", "--shared", "--floor", "1"]).assert_refused(64, &["exclusive"]);
}

const HOSTS: usize = 3;
const JOB: &str = "mkdir inside && echo $FENCELOCK_FENCING_TOKEN >>tokens && rmdir inside";

/// Moves contending hosts one at a time, first to both locks and then to the new one.
fn rolling_move(skew: fn(&ServerClock, Duration), outer: &str, inner: &str) {
    let (redis, postgres) = (RedisServer::start(), Postgres::builder().clock().start());
    skew(postgres.clock(), Duration::from_secs(5));
    let fixture = Fixture::new()
        .set("OLD", &redis.url())
        .set("NEW", &format!("{}?schema=fencelock", postgres.url()))
        .set("F", env!("CARGO_BIN_EXE_fencelock"))
        .set("JOB", JOB);
    let stages = [
        r#""$F" run job --store "$OLD" -- sh -c "$JOB""#.to_owned(),
        format!(
            r#""$F" run job --store "${outer}" -- sh -c \
            'exec "$F" run job --store "${inner}" --floor "$FENCELOCK_FENCING_TOKEN" -- sh -c "$JOB"'"#
        ),
        r#""$F" run job --store "$NEW" -- sh -c "$JOB""#.to_owned(),
    ];
    let runs = AtomicUsize::new(0);
    for moved in 0..=2 * HOSTS {
        thread::scope(|scope| {
            for host in 0..HOSTS {
                let stage = &stages[(moved + host) / HOSTS];
                scope.spawn(|| {
                    for _ in 0..3 {
                        let mut command = std::process::Command::new("sh");
                        fixture.prepare(command.args(["-c", stage]));
                        let ended = finish(&mut Process::spawn(command));
                        assert_eq!(ended.code, 0, "{ended:?}");
                        runs.fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
        });
    }
    let tokens: Vec<u64> = fixture.read("tokens").lines().map(|it| it.parse().unwrap()).collect();
    assert_eq!(tokens.len(), runs.into_inner());
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn tokens_rise_while_moving_to_a_slower_clock_needs_postgres() {
    rolling_move(ServerClock::step_back, "OLD", "NEW");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn tokens_rise_while_moving_to_a_faster_clock_needs_postgres() {
    rolling_move(ServerClock::advance, "NEW", "OLD");
}
