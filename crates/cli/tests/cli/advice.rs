//! Tests that commands suggested in messages address the same lock when pasted verbatim.

use std::process::Command;

use fencelock_testkit::{Process, RedisServer};

use crate::support::{Finished, Fixture, finish};

/// Returns the first suggested command that starts with `beginning`.
#[track_caller]
fn advice(ended: &Finished, beginning: &str) -> String {
    let quotes = ended.stderr.split('`').skip(1).step_by(2);
    let mut advised = quotes.filter(|quoted| quoted.starts_with(beginning));
    advised.next().unwrap_or_else(|| panic!("no {beginning:?} in {ended:?}")).to_owned()
}

/// Runs a command in a new shell and a different directory.
fn paste(fixture: &Fixture, command: &str) -> Finished {
    assert!(command.starts_with("fencelock "), "{command}");
    let mut shell = Command::new("sh");
    fixture.prepare(&mut shell);
    shell.current_dir("/").args(["-c", command]);
    finish(&mut Process::spawn(shell))
}

#[test]
fn arguments_are_shell_quoted() {
    let fixture = Fixture::new();
    for (name, words) in [("my job", "'my job'"), ("it's", "\"it's\""), ("日本", "'日本'")] {
        fixture.acquire(&[name, "--ttl", "1h"]);
        let ended = fixture.run(["run", name, "-n", "--", "true"]);
        ended.assert_refused(75, &[&format!("`fencelock show {words}`")]);
    }
    fixture.acquire(&["00ff", "--name-hex", "--ttl", "1h"]);
    let ended = fixture.run(["run", "00ff", "--name-hex", "-n", "--", "true"]);
    ended.assert_refused(75, &["`fencelock show --name-hex 00ff`"]);
    fixture.acquire(&["job", "--ttl", "1h", "--store", "sqlite:its own.db"]);
    let ended = fixture.run(["run", "job", "-n", "--store", "sqlite:its own.db", "--", "true"]);
    let path = fixture.path("its own.db");
    let there = format!("`fencelock show --store 'sqlite:{}' job`", path.display());
    ended.assert_refused(75, &[&there]);
    let asked = fixture.run(["revoke", "my job"]);
    asked.assert_refused(64, &["expires in", "`fencelock release 'my job'`"]);
}

/// Without the dialect, key prefix or store, the suggested command would report a free lock.
#[test]
fn settings_from_every_source_are_included() {
    let server = RedisServer::builder().password("s3cret").start();
    server.cli(&["HSET", "app:orders", "8743c9c0-0795-4907-87fd-6c719a6b4586:1", "1"]);
    let fixture = Fixture::new();
    let file = fixture.write("password", "s3cret\n");
    let settings = [
        ("store", format!("redis://{}/0", server.addr())),
        ("store-password-file", "password".to_owned()),
        ("dialect", "redisson".to_owned()),
        ("key-prefix", "app:".to_owned()),
    ];
    let call = ["run", "orders", "-n", "--", "true"];

    let mut flags: Vec<String> = vec!["run".into(), "orders".into(), "-n".into()];
    flags.extend(settings.iter().map(|(name, value)| format!("--{name}={value}")));
    flags.extend(["--".into(), "true".into()]);
    let by_flags = fixture.run(&flags);

    let variable = |name: &str| format!("FENCELOCK_{}", name.to_uppercase().replace('-', "_"));
    let variables = settings.clone().map(|(name, value)| (variable(name), value));
    let variables = variables.each_ref().map(|(name, value)| (name.as_str(), value.as_str()));
    let by_variables = fixture.run_with(&variables, &call);

    let lines = settings.map(|(name, value)| format!("{name} = \"{value}\"\n"));
    fixture.write("fencelock.toml", &lines.concat());
    let by_file = fixture.run(call);

    for ended in [by_flags, by_variables, by_file] {
        ended.assert_refused(75, &["`orders` is busy", file.to_str().unwrap()]);
        let shown = paste(&fixture, &advice(&ended, "fencelock show"));
        assert_eq!(shown.code, 0, "{ended:?} {shown:?}");
        assert!(shown.stdout.contains("dialect        redisson\n"), "{shown:?}");
    }
}

/// Every command reads the user's configuration file.
#[test]
fn user_file_settings_are_omitted() {
    let server = RedisServer::start();
    let fixture = Fixture::new();
    std::fs::create_dir(fixture.user_file().parent().unwrap()).unwrap();
    std::fs::write(fixture.user_file(), format!("store = \"{}\"\n", server.url())).unwrap();
    fixture.acquire(&["job"]);
    let busy = fixture.run(["run", "job", "-n", "--", "true"]);
    assert_eq!(advice(&busy, "fencelock show"), "fencelock show job");
    assert_eq!(paste(&fixture, "fencelock show job").code, 0);
}

/// The URL contains a password and must be omitted, but the default store must not replace it.
#[test]
fn password_is_omitted_without_changing_the_store() {
    let server = RedisServer::builder().password("s3cret").start();
    let url = format!("redis://:s3cret@{}/0", server.addr());
    let fixture = Fixture::new();
    let variables = [("FENCELOCK_STORE", url.as_str())];
    assert_eq!(fixture.run_with(&variables, &["acquire", "job"]).code, 0);
    let busy = fixture.run_with(&variables, &["run", "job", "-n", "--", "true"]);
    let command = advice(&busy, "fencelock show");
    assert!(!busy.stderr.contains("s3cret"), "{busy:?}");
    paste(&fixture, &command).assert_refused(64, &["--distributed", "no store is set"]);
    assert_eq!(paste(&fixture.set("FENCELOCK_STORE", &url), &command).code, 0);
}

/// A key prefix belongs to one dialect, and would select a different lock in another.
#[test]
fn other_dialect_omits_the_key_prefix() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server).set("FENCELOCK_KEY_PREFIX", "app:");
    server.cli(&["SET", "job", "theirs", "PX", "600000"]);
    let refused = fixture.run(["release", "job", "--force", "--yes"]);
    refused.assert_refused(64, &["held in the plain dialect"]);
    let freed = paste(&fixture, &format!("{} --yes", advice(&refused, "fencelock release")));
    assert!(freed.code == 0 && freed.stdout.contains("force-released lock `job`"), "{freed:?}");
}

/// The first name may be free.
#[test]
fn busy_set_suggests_showing_every_name() {
    let fixture = Fixture::new();
    fixture.acquire(&["b"]);
    let ended = fixture.run(["run", "a", "b", "-n", "--", "true"]);
    ended.assert_refused(
        75,
        &["one of locks `a`, `b` is busy: `b` is held", "`fencelock show a b`"],
    );
}
