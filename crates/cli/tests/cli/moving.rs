//! Tests `--floor`, and the procedure for changing stores in `docs/stores.md`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::thread;
use std::time::Duration;

use fencelock_testkit::process::Signal;
use fencelock_testkit::{Postgres, Process, RedisServer, ServerClock, eventually};

use crate::support::{
    Fixture, LIMIT, PATIENT, default_signals, finish, on_each_store, wait_for_stderr,
};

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
const CRON: &str = "--no-wait -E 0 --min-hold 1m";
const JOB: &str = "mkdir inside && echo $FENCELOCK_FENCING_TOKEN >>tokens && rmdir inside";
const LEADER: &str = r#"
    [ -e pid ] && kill -0 "$(cat pid)" 2>&- && echo overlap >>tokens
    echo $$ >pid; echo $FENCELOCK_FENCING_TOKEN >>tokens; exec sleep 600"#;

/// Returns the guide's shell example that starts with `start`.
fn example(start: &str) -> String {
    let guide = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/stores.md");
    let guide = fs::read_to_string(guide).unwrap();
    let blocks = guide.split("```").filter_map(|block| block.strip_prefix("sh"));
    blocks.map(str::trim).find(|block| block.starts_with(start)).unwrap().to_owned()
}

/// A move from Redis to PostgreSQL, whose clocks differ by five seconds.
struct Move {
    fixture: Fixture,
    _servers: (RedisServer, Postgres),
}

impl Move {
    /// Starts the servers, and chooses the outer store as the guide does.
    fn new(skew: fn(&ServerClock, Duration), job: &str) -> Self {
        let (redis, postgres) = (RedisServer::start(), Postgres::builder().clock().start());
        skew(postgres.clock(), Duration::from_secs(5));
        let old = format!("{}?{PATIENT}", redis.url());
        let new = format!("{}?schema=fencelock&{PATIENT}", postgres.url());
        let fixture = Fixture::new().set("OLD", &old).set("NEW", &new);
        let script = fixture.write("job.sh", &format!("#!/bin/sh\n{job}\n"));
        fs::set_permissions(script, fs::Permissions::from_mode(0o755)).unwrap();

        let mut this = Self { fixture, _servers: (redis, postgres) };
        this.run(&example("for url"));
        let probes = numbers(&this.run(&example("for url")));
        let (outer, inner) = if probes[1] < probes[0] { (new, old) } else { (old, new) };
        this.fixture = this.fixture.set("OUTER", &outer).set("INNER", &inner);
        this
    }

    fn start(&self, script: &str) -> Process {
        let mut command = default_signals::command("sh");
        self.fixture.prepare(command.args(["-c", script]));
        Process::spawn(command)
    }

    fn run(&self, script: &str) -> String {
        let ended = finish(&mut self.start(script));
        assert_eq!(ended.code, 0, "{ended:?}");
        ended.stdout
    }

    /// Asserts that the job has started `count` times, with rising tokens.
    #[track_caller]
    fn assert_runs(&self, count: usize) {
        let tokens = numbers(&self.fixture.read("tokens"));
        assert!(tokens.len() == count && tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    }
}

fn numbers(text: &str) -> Vec<u64> {
    text.lines().map(|line| line.parse().unwrap_or_else(|_| panic!("{text}"))).collect()
}

/// Returns a client's command line on the old store, on both stores and on the new store.
fn stages(command: &str, options: &str) -> [String; 3] {
    let alone =
        |store| format!(r#"fencelock {command} job --store "${store}" {options} -- ./job.sh"#);
    let both = example(&format!("fencelock {command} job")).replace(CRON, options);
    [alone("OLD"), both, alone("NEW")]
}

/// Moves contending hosts one at a time, first to both locks and then to the new one.
fn rolling_move(skew: fn(&ServerClock, Duration)) {
    let (stores, stages) = (Move::new(skew, JOB), stages("run", ""));
    for moved in 0..=2 * HOSTS {
        thread::scope(|scope| {
            for host in 0..HOSTS {
                let stage = &stages[(moved + host) / HOSTS];
                scope.spawn(|| [(); 3].map(|()| stores.run(stage)));
            }
        });
        stores.assert_runs((moved + 1) * HOSTS * 3);
    }
}

/// Runs one cron tick for each pair of stages that can meet, in either order.
fn cron_move(skew: fn(&ServerClock, Duration)) {
    let (stores, stages) = (Move::new(skew, JOB), stages("run", CRON));
    for (tick, hosts) in [[0, 1], [1, 0], [1, 1], [1, 2], [2, 1]].into_iter().enumerate() {
        for stage in hosts {
            // Each tick has its own lock, so that the test need not wait for the last one to expire.
            stores.run(&stages[stage].replace("run job", &format!("run tick-{tick}")));
        }
        assert_eq!(stores.fixture.read("tokens").lines().count(), tick + 1, "{hosts:?}");
    }
}

/// Hands the leadership through the stages, under settings that would weaken an inner `run`.
fn election_move(skew: fn(&ServerClock, Duration)) {
    let mut stores = Move::new(skew, LEADER);
    stores.fixture = stores.fixture.set("FENCELOCK_ON_LOST", "ignore").set("FENCELOCK_TTL", "6s");
    let stages = stages("elect", "");
    let start = |stage: usize| stores.start(&format!("exec {}", stages[stage]));
    let await_term = |term: usize| {
        eventually(LIMIT, "a new term", || stores.fixture.read("tokens").lines().count() >= term);
        stores.assert_runs(term);
    };
    let replace = |mut leader: Process, stage: usize, term: usize| {
        let mut standby = start(stage);
        wait_for_stderr(&mut standby, "position");
        stores.assert_runs(term - 1);
        leader.signal(Signal::TERM);
        finish(&mut leader);
        await_term(term);
        standby
    };
    let leader = start(0);
    await_term(1);
    let leader = replace(leader, 1, 2);
    // The loss of the inner lock alone stops the command, and the outer call campaigns again.
    stores.run(r#"fencelock release job --store "$INNER" --force --yes"#);
    await_term(3);
    let mut leader = replace(replace(leader, 1, 4), 2, 5);
    leader.signal(Signal::TERM);
    finish(&mut leader);
}

macro_rules! with_each_skew {
    ($($case:ident),+) => {$(
        mod $case {
            #[test]
            #[ignore = "needs PostgreSQL"]
            fn to_a_slower_clock_needs_postgres() {
                super::$case(super::ServerClock::step_back);
            }

            #[test]
            #[ignore = "needs PostgreSQL"]
            fn to_a_faster_clock_needs_extended_needs_postgres() {
                super::$case(super::ServerClock::advance);
            }
        }
    )+};
}

with_each_skew!(rolling_move, cron_move, election_move);
