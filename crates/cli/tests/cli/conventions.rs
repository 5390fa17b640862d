//! Command-line conventions: flock's options, terminal output and accurate limits.

use std::process::Command;

use fencelock_testkit::{Process, RedisServer};

use crate::support::{Fixture, LIMIT, finish};

/// Starts the program on a pseudo-terminal with 80 columns.
fn on_terminal(fixture: &Fixture, arguments: &str) -> Process {
    let mut command = Command::new("script");
    fixture.prepare(&mut command);
    command.env("SHELL", "/bin/sh");
    command.args(["-qefc", &format!("stty cols 80; exec fencelock {arguments}"), "/dev/null"]);
    Process::spawn(command)
}

#[test]
fn flock_options_select_the_wait_and_the_mode() {
    let fixture = Fixture::new();
    fixture.acquire(&["job", "-s", "--ttl", "1h"]);
    let run = |flags: &str| fixture.run(format!("run {flags} job -- true").split(' '));
    for flags in ["--nonblock", "--nb", "-xn", "-w 0", "--wait 0"] {
        run(flags).assert_refused(75, &["is busy:"]);
    }
    for flags in ["-w .25", "--timeout 0.25", "--wait 0.25s"] {
        let ended = run(flags);
        assert!(ended.code == 75 && ended.stderr.contains("250ms"), "{ended:?}");
    }
    for flags in ["-s", "-sn", "-s -w10"] {
        assert_eq!(run(flags).code, 0, "{flags}");
    }
    run("-s -x").assert_refused(64, &["--exclusive"]);
    fixture.write("fencelock.toml", "shared = true");
    assert_eq!((run("-n").code, run("-xn").code), (0, 75));
}

#[test]
fn a_script_runs_in_the_shell() {
    let fixture = Fixture::new();
    for (shell, expected) in [("", "/bin/sh job\n"), ("bash", "bash job\n")] {
        let words = ["run", "job", "-c", "echo $0 $FENCELOCK_NAME; exit 3"];
        let ended = fixture.run_with(&[("SHELL", shell)], &words);
        assert_eq!((ended.code, ended.stdout.as_str()), (3, expected));
    }
    fixture.run(["run", "job", "python", "-c", "1"]).assert_refused(64, &["after `--`"]);
    fixture.run(["run", "job", "-c", "true", "--", "true"]).assert_refused(64, &["--command"]);
}

#[test]
fn the_bare_program_lists_its_commands() {
    let ended = Fixture::new().run([""; 0]);
    assert_eq!(ended.code, 64);
    for command in ["run", "elect", "acquire", "show", "init"] {
        assert!(ended.stderr.contains(&format!("\n  {command} ")), "{ended:?}");
    }
}

#[test]
fn short_help_fits_50_lines_of_80_columns() {
    let help = Fixture::new().run_with(&[("COLUMNS", "80")], &["run", "-h"]).stdout;
    assert!(help.lines().count() <= 50 && help.lines().all(|line| line.len() <= 80), "{help}");
}

#[test]
fn ls_has_a_header_only_on_a_terminal() {
    let fixture = Fixture::new();
    fixture.acquire(&["job", "--ttl", "1h"]);
    assert!(fixture.run(["ls"]).stdout.starts_with("job "));
    let ended = finish(&mut on_terminal(&fixture, "ls"));
    assert!(ended.stdout.contains("NAME  TTL"), "{ended:?}");
}

#[test]
fn the_waiting_line_shows_the_holder_even_for_a_long_name() {
    let (fixture, name) = (Fixture::new(), "n".repeat(100));
    let token = fixture.acquire(&[&name, "--ttl", "1h"]);
    let shown = fixture.run(["show", &name, "--json"]).objects();
    let mut waiter = on_terminal(&fixture, &format!("run {name} -- true"));
    waiter.wait_for_stdout(LIMIT, &format!("process {} on", shown[0]["holder"]["pid"]));
    assert_eq!(fixture.run(["release", &name, "--token", &token]).code, 0);
    assert_eq!(finish(&mut waiter).code, 0);
}

#[test]
fn other_dialects_do_not_list_native_records() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    assert_eq!(fixture.run(["run", "job", "--", "true"]).code, 0);
    for dialect in ["plain", "redis-py", "redsync", "redislock"] {
        let ended = fixture.run(["ls", "--dialect", dialect]);
        assert_eq!((ended.code, ended.stdout.as_str()), (0, ""), "{dialect}");
    }
}

#[test]
fn oversized_input_is_reported_accurately() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    let names = (0..10_000).map(|number| number.to_string());
    fixture.run(["acquire".to_owned()].into_iter().chain(names)).assert_refused(64, &["got 10000"]);
    fixture.write("big", &"x".repeat(65_537));
    fixture.run(["ls", "--store-password-file", "big"]).assert_refused(78, &["larger than"]);
}
