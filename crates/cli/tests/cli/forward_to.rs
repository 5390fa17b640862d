//! `--forward-to command`: a server that manages its own workers receives the signals alone.

use fencelock_testkit::process::{Signal, send};
use fencelock_testkit::{Process, eventually, process_exists};

use crate::support::{Fixture, LIMIT, finish, wait_for_stderr};

/// Logs its signals, and exits after its worker. The worker dies of any of them.
const SERVER: &str = r#"
    for signal in HUP INT QUIT TERM USR1 USR2; do trap "echo $signal >> signals" $signal; done
    sh -c 'echo $$ > worker; until [ -e go ]; do sleep 0.02; done; echo done > task' &
    while kill -0 $! 2> /dev/null; do wait $!; done; exit 0"#;
const RELOADS: [(Signal, &str); 3] =
    [(Signal::HUP, "HUP"), (Signal::USR1, "USR1"), (Signal::USR2, "USR2")];

fn fixture() -> Fixture {
    Fixture::new().set("FENCELOCK_FORWARD_TO", "command")
}

/// Starts `script`, and returns the wrapper and the worker's pid.
fn start(fixture: &Fixture, words: &[&str], script: &str) -> (Process, u32) {
    let wrapper = fixture.start([words, &["job", "--", "sh", "-c", script]].concat());
    eventually(LIMIT, "the worker starts", || fixture.read("worker").ends_with('\n'));
    (wrapper, fixture.read("worker").trim().parse().unwrap())
}

#[track_caller]
fn forward(fixture: &Fixture, wrapper: &mut Process, (signal, name): (Signal, &str)) {
    let expected = format!("{}{name}\n", fixture.read("signals"));
    wrapper.signal(signal);
    eventually(LIMIT, name, || fixture.read("signals") == expected);
}

#[track_caller]
fn assert_task_finishes(fixture: &Fixture, wrapper: &mut Process) {
    assert_eq!(fixture.run(["run", "job", "-n", "--", "true"]).code, 75);
    fixture.release_holders();
    assert_eq!((finish(wrapper).code, fixture.read("task").as_str()), (0, "done\n"));
    assert_eq!(fixture.run(["run", "job", "-n", "--", "true"]).code, 0);
}

#[test]
fn signals_reach_only_the_command_and_a_second_term_does_not_kill() {
    for command in [&["run"][..], &["elect", "--restart=always"]] {
        let fixture = Fixture::new();
        let words = [command, &["--forward-to=command"]].concat();
        let (mut wrapper, _) = start(&fixture, &words, SERVER);
        let term = (Signal::TERM, "TERM");
        let stops = [term, term, (Signal::INT, "INT"), (Signal::QUIT, "QUIT")];
        for signal in RELOADS.into_iter().chain(stops) {
            forward(&fixture, &mut wrapper, signal);
        }
        assert_task_finishes(&fixture, &mut wrapper);
    }
}

#[test]
fn default_is_the_whole_group() {
    let fixture = Fixture::new();
    let (mut wrapper, _) = start(&fixture, &["run"], SERVER);
    wrapper.signal(Signal::TERM);
    assert_eq!((finish(&mut wrapper).code, fixture.read("task").as_str()), (0, ""));
}

#[test]
fn lock_is_renewed_while_the_command_drains() {
    let fixture = fixture();
    let (mut wrapper, _) = start(&fixture, &["run", "-v", "--ttl=6s", "--grace=10ms"], SERVER);
    forward(&fixture, &mut wrapper, (Signal::TERM, "TERM"));
    let renewals = || wrapper.stderr().matches("renewed").count();
    let before = renewals();
    eventually(LIMIT, "a renewal", || renewals() > before);
    assert_task_finishes(&fixture, &mut wrapper);
}

#[test]
fn revoke_lets_the_worker_finish() {
    let fixture = fixture();
    let (mut wrapper, _) = start(&fixture, &["run"], SERVER);
    assert_eq!(fixture.run(["revoke", "job"]).code, 0);
    eventually(LIMIT, "TERM", || fixture.read("signals") == "TERM\n");
    assert_task_finishes(&fixture, &mut wrapper);
}

#[test]
fn loss_during_the_drain_stops_the_worker() {
    let fixture = fixture();
    let (mut wrapper, worker) = start(&fixture, &["run", "--ttl=6s"], SERVER);
    forward(&fixture, &mut wrapper, (Signal::TERM, "TERM"));
    assert_eq!(fixture.run(["release", "job", "--force", "--yes"]).code, 0);
    assert_eq!(finish(&mut wrapper).code, 79);
    assert!(!process_exists(worker));
}

#[test]
fn workers_that_outlive_the_command_are_stopped_before_the_release() {
    for prefix in ["", "setsid"] {
        for revoke in [false, true] {
            let fixture = fixture();
            let script = format!(
                "trap 'exit 0' TERM; {prefix} sh -c 'echo $$ > worker; exec sleep 60' & wait"
            );
            let (mut wrapper, worker) = start(&fixture, &["run"], &script);
            match revoke {
                true => assert_eq!(fixture.run(["revoke", "job"]).code, 0),
                false => wrapper.signal(Signal::TERM),
            }
            assert_eq!(finish(&mut wrapper).code, 0);
            assert!(!process_exists(worker), "{prefix:?}, revoke: {revoke}");
        }
    }
}

#[test]
fn standby_ignores_reloads_and_exits_on_term() {
    let fixture = fixture();
    let _leader = fixture.hold(&["job"]);
    let [mut elected, mut stopped] = [(); 2].map(|()| {
        let mut standby = fixture.start(["elect", "job", "--", "echo", "elected"]);
        wait_for_stderr(&mut standby, "waiting for");
        RELOADS.iter().for_each(|(signal, _)| standby.signal(*signal));
        standby
    });
    stopped.signal(Signal::TERM);
    assert_eq!(finish(&mut stopped).code, 143);
    fixture.release_holders();
    let ended = finish(&mut elected);
    assert_eq!((ended.code, ended.stdout.as_str()), (0, "elected\n"));
}

#[test]
fn reload_during_start_up_is_ignored() {
    let password = "touch asked; until [ -e go ]; do sleep 0.02; done; exit 1";
    let fixture = fixture().set("FENCELOCK_STORE_PASSWORD_COMMAND", password);
    let mut standby = fixture.start(["elect", "job", "--store=redis+unix:///none", "--", "true"]);
    eventually(LIMIT, "the password command", || fixture.path("asked").exists());
    assert!(RELOADS.iter().all(|(signal, _)| send(standby.pid(), *signal)));
    fixture.release_holders();
    finish(&mut standby).assert_refused(78, &["exited with code 1"]);
}

#[test]
fn unknown_target_is_refused() {
    let ended = Fixture::new().run(["run", "job", "--forward-to=comand", "--", "true"]);
    ended.assert_refused(64, &["--forward-to", "did you mean `command`"]);
}
