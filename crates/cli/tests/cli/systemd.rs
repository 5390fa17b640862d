//! Socket activation and the service watchdog work through the wrapper.
//!
//! A test cannot run systemd as a service manager. A shell stands in for it and sets the variables
//! that sd_listen_fds(3) and sd_watchdog_enabled(3) describe.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;
use std::time::Duration;

use fencelock_testkit::Process;

use crate::support::{Fixture, LIMIT, finish};

/// Runs `setup` in a shell that then becomes `fencelock`.
fn service(fixture: &Fixture, setup: &str, words: &[&str]) -> Process {
    let mut command = Command::new("sh");
    fixture.prepare(&mut command);
    command.args(["-ac", &format!("{setup}; exec \"$@\""), "sh", "fencelock"]).args(words);
    Process::spawn(command)
}

#[test]
fn sockets_and_watchdog_are_addressed_to_the_command() {
    let fixture = Fixture::at("sqlite:locks.db");
    fixture.write("socket", "request\n");
    let setup = "LISTEN_PID=$$ LISTEN_PIDFDID=7 LISTEN_FDS=1 WATCHDOG_PID=$$ FENCELOCK_TOKEN=outer
        exec 3< socket";
    let script = "echo $((LISTEN_PID - $$)) $((WATCHDOG_PID - $$)) $LISTEN_FDS $FENCELOCK_NAME \
        $LISTEN_PIDFDID $FENCELOCK_TOKEN; cat <&3";
    for wrapper in [&["run"][..], &["elect"], &["run", "outer", "--", "fencelock", "run"]] {
        let words = [wrapper, &["job", "--", "sh", "-c", script]].concat();
        let ended = finish(&mut service(&fixture, setup, &words));
        assert_eq!(ended.stdout, "0 0 1 job\nrequest\n", "{ended:?}");
    }
}

#[test]
fn each_term_gets_its_own_pid() {
    let script = "echo $((LISTEN_PID - $$)); test -e again || ! touch again";
    let words = ["elect", "job", "--", "sh", "-c", script];
    assert_eq!(
        finish(&mut service(&Fixture::at("sqlite:locks.db"), "LISTEN_PID=$$", &words)).stdout,
        "0\n0\n"
    );
}

#[test]
fn variables_for_another_process_are_unchanged() {
    let words = ["run", "job", "--", "sh", "-c", "echo $LISTEN_PID $LISTEN_PIDFDID"];
    let setup = "LISTEN_PID=1 LISTEN_PIDFDID=7 WATCHDOG_PID=$$";
    assert_eq!(
        finish(&mut service(&Fixture::at("sqlite:locks.db"), setup, &words)).stdout,
        "1 7\n"
    );
}

#[test]
fn missing_interpreter_still_exits_127() {
    let fixture = Fixture::at("sqlite:locks.db");
    fixture.write("script", "#!/no/such/interpreter\n");
    let words = ["run", "job", "--", "./script"];
    let mut run = service(&fixture, "chmod +x script; LISTEN_PID=$$", &words);
    finish(&mut run).assert_refused(127, &["interpreter"]);
}

#[test]
fn wrapper_feeds_the_watchdog_only_until_the_command_starts() {
    for prefix in ["", "@"] {
        let fixture = Fixture::at("sqlite:locks.db");
        let name = fixture.path("notify").display().to_string();
        let address = match prefix {
            "@" => SocketAddr::from_abstract_name(&name),
            _ => SocketAddr::from_pathname(&name),
        };
        let manager = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
        let receive = |within| {
            let mut message = [0; 64];
            manager.set_read_timeout(Some(within)).unwrap();
            manager.recv(&mut message).ok().map(|length| message[..length].to_vec())
        };
        let _leader = fixture.hold(&["job"]);
        let setup = format!("NOTIFY_SOCKET={prefix}{name} WATCHDOG_USEC=40000 WATCHDOG_PID=$$");
        let words = [
            "elect",
            "job",
            "--",
            "sh",
            "-c",
            "trap 'echo supervised' USR1; echo up; \
            while :; do sleep 0.02; done",
        ];
        let mut standby = service(&fixture, &setup, &words);
        for _ in 0..3 {
            assert_eq!(receive(LIMIT).unwrap(), b"WATCHDOG=1");
        }
        fixture.release_holders();
        standby.wait_for_stdout(LIMIT, "up");
        standby.signal(rustix::process::Signal::USR1);
        standby.wait_for_stdout(LIMIT, "supervised");
        // Discard the earlier notifications. The queue of a socket is shorter than this.
        let _ = (0..1_000).map_while(|_| receive(Duration::from_millis(1))).count();
        assert_eq!(receive(Duration::from_millis(200)), None);
    }
}
