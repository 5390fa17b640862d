//! Checks each documented exit code against the program's behaviour.

use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::process::Command;

use fencelock_testkit::process::Signal;
use fencelock_testkit::{Process, RedisServer, eventually};

use crate::support::{Fixture, LIMIT, finish, wait_for_stderr};

#[test]
fn command_exit_code_is_propagated() {
    let fixture = Fixture::new();
    for code in [0, 1, 2, 7, 42, 64, 75, 79, 125, 126, 127, 255] {
        let ended = fixture.run(["run", "x", "--", "sh", "-c", &format!("exit {code}")]);
        assert_eq!((ended.code, ended.stderr.as_str()), (code, ""));
    }
}

#[test]
fn killed_command_exits_128_plus_n() {
    let fixture = Fixture::new();
    for (signal, code) in [("TERM", 143), ("KILL", 137), ("SEGV", 139), ("HUP", 129)] {
        let ended = fixture.run(["run", "x", "--", "sh", "-c", &format!("kill -{signal} $$")]);
        assert_eq!(ended.code, code, "{ended:?}");
    }
}

#[test]
fn interrupted_waiter_exits_128_plus_n() {
    let fixture = Fixture::new();
    let holder = fixture.hold(&["job"]);
    let signals = [
        (Signal::HUP, 129),
        (Signal::INT, 130),
        (Signal::QUIT, 131),
        (Signal::USR1, 138),
        (Signal::USR2, 140),
        (Signal::ALARM, 142),
        (Signal::TERM, 143),
    ];
    for (signal, code) in signals {
        for words in [&["run", "job", "--", "touch", "ran"][..], &["acquire", "job"]] {
            let mut waiter = fixture.start(words);
            wait_for_stderr(&mut waiter, "waiting for lock");
            waiter.signal(signal);
            let ended = finish(&mut waiter);
            assert_eq!(ended.code, code, "{words:?} {ended:?}");
            assert_eq!(ended.stdout, "");
        }
    }
    fixture.release_holders();
    drop(holder);
    assert!(!fixture.path("ran").exists());
    assert_eq!(fixture.run(["run", "job", "--wait", "5s", "--", "true"]).code, 0);
}

#[test]
fn signals_reach_the_command() {
    let fixture = Fixture::new();
    for signal in ["HUP", "INT", "QUIT", "TERM", "USR1", "USR2", "ALRM"] {
        let script = format!(
            "trap 'echo got > {signal}; exit 5' {signal}; echo inside; while :; do sleep 0.01; done"
        );
        let mut run = fixture.start(["run", "x", "--", "sh", "-c", &script]);
        run.wait_for_stdout(LIMIT, "inside");
        let number = match signal {
            "HUP" => Signal::HUP,
            "INT" => Signal::INT,
            "QUIT" => Signal::QUIT,
            "TERM" => Signal::TERM,
            "USR1" => Signal::USR1,
            "USR2" => Signal::USR2,
            _ => Signal::ALARM,
        };
        run.signal(number);
        let ended = finish(&mut run);
        assert_eq!(ended.code, 5, "{signal}: {ended:?}");
        assert_eq!(fixture.read(signal), "got\n");
    }
    assert_eq!(fixture.run(["show", "x"]).code, 1);
}

#[test]
fn folder_that_cannot_be_entered_is_named() {
    let fixture = Fixture::new();
    let closed = fixture.path("closed");
    std::fs::DirBuilder::new().mode(0o600).create(&closed).unwrap();
    fixture.write("plain-file", "#!/bin/sh\n");
    let run = |program: &str| {
        let mut command = Command::new("setpriv");
        fixture.prepare(&mut command);
        if rustix::process::geteuid().is_root() {
            // With its capabilities, root could enter the folder.
            command.args(["--inh-caps=-all", "--bounding-set=-all"]);
        }
        let script = "PATH=closed:.:$PATH exec fencelock run job -- \"$0\"";
        command.args(["sh", "-c", script, program]);
        finish(&mut Process::spawn(command))
    };

    run("no-such-command-here").assert_refused(126, &["not found", "`closed` in PATH"]);
    run("closed/tool").assert_refused(126, &["no permission to enter `closed`"]);
    run("plain-file").assert_refused(126, &["not executable"]);
    assert_eq!(run("true").code, 0);
}

#[test]
fn missing_command_fails_before_waiting() {
    let fixture = Fixture::new();
    let _token = fixture.acquire(&["job"]);
    fixture.run(["run", "job", "--", "no-such-command-here"]).assert_refused(127, &["not found"]);
    fixture.run(["run", "job", "--", "./nothing"]).assert_refused(127, &["not found"]);
    let script = fixture.write("script", "#!/bin/sh\n");
    fixture.run(["run", "job", "--", "./script"]).assert_refused(126, &["not executable"]);
    fixture.run(["run", "job", "--", "/"]).assert_refused(126, &["not executable"]);
    let mut mode = std::fs::metadata(&script).unwrap().permissions();
    mode.set_mode(0o755);
    std::fs::set_permissions(&script, mode).unwrap();
    assert_eq!(fixture.run(["run", "free", "--", "./script"]).code, 0);
}

#[test]
fn missing_interpreter_exits_127_and_releases() {
    let fixture = Fixture::new();
    let script = fixture.write("script", "#!/no/such/interpreter\n");
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    fixture.run(["run", "job", "--", "./script"]).assert_refused(127, &["interpreter"]);
    assert_eq!(fixture.run(["show", "job"]).code, 1);
}

#[test]
fn show_exits_1_if_free_and_0_if_held() {
    let fixture = Fixture::new();
    let free = fixture.run(["show", "job"]);
    let says =
        format!("lock `job` is free [sqlite:{}/fencelock/locks.db]\n", fixture.state().display());
    assert_eq!((free.code, free.stdout, free.stderr.as_str()), (1, says, ""));
    let _token = fixture.acquire(&["job"]);
    assert_eq!(fixture.run(["show", "job"]).code, 0);
    assert_eq!(fixture.run(["show", "job", "other"]).code, 1);
}

#[test]
fn unwritable_output_exits_70() {
    let fixture = Fixture::new();
    for command in ["acquire job --ttl=1m", "show job", "ls", "--help", "completions bash", "man"] {
        let mut shell = Command::new("sh");
        fixture.prepare(&mut shell);
        shell.args(["-c", &format!("fencelock {command} > /dev/full")]);
        let ended = finish(&mut Process::spawn(shell));
        if command == "ls" {
            assert_eq!(ended.code, 0, "nothing to print: {ended:?}");
        } else {
            assert_eq!(ended.code, 70, "{command}: {ended:?}");
            ended.assert_one_line(&["can't write"]);
        }
    }
}

#[test]
#[ignore = "slow"]
fn unreachable_store_exits_69_within_3_seconds_needs_extended() {
    let port = fencelock_testkit::port::ReservedPort::random();
    let url = format!("redis://:s3cret@127.0.0.1:{}/0", port.port());
    let fixture = Fixture::new().set("FENCELOCK_STORE", &url);
    let mut late = 0;
    for words in [
        &["run", "job", "--", "touch", "ran"][..],
        &["run", "job", "-n", "--", "touch", "ran"],
        &["acquire", "job"],
        &["show", "job"],
        &["ls"],
        &["renew", "job", "--token", "00000000000000000000000000000000"],
        &["release", "job", "--force", "--yes"],
    ] {
        let start = std::time::Instant::now();
        let ended = fixture.run(words);
        late += usize::from(start.elapsed() > std::time::Duration::from_secs(3));
        ended.assert_refused(69, &[&format!("127.0.0.1:{}", port.port())]);
        assert!(!ended.stderr.contains("s3cret"), "{ended:?}");
    }
    assert!(!fixture.path("ran").exists());
    // A busy machine may delay one call.
    assert!(late <= 1, "{late} calls took more than 3 seconds");
}

/// The stand-in replies like a web server, which Redis cannot be made to do.
#[test]
fn non_redis_server_exits_69() {
    let other = fencelock_testkit::FakeServer::start_with_scripted_handshake(|_| {
        fencelock_testkit::Reply::Raw(b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec())
    });
    let fixture = Fixture::new().set("FENCELOCK_STORE", &other.url());
    fixture.run(["run", "job", "-n", "--", "true"]).assert_refused(69, &[&other.addr()]);
}

#[test]
fn wrong_password_exits_77() {
    let server = RedisServer::builder().password("right").start();
    let fixture = Fixture::new().set("FENCELOCK_STORE", &server.url_as("default", "wr0ng"));
    for words in [&["run", "job", "--", "touch", "ran"][..], &["acquire", "job"], &["show", "job"]]
    {
        let ended = fixture.run(words);
        assert_eq!(ended.code, 77, "{ended:?}");
        ended.assert_one_line(&[&server.addr()]);
        assert!(!ended.stderr.contains("wr0ng"), "{ended:?}");
    }
    assert!(!fixture.path("ran").exists());
}

#[test]
fn uncreatable_directory_exits_69() {
    let fixture = Fixture::new();
    std::fs::write(fixture.state().join("fencelock"), "a file").unwrap();
    let ended = fixture.run(["run", "job", "--", "true"]);
    assert_eq!(ended.code, 69, "{ended:?}");
    ended.assert_one_line(&["fencelock"]);
}

#[test]
fn background_work_ends_with_its_command() {
    let fixture = Fixture::new();
    let script = "sleep 1000 & echo $! > pid; exit 0";
    let ended = fixture.run(["run", "job", "--grace", "50ms", "--", "sh", "-c", script]);
    assert_eq!(ended.code, 0, "{ended:?}");
    let pid: u32 = fixture.read("pid").trim().parse().unwrap();
    eventually(LIMIT, "the background work is gone", || !fencelock_testkit::process_exists(pid));
}

/// Returns the first column of the help's exit code table.
fn table(fixture: &Fixture) -> Vec<String> {
    let help = fixture.run(["--help"]).stdout;
    let lines = help.lines().skip_while(|line| *line != "Exit codes:").skip(1);
    // Continuation lines are indented further.
    let codes = lines.filter(|line| !line.starts_with("   "));
    codes.filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect()
}

#[test]
fn help_table_matches_observed_codes() {
    let server = RedisServer::builder().password("right").start();
    let fixture = Fixture::new();
    fixture.write("script", "#!/bin/sh\n");
    let _token = fixture.acquire(&["busy"]);
    let denied = format!("redis://{}", server.addr());
    let port = fencelock_testkit::port::ReservedPort::random();
    let absent = format!("redis://127.0.0.1:{}", port.port());
    let wrong = "00000000000000000000000000000000";

    let open_server = RedisServer::start();
    open_server.cli(&["RPUSH", "fencelock:list", "data"]);
    let with_list = open_server.url();

    let calls: &[(&str, i32, &[&str])] = &[
        ("0..255", 33, &["run", "x", "--", "sh", "-c", "exit 33"]),
        ("128+n", 137, &["run", "x", "--", "sh", "-c", "kill -KILL $$"]),
        ("1", 1, &["show", "free"]),
        ("64", 64, &["run", "x", "--ttl", "0s", "--", "true"]),
        ("65", 65, &["run", "list", "--cron", "--store", &with_list, "--", "true"]),
        ("69", 69, &["run", "x", "--store", &absent, "--", "true"]),
        ("70", 70, &["man", "--dir", "/dev/null/x"]),
        ("75", 75, &["run", "busy", "-n", "--", "true"]),
        ("77", 77, &["run", "x", "--store", &denied, "--", "true"]),
        (
            "78",
            78,
            &["run", "x", "--store-password-file", "none", "--store", &denied, "--", "true"],
        ),
        ("79", 79, &["release", "busy", "--token", wrong]),
        ("126", 126, &["run", "x", "--", "./script"]),
        ("127", 127, &["run", "x", "--", "./nothing"]),
    ];
    let listed: Vec<&str> = calls.iter().map(|(line, ..)| *line).collect();
    assert_eq!(table(&fixture), listed);
    for (_, code, words) in calls {
        let ended = fixture.run(*words);
        assert_eq!(ended.code, *code, "{words:?} {ended:?}");
    }
}

#[test]
fn invalid_database_is_reported_once() {
    let fixture = Fixture::new();
    fixture.write("junk.db", "unrelated content that is longer than the header of a database");
    let ended = fixture.run(["run", "x", "--store", "sqlite:junk.db", "--", "true"]);
    ended.assert_refused(64, &["not a lock file"]);
    assert_eq!(ended.stderr.matches("file is not a database").count(), 1, "{ended:?}");
}

/// A stand-in for musl's `execvp`, which does not pass a file of unknown format to a shell.
const PLAIN_EXECVP: &str = "#include <unistd.h>
    int execvp(const char *path, char *const words[]) { return execv(path, words); }";

#[test]
fn missing_shebang_is_named_where_the_system_needs_one() {
    let fixture = Fixture::new();
    fixture.write("execvp.c", PLAIN_EXECVP);
    let mut build = Command::new("sh");
    fixture.prepare(&mut build);
    build.arg("-ec").arg(
        "cc -shared -fPIC -o execvp.so execvp.c
         echo 'echo secret; touch ran' >script; chmod +x script",
    );
    assert!(build.status().unwrap().success());

    let server = RedisServer::builder().password("secret").start();
    let library = fixture.path("execvp.so");
    let fixture = fixture
        .set("LD_PRELOAD", library.to_str().unwrap())
        .set("FENCELOCK_STORE", &format!("redis://{}", server.addr()))
        .set("FENCELOCK_STORE_PASSWORD_COMMAND", "./script");
    for command in ["run", "elect"] {
        let ended = fixture.run([command, "job", "-q", "--", "./script"]);
        ended.assert_refused(126, &["./script", "`#!/bin/sh`"]);
    }

    // Like the password command, these start the script through a shell.
    assert_eq!(fixture.run(["run", "job", "-c", "./script"]).code, 0);
    let elect = ["elect", "job", "--health-cmd=./script", "--health-interval=100ms", "--"];
    let until_checked = ["/bin/sh", "-c", "rm ran; until [ -e ran ]; do sleep 0.01; done"];
    let ended = fixture.run(elect.into_iter().chain(until_checked));
    assert_eq!(ended.code, 0, "{ended:?}");
}
