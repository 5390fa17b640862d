//! Tests the progress output shown while waiting for a lock.

use std::io::Read;
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use fencelock_testkit::{Persistence, RedisServer, eventually, process};

use crate::support::{Fixture, LIMIT, finish, wait_for_stderr};

/// Opens a terminal and captures its output.
fn terminal() -> (OwnedFd, Arc<Mutex<String>>) {
    use rustix::pty;

    let master = pty::openpt(pty::OpenptFlags::RDWR | pty::OpenptFlags::NOCTTY).unwrap();
    pty::grantpt(&master).unwrap();
    pty::unlockpt(&master).unwrap();
    let name = pty::ptsname(&master, Vec::new()).unwrap();
    let flags = rustix::fs::OFlags::RDWR | rustix::fs::OFlags::NOCTTY;
    let slave = rustix::fs::open(name.as_c_str(), flags, rustix::fs::Mode::empty()).unwrap();
    let shown = Arc::new(Mutex::new(String::new()));
    let sink = Arc::clone(&shown);
    std::thread::spawn(move || {
        let mut master = std::fs::File::from(master);
        let mut chunk = [0; 4096];
        // The read fails with EIO once the terminal is closed.
        while let Ok(count @ 1..) = master.read(&mut chunk) {
            sink.lock().unwrap().push_str(&String::from_utf8_lossy(&chunk[..count]));
        }
    });
    // Wide enough for the full status line, whatever the host name is.
    let size = rustix::termios::Winsize { ws_row: 24, ws_col: 200, ws_xpixel: 0, ws_ypixel: 0 };
    rustix::termios::tcsetwinsize(&slave, size).unwrap();
    (slave, shown)
}

#[test]
fn status_line_is_redrawn_and_cleared() {
    let fixture = Fixture::new();
    let holder = fixture.hold(&["job"]);
    let (slave, shown) = terminal();
    let mut command = fixture.command(["run", "job", "--", "true"]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::from(slave));
    let mut waiter = process::spawn_tied(command).unwrap();
    let text = || shown.lock().unwrap().clone();
    eventually(LIMIT, "the wait is shown", || text().contains("waiting for lock `job`"));
    assert!(text().contains(&format!("process {}", holder.pid())), "{}", text());
    eventually(LIMIT, "the line is shown again in place", || {
        text().matches("\r\u{1b}[K").count() >= 1
    });
    fixture.release_holders();
    assert!(waiter.wait().unwrap().success());
    eventually(LIMIT, "the line is cleared", || text().ends_with("\r\u{1b}[K"));
    assert!(!text().contains('\n'), "{:?}", text());
}

#[test]
fn queue_position_is_shown() {
    let fixture = Fixture::new();
    let _holder = fixture.hold(&["job"]);
    let mut first = fixture.command(["run", "job", "--", "true"]);
    first.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut first = process::spawn_tied(first).unwrap();
    eventually(LIMIT, "one waiter is queued", || {
        fixture.run(["show", "job", "--json"]).objects()[0]["queue"] == 1
    });
    let (slave, shown) = terminal();
    let mut second = fixture.command(["run", "job", "--", "true"]);
    second.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::from(slave));
    let mut second = process::spawn_tied(second).unwrap();
    let text = || shown.lock().unwrap().clone();
    eventually(LIMIT, "the position is shown", || text().contains(", position 2 of 2"));
    fixture.release_holders();
    assert!(first.wait().unwrap().success() && second.wait().unwrap().success());
}

#[test]
fn outage_and_recovery_are_reported_once() {
    let server = RedisServer::builder().persistence(Persistence::Aof).start();
    let fixture = Fixture::at(&server.url());
    let mut holder = fixture.hold(&["job", "--ttl", "1m"]);
    let mut waiter = fixture.start(["run", "job", "--", "true"]);
    wait_for_stderr(&mut waiter, "waiting for lock `job`, position 1 of 1");
    server.kill();
    wait_for_stderr(&mut waiter, "still waiting: lock `job`: ");
    server.restart();
    wait_for_stderr(&mut waiter, "available again");
    fixture.release_holders();
    assert_eq!(finish(&mut holder).code, 0);
    let ended = finish(&mut waiter);
    assert_eq!(ended.code, 0, "{ended:?}");
    let lines: Vec<&str> = ended.stderr.lines().collect();
    assert_eq!(lines.len(), 3, "{lines:#?}");
    assert!(
        lines[1].contains(&server.addr()) && lines[1].contains("can't be reached"),
        "{lines:#?}"
    );
}

/// The store is frozen or killed during a one-second wait. The time limit is too short to also
/// include a release timeout.
#[test]
fn wait_ends_on_time_during_an_outage() {
    for is_killed in [false, true] {
        for words in
            [&["run", "job", "--wait", "1s", "--", "true"][..], &["acquire", "job", "--wait", "1s"]]
        {
            let server = RedisServer::start();
            let fixture = Fixture::at(&server.url());
            let _token = fixture.acquire(&["job", "--ttl", "1m"]);
            let start = Instant::now();
            let mut waiter = fixture.start(words);
            wait_for_stderr(&mut waiter, "waiting for lock `job`");
            if is_killed {
                server.kill();
            } else {
                server.freeze();
            }
            let ended = finish(&mut waiter);
            let took = start.elapsed();
            assert!(took < Duration::from_secs(3), "{took:?}: {ended:?}");
            // The exit code depends on whether the last attempt found the lock busy or the store
            // down.
            assert!([69, 75].contains(&ended.code), "{ended:?}");
        }
    }
}

/// This takes half a minute, because the command line has no setting for the interval.
#[test]
#[ignore = "slow"]
fn log_of_a_long_wait_names_the_current_holder_needs_extended() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    let first = fixture.acquire(&["b", "--ttl", "10m", "--label", "first"]);
    let mut second = fixture.start(["acquire", "b", "--ttl", "10m", "--label", "second"]);
    wait_for_stderr(&mut second, "position 1");
    let mut waiters = [&["run", "a", "b", "--", "true"][..], &["elect", "b", "--", "true"]]
        .map(|words| fixture.start(words));
    wait_for_stderr(&mut waiters[0], "`b` is held by");
    wait_for_stderr(&mut waiters[1], "(first)");
    assert_eq!(fixture.run(["release", "b", "--token", &first]).code, 0);
    for waiter in &waiters {
        eventually(LIMIT * 2, "the log is updated", || waiter.stderr().contains("(second)"));
        assert_eq!(waiter.stderr().lines().count(), 2, "{}", waiter.stderr());
    }
}
