//! Tests settings precedence: flags, environment, working directory, then user configuration.
//! Invalid settings exit with 78.

use std::fs;

use crate::support::{Finished, Fixture, finish, wait_for_stderr};

/// Returns the exit code for a busy lock, which shows the conflict code in effect.
#[track_caller]
fn conflict_code(fixture: &Fixture, variables: &[(&str, &str)], flags: &[&str]) -> i32 {
    let words = [&["run", "x", "-n"], flags, &["--", "true"]].concat();
    fixture.run_with(variables, &words).code
}

#[test]
fn comma_separated_stores_are_refused_with_a_hint() {
    let fixture = Fixture::new();
    for urls in ["redis://a,redis://:s3cret@b,redis://c", "redis://a, redis://b"] {
        let ended = fixture.run_with(&[("FENCELOCK_STORE", urls)], &["run", "x", "--", "true"]);
        ended.assert_refused(78, &["FENCELOCK_STORE", "comma", "separated by spaces"]);
        assert!(!ended.stderr.contains("s3cret"), "{ended:?}");
        fixture.run(["ls", "--store", urls]).assert_refused(64, &["--store", "spaces"]);
    }
}

#[test]
fn memory_store_warns() {
    let fixture = Fixture::new();
    let ended = fixture.run(["run", "x", "--store", "memory:", "--", "true"]);
    assert_eq!(ended.code, 0, "{ended:?}");
    ended.assert_one_line(&["memory", "lock `x` does not exclude other processes"]);
    let quiet = fixture.run(["run", "x", "-q", "--store", "memory:", "--", "true"]);
    assert_eq!((quiet.code, quiet.stderr.as_str()), (0, ""));
}

#[test]
fn highest_precedence_source_wins() {
    let fixture = Fixture::new();
    let _token = fixture.acquire(&["x"]);
    assert_eq!(conflict_code(&fixture, &[], &[]), 75);
    fs::create_dir_all(fixture.user_file().parent().unwrap()).unwrap();
    fs::write(fixture.user_file(), "conflict-exit-code = 11\n").unwrap();
    assert_eq!(conflict_code(&fixture, &[], &[]), 11);
    fixture.write("fencelock.toml", "conflict-exit-code = 12\n");
    assert_eq!(conflict_code(&fixture, &[], &[]), 12);
    let variable = [("FENCELOCK_CONFLICT_EXIT_CODE", "13")];
    assert_eq!(conflict_code(&fixture, &variable, &[]), 13);
    assert_eq!(conflict_code(&fixture, &variable, &["-E", "14"]), 14);
}

#[test]
fn wait_and_no_wait_are_one_setting() {
    let fixture = Fixture::new();
    let _token = fixture.acquire(&["x"]);
    let code = |variables: &[(&str, &str)], flags: &[&str]| -> Finished {
        fixture.run_with(variables, &[&["run", "x"], flags, &["--", "true"]].concat())
    };
    assert_eq!(code(&[("FENCELOCK_NO_WAIT", "true")], &[]).code, 75);
    let waited = code(&[("FENCELOCK_NO_WAIT", "1")], &["--wait", "900ms"]);
    assert!(waited.code == 75 && waited.stderr.contains("900ms"), "{waited:?}");
    assert_eq!(code(&[("FENCELOCK_WAIT", "1h")], &["-n"]).code, 75);
    let both = code(&[("FENCELOCK_NO_WAIT", "1"), ("FENCELOCK_WAIT", "1s")], &[]);
    both.assert_refused(78, &["FENCELOCK_NO_WAIT"]);
}

/// Runs `words` with one `KEY = VALUE` line from each of the environment and the two files.
fn run_with_sources(sources: [&str; 3], words: &[&str]) -> Finished {
    let [variable, local, user] = sources;
    let mut fixture = Fixture::new();
    if let Some((key, value)) = variable.split_once(" = ") {
        let name = format!("FENCELOCK_{}", key.to_uppercase().replace('-', "_"));
        fixture = fixture.set(&name, value.trim_matches('\''));
    }

    fixture.write("fencelock.toml", local);
    fs::create_dir_all(fixture.user_file().parent().unwrap()).unwrap();
    fs::write(fixture.user_file(), user).unwrap();
    fixture.run(words)
}

#[test]
fn no_wait_false_overrides_no_wait_but_not_a_wait_limit() {
    for (sources, waits, limit) in [
        (["no-wait = false", "no-wait = true", ""], true, None),
        (["no-wait = false", "", "no-wait = true"], true, None),
        (["", "no-wait = false", "no-wait = true"], true, None),
        (["no-wait = false", "", "wait = '7s'"], true, Some("7s")),
        (["no-wait = false", "no-wait = true", "wait = '7s'"], true, Some("7s")),
        (["wait = '7s'", "no-wait = true", ""], true, Some("7s")),
        (["no-wait = true", "no-wait = false", "wait = '7s'"], false, None),
        (["", "no-wait = true", "no-wait = false"], false, None),
    ] {
        let ended = run_with_sources(sources, &["run", "x", "-v", "--claim=2s", "--", "true"]);
        assert_eq!(ended.code, 0, "{ended:?}");
        assert_eq!(!ended.stderr.contains("does not wait"), waits, "{sources:?}: {ended:?}");

        let rest = ended.stderr.split_once("setting wait = ").map(|(_, rest)| rest);
        assert_eq!(rest.and_then(|rest| rest.split(' ').next()), limit, "{sources:?}: {ended:?}");
    }
}

#[test]
fn no_wait_false_waits_for_a_busy_lock_unless_the_flag_is_given() {
    let fixture = Fixture::new().set("FENCELOCK_NO_WAIT", "false");
    let _holder = fixture.hold(&["x"]);
    fixture.write("fencelock.toml", "no-wait = true");
    assert_eq!(fixture.run(["run", "x", "-n", "--", "true"]).code, 75);

    let mut waiter = fixture.start(["run", "x", "-v", "--", "true"]);
    wait_for_stderr(&mut waiter, "waiting for");
    fixture.release_holders();
    let ended = finish(&mut waiter);
    assert_eq!(ended.code, 0, "{ended:?}");
    assert!(ended.stderr.contains("no-wait = false (from FENCELOCK_NO_WAIT)"), "{ended:?}");
}

#[test]
fn first_source_with_quiet_or_verbose_decides_the_level() {
    for (sources, flags, expected) in [
        (["quiet = false", "", "quiet = true"], &[][..], "normal"),
        (["", "verbose = false", "verbose = true"], &[], "normal"),
        (["quiet = false", "", "verbose = true"], &[], "normal"),
        (["", "verbose = false", "quiet = true"], &[], "normal"),
        (["quiet = true", "verbose = true", ""], &[], "quiet"),
        (["", "verbose = true", "quiet = true"], &[], "verbose"),
        (["quiet = false", "verbose = true", ""], &["-q"], "quiet"),
    ] {
        // This store causes a warning.
        let words = [&["run", "x", "--store=memory:"], flags, &["--", "true"]].concat();
        let ended = run_with_sources(sources, &words);
        let level = match ended.stderr.lines().count() {
            0 => "quiet",
            1 => "normal",
            _ => "verbose",
        };
        assert_eq!((ended.code, level), (0, expected), "{sources:?}: {ended:?}");
    }
}

#[test]
fn invalid_variable_exits_78() {
    for (variable, value) in [
        ("FENCELOCK_TTL", "5"),
        ("FENCELOCK_TTL", "0s"),
        ("FENCELOCK_TTL", "25h"),
        ("FENCELOCK_TTL", " 5s"),
        ("FENCELOCK_WAIT", "5S"),
        ("FENCELOCK_WAIT", "1.5"),
        ("FENCELOCK_GRACE", "1ns"),
        ("FENCELOCK_GRACE", "20s"),
        ("FENCELOCK_STORE", "etcd://h"),
        ("FENCELOCK_STORE", ""),
        ("FENCELOCK_STORE", "redis://h redis://h"),
        ("FENCELOCK_STORE", "redis://h/no-number"),
        ("FENCELOCK_DIALECT", "plane"),
        ("FENCELOCK_DIALECT", "plain"),
        ("FENCELOCK_DISTRIBUTED", "maybe"),
        ("FENCELOCK_ON_LOST", "kill"),
        ("FENCELOCK_CONFLICT_EXIT_CODE", "256"),
        ("FENCELOCK_META", "novalue"),
        ("FENCELOCK_JSON", "yep"),
    ] {
        let ended = Fixture::new().run_with(&[(variable, value)], &["run", "x", "--", "true"]);
        ended.assert_refused(78, &[variable]);
    }
}

#[test]
fn ttl_variable_too_short_for_run_exits_78() {
    let fixture = Fixture::new();
    let variables = [("FENCELOCK_TTL", "50ms")];
    fixture
        .run_with(&variables, &["run", "x", "--", "true"])
        .assert_refused(78, &["FENCELOCK_TTL"]);
    assert_eq!(fixture.run_with(&variables, &["acquire", "x"]).code, 0);
}

#[test]
fn unknown_variable_warns_unless_quiet() {
    let fixture = Fixture::new();
    let variables = [("FENCELOCK_HOME", "/opt"), ("FENCELOCK_VERSION", "1")];
    let ended = fixture.run_with(&variables, &["run", "x", "--", "true"]);
    assert_eq!(ended.code, 0, "{ended:?}");
    ended.assert_one_line(&["FENCELOCK_HOME, FENCELOCK_VERSION"]);
    let quiet = fixture.run_with(&variables, &["run", "x", "-q", "--", "true"]);
    assert_eq!((quiet.code, quiet.stderr.as_str()), (0, ""));
}

#[test]
fn variables_that_run_sets_are_not_options() {
    let fixture = Fixture::new();
    let variables = [
        ("FENCELOCK_NAME", "y"),
        ("FENCELOCK_FENCING_TOKEN", "none"),
        ("FENCELOCK_DEADLINE_MS", "never"),
        ("FENCELOCK_TOKEN", "none"),
    ];
    let ended = fixture.run_with(&variables, &["run", "x", "--", "true"]);
    assert_eq!((ended.code, ended.stderr.as_str()), (0, ""));
}

#[test]
fn invalid_file_exits_78_and_names_the_line() {
    for (text, parts) in [
        ("\nstroe = \"redis://h\"\n", &["fencelock.toml:2", "`stroe`", "`store`"][..]),
        ("no_wait = true\n", &["fencelock.toml:1", "`no_wait`", "`no-wait`"]),
        ("permits = \"2\"\n", &["fencelock.toml:1", "`permits`"]),
        ("max-hold = \"1\"\n", &["fencelock.toml:1", "max-hold", "unit"]),
        ("kill = \"maybe\"\n", &["fencelock.toml:1", "kill"]),
        ("ttl =\u{a0}'1s'\n", &["fencelock.toml:1", "no-break space"]),
        ("ttl = 30\n", &["fencelock.toml:1", "ttl", "unit"]),
        ("ttl = \"1.5\"\n", &["fencelock.toml:1", "ttl"]),
        ("ttl = 1.5\n", &["fencelock.toml:1", "ttl"]),
        ("store = [\"redis://a\", \"redis://a\"]\n", &["fencelock.toml:1", "store", "twice"]),
        ("ttl = \"1s\"\nttl = \"2s\"\n", &["fencelock.toml:2"]),
        ("ttl = \n", &["fencelock.toml:1"]),
        ("meta = \"a=1\"\n", &["fencelock.toml:1", "[meta]"]),
        ("[meta]\na = 1\n\"!b\" = \"2\"\n", &["fencelock.toml:3", "!"]),
        ("\n\nwait = \"5S\"\n", &["fencelock.toml:3", "wait"]),
    ] {
        let fixture = Fixture::new();
        fixture.write("fencelock.toml", text);
        fixture.run(["run", "x", "--", "true"]).assert_refused(78, parts);
        fixture.run(["ls"]).assert_refused(78, parts);
    }
}

/// Reading would block on the pipe, and exhaust memory on the device.
#[test]
fn device_or_pipe_as_file_exits_78() {
    let fixture = Fixture::new();
    let file = fixture.write("fencelock.toml", "");
    fs::remove_file(&file).unwrap();
    std::os::unix::fs::symlink("/dev/zero", &file).unwrap();
    fixture.run(["ls"]).assert_refused(78, &["fencelock.toml", "larger than"]);
    fs::remove_file(&file).unwrap();
    let made = std::process::Command::new("mkfifo").arg(&file).status().unwrap();
    assert!(made.success());
    fixture.run(["ls"]).assert_refused(78, &["fencelock.toml", "pipe"]);
}

/// In a world-writable directory, another user's file could select the store.
#[test]
#[ignore = "needs root"]
fn a_file_of_another_user_exits_78_needs_root() {
    assert!(rustix::process::geteuid().is_root(), "only root can change the owner of a file");
    let fixture = Fixture::new();
    let file = fixture.write("fencelock.toml", "store = \"memory:\"\n");
    assert_eq!(fixture.run(["ls"]).code, 0);
    std::os::unix::fs::chown(&file, Some(65_534), None).unwrap();
    fixture.run(["ls"]).assert_refused(78, &["fencelock.toml", "65534"]);
}

#[test]
fn invalid_user_file_is_named_by_path() {
    let fixture = Fixture::new();
    fs::create_dir_all(fixture.user_file().parent().unwrap()).unwrap();
    fs::write(fixture.user_file(), "tll = \"1s\"\n").unwrap();
    let path = format!("{}:1", fixture.user_file().display());
    fixture.run(["ls"]).assert_refused(78, &[&path, "`ttl`"]);
}

#[test]
fn overridden_value_is_still_validated() {
    let fixture = Fixture::new();
    let ended = fixture.run_with(&[("FENCELOCK_TTL", "5")], &["acquire", "x", "--ttl", "5s"]);
    ended.assert_refused(78, &["FENCELOCK_TTL"]);
}

#[test]
fn file_settings_are_applied() {
    let fixture = Fixture::bare();
    fixture.write(
        "fencelock.toml",
        "ttl = \"20s\"\nwait = \"1s\"\ngrace = \"100ms\"\non-lost = \"term\"\njson = true\n\
         export-token = true\n[meta]\nteam = \"ops\"\n",
    );
    let ended = fixture.run(["acquire", "x", "--meta", "rack=7"]);
    assert_eq!(ended.code, 0, "{ended:?}");
    let object = &ended.objects()[0];
    assert_eq!(object["ttl_ms"], 20_000);
    assert_eq!(object["meta"], serde_json::json!({"team": "ops", "rack": "7"}));
}

#[test]
fn without_a_home_there_is_no_default_store() {
    let fixture = Fixture::new();
    let mut command = fixture.command(["run", "x", "--", "true"]);
    command.env_remove("HOME").env_remove("XDG_STATE_HOME");
    let ended = finish(&mut fencelock_testkit::Process::spawn(command));
    ended.assert_refused(78, &["HOME", "--store", "every client needs the same store"]);
}

#[test]
fn default_store_is_private_and_under_home() {
    use std::os::unix::fs::PermissionsExt;

    let fixture = Fixture::new();
    let mut command = fixture.command(["run", "x", "--", "true"]);
    command.env_remove("XDG_STATE_HOME");
    let ended = finish(&mut fencelock_testkit::Process::spawn(command));
    assert_eq!(ended.code, 0, "{ended:?}");
    let folder = fixture.state().parent().unwrap().join(".local/state/fencelock");
    assert!(folder.join("locks.db").exists());
    assert_eq!(fs::metadata(folder).unwrap().permissions().mode() & 0o777, 0o700);
}

#[test]
fn store_error_exit_code_depends_on_the_source() {
    let fixture = Fixture::new();
    let path = "sqlite:/proc/locks.db";
    let ended = fixture.run(["run", "x", "--store", path, "--", "true"]);
    ended.assert_refused(64, &["/proc/locks.db"]);
    let ended = fixture.run_with(&[("FENCELOCK_STORE", path)], &["run", "x", "--", "true"]);
    ended.assert_refused(78, &["/proc/locks.db"]);
    let large = format!("k={}", "v".repeat(1024));
    let ended = fixture.run_with(&[("FENCELOCK_META", &large)], &["acquire", "x"]);
    ended.assert_refused(78, &["metadata"]);
}

#[test]
fn distributed_refuses_a_local_store() {
    let fixture = Fixture::new();
    let ended = fixture.run(["run", "x", "--distributed", "--", "true"]);
    ended.assert_refused(64, &["--distributed", "FENCELOCK_STORE"]);
    let variables = [("FENCELOCK_DISTRIBUTED", "1")];
    let ended = fixture.run_with(&variables, &["run", "x", "--", "true"]);
    ended.assert_refused(78, &["FENCELOCK_DISTRIBUTED", "FENCELOCK_STORE"]);
    fixture.write("fencelock.toml", "distributed = true\n");
    let ended = fixture.run(["run", "x", "--", "true"]);
    ended.assert_refused(78, &["fencelock.toml:1", "FENCELOCK_STORE"]);
    let ended = fixture.run(["run", "x", "--store", "sqlite:x.db", "--", "true"]);
    ended.assert_refused(64, &["--store", "fencelock.toml:1"]);
    let off = fixture.run_with(&[("FENCELOCK_DISTRIBUTED", "0")], &["run", "x", "--", "true"]);
    assert_eq!(off.code, 0, "{off:?}");
}

#[test]
fn verbose_names_the_exclusive_flag_and_an_unused_claim() {
    let fixture = Fixture::new();
    for (flag, line) in [
        ("-x", "setting shared = false (from --exclusive)"),
        ("-n", "ignoring claim = 2s (from --claim): this call does not wait"),
        ("-w1", "setting claim = 2s (from --claim)"),
    ] {
        let ended = fixture.run(["run", "job", "-v", "--claim=2s", flag, "--", "true"]);
        assert!(ended.stderr.contains(line), "{ended:?}");
    }
}

#[test]
fn verbose_lists_connect_timeout_only_where_it_applies() {
    let server = fencelock_testkit::RedisServer::start();
    let fixture = Fixture::new().set("FENCELOCK_CONNECT_TIMEOUT", "5s");
    for (url, verb) in [("sqlite:locks.db", "ignoring"), (&server.url(), "setting")] {
        let store = format!("--store={url}");
        for (command, verb) in
            [("show", verb), ("ls", verb), ("revoke", verb), ("acquire", "setting")]
        {
            let ended = fixture.run([command, "job", "-v", &store]);
            assert!(ended.stderr.contains(&format!("{verb} connect-timeout")), "{ended:?}");
        }
    }
}
