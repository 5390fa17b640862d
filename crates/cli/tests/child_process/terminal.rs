//! Tests job control: the foreground process group, `^C`, `^Z` and `fg`.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Pid;

use crate::support::driver::{eventually, is_alive, is_stopped, name_of, read_pid, stat, until};
use crate::support::terminal::Terminal;

impl Terminal {
    /// Starts the driver in the foreground on a loop, and returns the wrapper's and command's pids.
    ///
    /// The command is bash because dash uses vfork. If its child is stopped before exec, dash waits
    /// for it and cannot be stopped itself.
    fn start_loop(&self, options: &str) -> (Pid, Pid) {
        let script = r#"echo $$ > "$DIR/pid"
            while ! [ -e "$DIR/quit" ]; do sleep 0.02; done; exit 3"#;
        fs::write(self.file("loop.sh"), script).unwrap();
        self.type_in(&format!("child_driver {options} -- bash \"$DIR/loop.sh\"; echo code=$?.\n"));
        let command = eventually("the command", || read_pid(&self.file("pid")));
        let mut ancestors = std::iter::successors(Some(command), |pid| Some(stat(*pid)?.1));
        (ancestors.find(|pid| name_of(*pid) == "child_driver").unwrap(), command)
    }

    /// Returns the foreground process group of a process's terminal.
    fn foreground_group(&self, of: Pid) -> Option<i32> {
        let text = fs::read_to_string(format!("/proc/{of}/stat")).ok()?;
        text.get(text.rfind(')')? + 1..)?.split_ascii_whitespace().nth(5)?.parse().ok()
    }
}

#[test]
fn command_has_the_foreground_until_it_exits() {
    let terminal = Terminal::start();
    let (wrapper, command) = terminal.start_loop("");
    assert_eq!(terminal.foreground_group(command), Some(command.as_raw_pid()));
    assert_ne!(command, wrapper);
    fs::write(terminal.file("quit"), "").unwrap();
    terminal.shows("code=3.");
    terminal.type_in("echo still-'here'\n");
    terminal.shows("still-here");
}

#[test]
fn command_reads_terminal_input() {
    let terminal = Terminal::start();
    terminal.type_in("child_driver -- sh -c 'echo asks; read x; echo got-$x'\n");
    terminal.shows("asks");
    terminal.type_in("hello\n");
    terminal.shows("got-hello");
}

#[test]
fn piped_command_gets_the_terminal_on_read() {
    let terminal = Terminal::start();
    terminal
        .type_in("child_driver -- sh -c 'echo asks; read x; echo got-$x' | cat; echo end'ed'\n");
    terminal.shows("asks");
    terminal.type_in("hello\n");
    terminal.shows("got-hello");
    terminal.shows("ended");
}

#[test]
fn ctrl_c_ends_the_command_and_enclosing_script() {
    let terminal = Terminal::start();
    let script = r#"echo $$ > "$DIR/script"; child_driver -- sh -c 'echo $$ > "$DIR/pid"; exec sleep 1000'
        echo went-on"#;
    fs::write(terminal.file("outer.sh"), script).unwrap();
    terminal.type_in("bash \"$DIR/outer.sh\"\n");
    let script = eventually("the script", || read_pid(&terminal.file("script")));
    eventually("the command", || read_pid(&terminal.file("pid")));
    terminal.type_in("\x03");
    until("the script has ended", || !is_alive(script));
    terminal.type_in("echo code=$?.\n");
    terminal.shows("code=130.");
    assert!(!terminal.screen().contains("went-on"));
}

#[test]
fn ctrl_z_and_fg_apply_to_wrapper_and_command() {
    let terminal = Terminal::start();
    let (wrapper, command) = terminal.start_loop("--kill-at 3600000");
    for _ in 0..3 {
        terminal.type_in("\x1a");
        until("both are stopped", || is_stopped(wrapper) && is_stopped(command));
        terminal.type_in("fg\n");
        until("both run with the command in the foreground", || {
            !is_stopped(wrapper)
                && !is_stopped(command)
                && terminal.foreground_group(command) == Some(command.as_raw_pid())
        });
    }
    fs::write(terminal.file("quit"), "").unwrap();
    until("both have ended", || !is_alive(wrapper) && !is_alive(command));
    terminal.type_in("echo still-'here'\n");
    terminal.shows("still-here");
}

#[test]
fn bg_resumes_without_taking_the_terminal() {
    let terminal = Terminal::start();
    let (wrapper, command) = terminal.start_loop("");
    terminal.type_in("\x1a");
    until("both are stopped", || is_stopped(wrapper) && is_stopped(command));
    terminal.type_in("bg; echo front-$$.\n");
    until("both run", || !is_stopped(wrapper) && !is_stopped(command));
    terminal.shows("front-");
    assert_ne!(terminal.foreground_group(command), Some(command.as_raw_pid()));
    fs::write(terminal.file("quit"), "").unwrap();
    until("both have ended", || !is_alive(wrapper) && !is_alive(command));
}

#[test]
fn fg_after_lease_expiry_kills_the_command() {
    let terminal = Terminal::start();
    let start = Instant::now();
    let (wrapper, command) = terminal.start_loop("--invalid-at 300");
    terminal.type_in("\x1a");
    until("both are stopped", || is_stopped(wrapper) && is_stopped(command));
    until("the lease has ended", || start.elapsed() > Duration::from_millis(900));
    assert!(is_stopped(command));
    terminal.type_in("fg; echo code=$?.\n");
    terminal.shows("code=79.");
    assert!(!is_alive(command));
}

#[test]
fn ctrl_z_without_a_shell_is_ignored() {
    let terminal = Terminal::start();
    // The wrapper leads a session of its own on the same terminal, as under `ssh -t host run ...`.
    terminal.type_in(
        "exec child_driver -- sh -c 'echo $$ > \"$DIR/pid\"; echo asks; read x; echo got-$x; read y'\n",
    );
    terminal.shows("asks");
    terminal.type_in("\x1a");
    terminal.type_in("hello\n");
    terminal.shows("got-hello");
}

/// In a new PID namespace, the kernel reports 0 as the session and process group.
#[test]
#[ignore = "needs user namespaces"]
fn pid_1_runs_its_command_and_ignores_ctrl_z_needs_namespaces() {
    let namespace = ["--user", "--map-root-user", "--pid", "--fork", "--kill-child"];
    let allowed =
        Command::new("unshare").args(namespace).arg("true").status().is_ok_and(|s| s.success());
    assert!(allowed, "cannot create a PID namespace");
    let terminal = Terminal::start();
    terminal.type_in(&format!(
        "exec unshare {} child_driver -- sh -c 'echo asks; read x; echo got-$x; read y'\n",
        namespace.join(" ")
    ));
    terminal.shows("asks");
    terminal.type_in("\x1a");
    terminal.type_in("hello\n");
    terminal.shows("got-hello");
}
