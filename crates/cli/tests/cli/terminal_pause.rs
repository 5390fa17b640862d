//! A leader's command that has the terminal also gets Ctrl-C, so `elect` leaves time for another.

use fencelock_testkit::eventually;

use crate::support::terminal::Terminal;
use crate::support::{Fixture, LIMIT};

const LONG_PAUSE: &str = " in 2s; Ctrl-C now quits";

fn elect(arguments: &str) -> (Fixture, Terminal) {
    let fixture = Fixture::at("sqlite:locks.db");
    let terminal = Terminal::start_with(|shell| fixture.prepare(shell));
    terminal.type_in(&format!("fencelock elect job {arguments}\n"));
    (fixture, terminal)
}

/// Returns the rest of the first line that announces another campaign.
fn first_pause(terminal: &Terminal) -> String {
    let find = || {
        let screen = terminal.screen();
        let (_, rest) = screen.split_once("campaigning again")?;
        let (pause, _) = rest.split_once('\r')?;
        Some(pause.to_owned())
    };

    eventually(LIMIT, "another campaign", || find().is_some());
    find().unwrap()
}

#[test]
fn every_pause_leaves_time_for_ctrl_c() {
    for arguments in [
        "-- false",
        "--restart=always -- true",
        "-- sh -c 'sleep 100 & exit 1'",
        "-- sh -c 'stty icanon < /dev/tty; exit 1' < /dev/null",
        "--health-cmd=false --health-interval=100ms -- sleep 100",
    ] {
        let (_fixture, terminal) = elect(arguments);
        assert_eq!(first_pause(&terminal), LONG_PAUSE, "{arguments}");
    }
}

#[test]
fn longer_health_interval_still_applies() {
    let arguments = "--health-cmd=false --health-interval=3s --health-retries=1 -- sleep 100";
    let (_fixture, terminal) = elect(arguments);
    assert_eq!(first_pause(&terminal), " in 3s; Ctrl-C now quits");
}

#[test]
fn pause_is_short_if_the_command_did_not_have_the_terminal() {
    for arguments in ["-- false < /dev/null", "-- false | cat"] {
        let (_fixture, terminal) = elect(arguments);
        let pause = first_pause(&terminal);
        assert!(pause.ends_with("ms"), "{arguments}: {pause}");
    }
}

#[test]
fn loss_or_revoke_has_no_pause() {
    for stop in [&["revoke", "job"][..], &["release", "job", "--force", "--yes"]] {
        let (fixture, terminal) = elect("--ttl=10s -- sleep 100");
        terminal.shows("elected leader");

        assert_eq!(fixture.run(stop).code, 0);
        assert_eq!(first_pause(&terminal), "", "{stop:?}");
    }
}
