//! Tests how `elect` ends a term and what it does next.

use fencelock_testkit::process::{Signal, cont, group_members, send, stop_between_transactions};
use fencelock_testkit::{Process, RedisServer, eventually, process_exists};

use crate::support::{Fixture, LIMIT, SHORT_TTL, finish, wait_for_stderr};

/// Records its fencing token, then runs until it is signalled or the file `go` appears.
const LEAD: &str = "echo $$ >pid; echo $FENCELOCK_FENCING_TOKEN >>terms; \
                    while [ ! -e go ]; do sleep 0.01; done";

fn start(fixture: &Fixture, flags: &[&str], script: &str) -> Process {
    fixture.start([&["elect", "job"], flags, &["--", "sh", "-c", script]].concat())
}

/// Waits for `count` terms, and asserts that their fencing tokens increase.
#[track_caller]
fn await_terms(fixture: &Fixture, count: usize) {
    let read = || -> Vec<u64> {
        fixture.read("terms").lines().map(|line| line.parse().unwrap()).collect()
    };
    eventually(LIMIT, &format!("{count} terms"), || {
        let text = fixture.read("terms");
        text.ends_with('\n') && text.lines().count() >= count
    });
    let terms = read();
    assert_eq!(terms.len(), count, "{terms:?}");
    assert!(terms.windows(2).all(|pair| pair[0] < pair[1]), "{terms:?}");
}

/// Terminates a candidate, whether or not it is the leader.
#[track_caller]
fn end(mut elector: Process) {
    elector.signal(Signal::TERM);
    let ended = finish(&mut elector);
    assert_eq!(ended.code, 143, "{ended:?}");
}

#[track_caller]
fn assert_free(fixture: &Fixture) {
    assert_eq!(fixture.run(["show", "job"]).code, 1);
}

#[test]
fn successful_command_ends_the_election() {
    let fixture = Fixture::new();
    let script = "echo \"$FENCELOCK_NAME\"; test -n \"$FENCELOCK_FENCING_TOKEN\"";
    let ended = finish(&mut start(&fixture, &[], script));
    assert_eq!((ended.code, ended.stdout.as_str()), (0, "job\n"));
    assert_free(&fixture);
}

#[test]
fn failed_command_restarts_in_a_new_term() {
    let fixture = Fixture::new();
    let script = "echo $FENCELOCK_FENCING_TOKEN >>terms; [ $(wc -l <terms) -ge 3 ]";
    let ended = finish(&mut start(&fixture, &[], script));
    assert_eq!(ended.code, 0, "{ended:?}");
    await_terms(&fixture, 3);
    assert_eq!(ended.stderr.matches("lock `job`: campaigning again in ").count(), 2, "{ended:?}");
}

#[test]
fn restart_never_exits_and_always_repeats() {
    let fixture = Fixture::new();
    for (script, code) in [("exit 0", 0), ("exit 3", 3), ("kill -KILL $$", 137)] {
        let ended = finish(&mut start(&fixture, &["--restart", "never"], script));
        assert_eq!(ended.code, code, "{script}: {ended:?}");
    }
    let mut always = start(&fixture, &["--restart", "always"], "echo x >>log; exit 0");
    eventually(LIMIT, "three starts", || fixture.read("log").lines().count() >= 3);
    // TERM may arrive during a pause, a campaign or the command.
    always.signal(Signal::TERM);
    let ended = finish(&mut always);
    assert!([0, 143].contains(&ended.code), "{ended:?}");
    assert_free(&fixture);
}

#[test]
fn failed_leader_yields_to_other_candidates() {
    let fixture = Fixture::new();
    let first =
        start(&fixture, &[], "echo first >>log; while [ ! -e fail ]; do sleep 0.01; done; exit 1");
    eventually(LIMIT, "the first leads", || fixture.read("log") == "first\n");
    let mut second =
        start(&fixture, &[], "echo second >>log; while [ ! -e go ]; do sleep 0.01; done");
    wait_for_stderr(&mut second, "waiting for lock `job`");
    fixture.write("fail", "");
    eventually(LIMIT, "the second leads", || fixture.read("log") == "first\nsecond\n");
    fixture.release_holders();
    assert_eq!(finish(&mut second).code, 0);
    eventually(LIMIT, "the first leads again", || fixture.read("log").lines().count() >= 3);
    assert!(fixture.read("log").starts_with("first\nsecond\nfirst\n"));
    let mut first = first;
    first.signal(Signal::TERM);
    let ended = finish(&mut first);
    // The command may fail just as the signal arrives.
    assert!([1, 143].contains(&ended.code), "{ended:?}");
}

#[test]
fn loss_stops_the_command_and_campaigns_again() {
    let fixture = Fixture::new();
    let mut elector = start(&fixture, &["--ttl", SHORT_TTL], LEAD);
    for round in 1..4 {
        await_terms(&fixture, round);
        assert_eq!(fixture.run(["release", "job", "--force", "--yes"]).code, 0);
    }
    await_terms(&fixture, 4);
    wait_for_stderr(&mut elector, "lock `job` was lost");
    end(elector);
    assert_free(&fixture);
}

#[test]
fn loss_with_restart_never_exits_79() {
    let fixture = Fixture::new();
    let mut elector = start(&fixture, &["--ttl", SHORT_TTL, "--restart", "never"], LEAD);
    await_terms(&fixture, 1);
    assert_eq!(fixture.run(["release", "job", "--force", "--yes"]).code, 0);
    assert_eq!(finish(&mut elector).code, 79);
}

#[test]
fn revoke_elects_the_waiting_candidate() {
    let fixture = Fixture::new();
    // Exit code 0 after a revoke does not end the election.
    let script = "trap 'exit 0' TERM; echo $FENCELOCK_FENCING_TOKEN >>terms; \
                  while :; do sleep 0.01; done";
    let mut one = start(&fixture, &["--ttl", SHORT_TTL], script);
    await_terms(&fixture, 1);
    let mut other = start(&fixture, &["--ttl", SHORT_TTL], script);
    wait_for_stderr(&mut other, "waiting for lock `job`");
    for round in 2..5 {
        assert_eq!(fixture.run(["revoke", "job", "--wait", "20s"]).code, 0);
        await_terms(&fixture, round);
    }
    wait_for_stderr(&mut one, "was revoked");
    wait_for_stderr(&mut other, "was revoked");
    for mut elector in [one, other] {
        elector.signal(Signal::TERM);
        // The leader's command exits with 0, and the waiting candidate with 143.
        assert!([0, 143].contains(&finish(&mut elector).code));
    }
    assert_free(&fixture);
}

#[test]
fn frozen_wrapper_leads_again_after_resuming() {
    let fixture = Fixture::new();
    let elector = start(&fixture, &["--ttl", SHORT_TTL], LEAD);
    for round in 1..4 {
        await_terms(&fixture, round);
        let command = pid(&fixture);
        stop_between_transactions(elector.pid());
        eventually(LIMIT, "the watchdog kills", || !is_alive(command));
        cont(elector.pid());
    }
    await_terms(&fixture, 4);
    end(elector);
    assert_free(&fixture);
}

/// The watchdog detects the wrapper's death on whichever of two channels closes first. The test
/// repeats to cover both orders.
#[test]
#[ignore = "slow"]
fn killed_wrapper_always_kills_the_group_needs_extended() {
    let fixture = Fixture::new();
    let script =
        "echo $$ >pid; echo $FENCELOCK_FENCING_TOKEN >>terms; (while :; do sleep 1; done) & wait";
    for round in 1..16 {
        let mut elector = start(&fixture, &[], script);
        await_terms(&fixture, round);
        let group = pid(&fixture);
        elector.signal(Signal::KILL);
        eventually(LIMIT, "the group is dead", || group_members(group).is_empty());
    }
}

#[test]
fn wrapper_killed_in_a_later_term_kills_the_command() {
    let fixture = Fixture::new();
    let mut elector = start(&fixture, &["--ttl", SHORT_TTL], LEAD);
    await_terms(&fixture, 1);
    assert_eq!(fixture.run(["release", "job", "--force", "--yes"]).code, 0);
    await_terms(&fixture, 2);
    let command = pid(&fixture);
    elector.signal(Signal::KILL);
    eventually(LIMIT, "the command is dead", || !process_exists(command));
}

#[test]
fn killed_watchdog_exits_70() {
    let fixture = Fixture::new();
    let mut elector = start(&fixture, &[], LEAD);
    await_terms(&fixture, 1);
    let command = pid(&fixture);
    let children = format!("/proc/{0}/task/{0}/children", elector.pid());
    let children = std::fs::read_to_string(children).unwrap();
    for child in children.split_whitespace().filter_map(|word| word.parse().ok()) {
        if child != command {
            send(child, Signal::KILL);
        }
    }
    let ended = finish(&mut elector);
    assert_eq!(ended.code, 70, "{ended:?}");
    assert!(!process_exists(command));
}

#[test]
fn term_ends_candidate_and_leader() {
    let fixture = Fixture::new();
    let script = format!("trap 'exit 7' TERM; {LEAD}");
    let mut leader = start(&fixture, &["--restart", "always"], &script);
    await_terms(&fixture, 1);
    let mut candidate = start(&fixture, &[], &script);
    wait_for_stderr(&mut candidate, "waiting for lock `job`");
    candidate.signal(Signal::TERM);
    assert_eq!(finish(&mut candidate).code, 143);
    leader.signal(Signal::TERM);
    assert_eq!(finish(&mut leader).code, 7);
    await_terms(&fixture, 1);
    assert_free(&fixture);
}

#[test]
fn election_survives_an_outage() {
    let server = RedisServer::start();
    let fixture = Fixture::at(&server.url());
    let elector = start(&fixture, &["--ttl", SHORT_TTL], LEAD);
    await_terms(&fixture, 1);
    let command = pid(&fixture);
    server.freeze();
    eventually(LIMIT, "the command is stopped", || !is_alive(command));
    server.resume();
    await_terms(&fixture, 2);
    end(elector);
    // A store that is unavailable at start-up is fatal.
    drop(server);
    let ended = finish(&mut start(&fixture, &[], LEAD));
    assert_eq!(ended.code, 69, "{ended:?}");
}

#[test]
fn run_only_options_are_refused_or_ignored() {
    let fixture = Fixture::new();
    for flag in ["--wait=1s", "--no-wait", "--max-hold=1s", "--min-hold=1s", "--on-lost=ignore"] {
        let ended = fixture.run(["elect", "job", flag, "--", "true"]);
        let option = flag.split('=').next().unwrap();
        ended
            .assert_refused(64, &[&format!("unknown option `{option}`"), "fencelock elect --help"]);
    }
    for flag in ["-n", "--no-wait", "--wait=1s"] {
        let ended = fixture.run(["elect", "job", flag, "--", "true"]);
        ended.assert_refused(64, &["waits until it is elected"]);
        assert!(!ended.stderr.contains("did you mean"), "{ended:?}");
    }
    let wrong = fixture.run(["elect", "job", "--restart", "sometimes", "--", "true"]);
    wrong.assert_refused(64, &["--restart", "on-failure", "`sometimes`"]);
    fixture.run(["elect", "one", "two", "--", "true"]).assert_refused(64, &["two"]);
    assert_eq!(fixture.run(["elect", "job", "--", "no-such-command"]).code, 127);
    // These variables configure `run` and do not affect an election.
    let mut holder = fixture.hold(&["job"]);
    let others = [
        ("FENCELOCK_NO_WAIT", "true"),
        ("FENCELOCK_ON_LOST", "ignore"),
        ("FENCELOCK_MIN_HOLD", "1h"),
        ("FENCELOCK_MAX_HOLD", "2h"),
    ];
    let mut command = fixture.command(["elect", "job", "--", "sh", "-c", "echo $FENCELOCK_NAME"]);
    command.envs(others);
    let mut elector = Process::spawn(command);
    wait_for_stderr(&mut elector, "waiting for lock `job`");
    fixture.release_holders();
    assert_eq!(finish(&mut holder).code, 0);
    let ended = finish(&mut elector);
    assert_eq!((ended.code, ended.stdout.as_str()), (0, "job\n"), "{ended:?}");
    assert_free(&fixture);
}

#[test]
fn unfenced_dialect_needs_allow_unfenced() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    let words = ["elect", "job", "--dialect", "plain"];
    let script = ["--", "sh", "-c", "test -z \"$FENCELOCK_FENCING_TOKEN\""];
    let ended = fixture.run([&words[..], &script].concat());
    ended.assert_refused(64, &["plain", "no fencing tokens", "--allow-unfenced"]);
    let ended = fixture.run([&words[..], &["--allow-unfenced"], &script].concat());
    assert_eq!(ended.code, 0, "{ended:?}");
}

#[test]
fn show_reports_leader_metadata() {
    let fixture = Fixture::new();
    let elector = start(&fixture, &["--meta", "info=10.0.0.7:8080"], LEAD);
    await_terms(&fixture, 1);
    let shown = &fixture.run(["show", "job", "--json"]).objects()[0];
    assert_eq!(shown["meta"]["info"], "10.0.0.7:8080");
    assert_eq!(shown["fencing_token"].as_u64().unwrap().to_string(), fixture.read("terms").trim());
    end(elector);
}

/// Returns the pid of the latest leader's command.
fn pid(fixture: &Fixture) -> u32 {
    fixture.read("pid").trim().parse().unwrap()
}

/// Returns whether a process is running. A frozen parent leaves its dead child as a zombie.
fn is_alive(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
    state.is_some_and(|state| state != 'Z')
}
