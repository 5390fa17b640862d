//! `top` and the progress line of `ls`, in an 80x24 tmux terminal.

use std::process::Command;

use fencelock_testkit::{Process, Proxy, RedisServer, eventually, process};
use rustix::process::Signal;

use crate::support::{Fixture, LIMIT, finish};

/// An interactive shell on a private tmux server.
struct Terminal<'a> {
    fixture: &'a Fixture,
    _server: Process,
}

impl<'a> Terminal<'a> {
    fn start(fixture: &'a Fixture, line: &str) -> Self {
        let terminal = Self { fixture, _server: Process::spawn(Self::command(fixture, &["-D"])) };
        // With -N, a client never starts a second server.
        let session = ["-N", "new-session", "-d", "-x", "80", "-y", "24", "sh", "-i"];
        eventually(LIMIT, "tmux", || {
            Self::command(fixture, &session).output().unwrap().status.success()
        });
        terminal.press(&[line, "Enter"]);
        terminal
    }

    fn command(fixture: &Fixture, words: &[&str]) -> Command {
        let mut command = crate::support::default_signals::command("tmux");
        fixture.prepare(&mut command);
        command.args(["-u", "-f", "/dev/null", "-S"]).arg(fixture.path("tmux")).args(words);
        command
    }

    fn tmux(&self, words: &[&str]) -> String {
        let output = Self::command(self.fixture, words).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn press(&self, keys: &[&str]) -> &Self {
        self.tmux(&[&["send-keys"], keys].concat());
        self
    }

    /// Waits until the screen contains `text`, and returns the screen.
    #[track_caller]
    fn expect(&self, text: &str) -> String {
        let mut screen = String::new();
        eventually(LIMIT, text, || {
            screen = self.tmux(&["capture-pane", "-p"]);
            screen.contains(text)
        });
        screen
    }
}

impl Drop for Terminal<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{:?}", Self::command(self.fixture, &["capture-pane", "-p"]).output());
        }
    }
}

#[test]
#[ignore = "needs tmux"]
fn locks_can_be_sorted_filtered_and_inspected_needs_tmux() {
    let fixture = Fixture::new();
    fixture.acquire(&["zebra", "--ttl", "1h", "--meta", "team=billing"]);
    fixture.acquire(&["apple", "--ttl", "1h"]);
    let top = Terminal::start(&fixture, "fencelock top");
    top.expect("> apple");
    top.expect("###### 59m");
    top.expect(&fixture.run(["show", "apple", "--json"]).objects()[0]["fencing_token"].to_string());
    top.press(&["s"]).expect("> zebra");
    top.press(&["Down"]).expect("> apple");
    assert!(!top.press(&["/BILL", "Enter"]).expect("filter: BILL").contains("apple"));
    top.press(&["Enter"]).expect("team=billing");
    fixture.run(["release", "zebra", "--force", "--yes"]);
    top.expect("zebra is no longer held");
    top.tmux(&["resize-window", "-x", "5", "-y", "2"]);
    top.press(&["Escape", "Escape"]).expect("fence");
    top.tmux(&["resize-window", "-x", "80", "-y", "24"]);
    top.expect("> apple");
}

#[test]
#[ignore = "needs tmux"]
fn details_follow_the_waiters_of_the_open_lock_needs_extended_needs_tmux() {
    let server = RedisServer::start();
    for fixture in [Fixture::new(), Fixture::on(&server)] {
        let token = fixture.acquire(&["job", "--ttl=1h"]);
        fixture.acquire(&["quiet", "--ttl=1h"]);
        let top = Terminal::start(&fixture, "fencelock top");
        top.expect("> job");
        assert!(!top.press(&["Enter"]).expect("lease left").contains("waiter"));

        for label in ["backup", "report"] {
            let waiter = format!("fencelock acquire job --ttl=1h --wait=5m --label={label}; cat");
            top.tmux(&["new-window", "-d", &waiter]);
            top.expect(label);
        }
        let waiters = || -> Vec<String> {
            let screen = top.expect("lease left");
            screen.lines().filter(|line| line.starts_with("waiter")).map(str::to_owned).collect()
        };
        let both = waiters();
        assert!(both[0].contains("backup") && both[1].contains("report"), "{both:?}");

        assert_eq!(fixture.run(["release", "job", "--token", &token]).code, 0);
        eventually(
            LIMIT,
            "one waiter",
            || matches!(&waiters()[..], [only] if only.contains("report")),
        );

        top.press(&["Enter"]).expect("> job");
        top.press(&["Down"]).expect("> quiet");
        assert!(!top.press(&["Enter"]).expect("lease left").contains("report"));
    }
}

#[test]
#[ignore = "needs tmux"]
fn long_names_keep_their_end_and_labels_use_spare_room_needs_tmux() {
    let fixture = Fixture::new();
    for number in [123, 124] {
        let name = format!("billing/eu-west-1/customers/invoice:{number}");
        fixture.acquire(&[&name, "--ttl=1h", "--label=invoicer"]);
    }
    fixture.acquire(&["job", "--ttl=1h", "--label=nightly-billing-export"]);
    let top = Terminal::start(&fixture, "fencelock top");
    assert!(top.expect("invoice:123 invoicer").contains("invoice:124 invoicer"));
    top.press(&["/job", "Enter"]).expect("nightly-billing-export");
}

#[test]
#[ignore = "needs tmux"]
fn names_and_metadata_are_printed_as_text_needs_tmux() {
    let fixture = Fixture::new();
    let store = format!("sqlite:{}", fixture.path("locks.db").display());
    fencelock::store::rt::block_on(async {
        let client = fencelock::connect(&store).await.unwrap();
        let mutex = client.mutex("a\x1b[2J").label("b\x1b[2J").metadata("c", "\x1b[2J\u{202e}d");
        let _ticket = mutex.ttl(10 * LIMIT).lock().await.unwrap().leak().await.unwrap();
    });
    let top = Terminal::start(&fixture, "fencelock top --store sqlite:locks.db");
    assert!(top.expect("b\u{fffd}[2J").contains("a\\u{1b}[2J"));
    top.press(&["Enter"]).expect("c=[2Jd");
}

#[test]
#[ignore = "needs tmux"]
fn actions_need_confirmation_and_spare_a_newer_holder_needs_extended_needs_tmux() {
    let servers = [(); 4].map(|()| RedisServer::start());
    let urls: Vec<_> = servers[1..].iter().map(RedisServer::url).collect();
    let quorum = Fixture::new().set("FENCELOCK_STORE", &urls.join(" "));
    assert_eq!(quorum.run(["init"]).code, 0);
    for fixture in [Fixture::new(), Fixture::on(&servers[0]), quorum] {
        let token = fixture.acquire(&["job", "--ttl", "1m"]);
        let top = Terminal::start(&fixture, "fencelock top");
        top.expect("> job");
        top.press(&["x", "Enter"]).expect("Cancelled");
        top.press(&["r", "y"]).expect("no process renews job");
        assert!(top.press(&["x"]).expect("[y/N]").contains("Force-release 1 holder?"));
        assert_eq!(fixture.run(["release", "job", "--token", &token]).code, 0);
        let mut successor = fixture.hold(&["job"]);
        top.press(&["y"]).expect("Nothing done");
        top.expect(&format!(" {}@", successor.pid()));
        top.press(&["r", "y"]).expect("Revoked job");
        assert_ne!(finish(&mut successor).code, 0);

        fixture.acquire(&["dead", "--ttl", "1m"]);
        top.expect("> dead");
        top.press(&["x", "y"]).expect("Released dead");
        assert_eq!(fixture.run(["show", "dead"]).code, 1);
    }
}

#[test]
#[ignore = "needs tmux"]
fn an_outage_is_marked_and_other_dialects_are_read_only_needs_extended_needs_tmux() {
    let server = RedisServer::start();
    server.cli(&["SET", "job", "token"]);
    let fixture = Fixture::at(&server.url());
    let top = Terminal::start(&fixture, "fencelock top --dialect plain");
    top.expect("no expiry");
    server.freeze();
    top.expect("STALE: ");
    assert!(top.expect(" stale ").contains("> job"));
    top.press(&["x"]).expect("disabled in the plain dialect");
    server.resume();
    top.expect("locks: 1");
}

#[test]
#[ignore = "needs tmux"]
fn the_terminal_is_restored_on_every_exit_needs_tmux() {
    for exit in [Ok("q"), Ok("C-c"), Ok("C-z"), Err(Signal::TERM), Err(Signal::HUP)] {
        let fixture = Fixture::new();
        let top =
            Terminal::start(&fixture, "a=$(stty -g); sh -c 'echo $$ >pid; exec fencelock top'");
        top.expect("q quit");
        match exit {
            Ok(key) => _ = top.press(&[key]),
            Err(signal) => {
                assert!(process::send(fixture.read("pid").trim().parse().unwrap(), signal));
            }
        }
        eventually(LIMIT, "the main screen and the cursor", || {
            top.tmux(&["display", "-p", "#{alternate_on}#{cursor_flag}"]) == "01\n"
        });
        top.press(&["test $a = $(stty -g); echo same=$?", "C-j"]).expect("same=0");
        if exit == Ok("C-z") {
            top.press(&["fg", "Enter"]).expect("q quit");
        }
    }
}

#[test]
fn top_needs_a_terminal() {
    Fixture::new().run(["top"]).assert_refused(64, &["terminal"]);
}

#[test]
#[ignore = "needs tmux"]
fn ls_shows_progress_during_a_long_scan_needs_extended_needs_tmux() {
    let server = RedisServer::start();
    server.cli(&["EVAL", "for i = 1, 100000 do redis.call('SET', 'k' .. i, 1) end", "0"]);
    let proxy = Proxy::start(&server);
    proxy.delay_replies(std::time::Duration::from_millis(100));
    let fixture = Fixture::new().set("FENCELOCK_STORE", &proxy.url());
    let ls = Terminal::start(&fixture, "fencelock ls k1 --dialect plain >list; echo code=$?");
    ls.expect("scanning for");
    proxy.delay_replies(std::time::Duration::ZERO);
    assert!(!ls.expect("code=0").contains("scanning for"));
    assert_eq!(fixture.read("list").lines().count(), 11_112);
}

#[test]
#[ignore = "needs tmux"]
fn a_stalled_first_request_is_retried_and_can_be_interrupted_needs_tmux() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    let fixture = Fixture::at(&proxy.url()).set("FENCELOCK_CONNECT_TIMEOUT", "1h");
    proxy.hold_requests();
    let top = Terminal::start(&fixture, "fencelock top");
    proxy.wait_for_held_requests(1);
    top.press(&["C-c"]).press(&["echo code $?; fencelock top", "Enter"]).expect("code 130");

    std::thread::sleep(std::time::Duration::from_millis(1_500));
    proxy.heal();
    top.expect("locks: 0");
}
