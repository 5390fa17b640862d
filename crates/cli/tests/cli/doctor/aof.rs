//! The fix that turns the AOF on must fail if it is interrupted, and must never lose the data.

use std::{fs, thread};

use fencelock_testkit::{RedisServer, eventually};

use super::{assert_finds, at, paste};
use crate::support::faults::redis;
use crate::support::{Finished, LIMIT};

fn fix_for(server: &RedisServer) -> String {
    assert_finds(&at(&server.url()), "warn", "persistence", "AOF is off")
}

/// Starts a server with one saved key, whose first AOF is not written during a test.
fn slow_server() -> RedisServer {
    let server = RedisServer::start();
    redis(&server, "SET order:1 paid");
    redis(&server, "SAVE");
    redis(&server, "CONFIG SET rdb-key-save-delay 20000000");
    server
}

/// Runs a fix, and applies `fault` while the fix is paused before the command `step`.
fn interrupt(fix: &str, step: &str, fault: impl FnOnce()) -> Finished {
    assert!(fix.contains(step), "{fix}");
    let folder = tempfile::tempdir().unwrap();
    let paused = folder.path().join("paused");
    let pause = format!(
        "pause() {{ touch '{0}'; while [ -e '{0}' ]; do sleep 0.05; done; }}",
        paused.display()
    );
    let script = format!("{pause}\n{}", fix.replace(step, &format!("pause && {step}")));

    thread::scope(|scope| {
        let shell = scope.spawn(|| paste(&script));
        eventually(LIMIT, "the fix pauses", || paused.exists());

        fault();

        fs::remove_file(&paused).unwrap();
        shell.join().unwrap()
    })
}

fn crash(server: &RedisServer) {
    server.kill();
    server.restart();
}

#[track_caller]
fn assert_failed(ended: &Finished) {
    assert_ne!(ended.code, 0, "{ended:?}");
    assert!(ended.stderr.contains("run it again"), "{ended:?}");
}

#[track_caller]
fn assert_has_data(server: &RedisServer) {
    assert!(format!("{:?}", server.cli(&["GET", "order:1"])).contains("paid"));
}

#[test]
fn a_crash_during_the_first_rewrite_fails_the_fix() {
    let server = slow_server();

    let ended = interrupt(&fix_for(&server), "sleep 1", || crash(&server));

    assert_failed(&ended);
    assert_has_data(&server);
}

#[test]
fn a_crash_before_the_setting_is_saved_fails_the_fix() {
    let server = RedisServer::start();
    let fix = fix_for(&server);
    let save = fix.split(" && ").find(|step| step.contains("CONFIG REWRITE")).unwrap();

    let ended = interrupt(&fix, save, || crash(&server));

    assert_failed(&ended);
}

#[test]
fn a_refused_check_does_not_save_the_setting_early() {
    let server = slow_server();
    let refuse_info = || {
        redis(&server, "ACL SETUSER default -info");
    };

    let ended = interrupt(&fix_for(&server), "sleep 1", refuse_info);
    crash(&server);

    assert_has_data(&server);
    assert_failed(&ended);
}
