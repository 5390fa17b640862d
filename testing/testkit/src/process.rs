//! Spawns child processes with captured output, sends signals, and polls with a timeout.
//!
//! Output goes to unlinked files instead of pipes, so neither a grandchild that keeps them open nor
//! a slow reader can cause a hang. Processes are inspected through `/proc`, and are signalled only
//! by pid.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

pub use rustix::process::Signal;

use crate::sys;
pub use crate::wait::{eventually, poll_interval};

/// Spawns a child that the kernel kills when this process ends, even by SIGKILL.
///
/// The kernel ties the child to the *thread* that spawned it, and test threads end early, so one
/// thread that lives as long as the process does all the spawning.
///
/// # Errors
///
/// Returns the error from spawning the command.
///
/// # Panics
///
/// Panics if the spawning thread cannot be started.
pub fn spawn_tied(command: Command) -> std::io::Result<Child> {
    type Job = (Command, Sender<std::io::Result<Child>>);
    static SPAWNER: OnceLock<Mutex<Sender<Job>>> = OnceLock::new();
    let spawner = SPAWNER.get_or_init(|| {
        let (jobs, inbox) = channel::<Job>();
        std::thread::Builder::new()
            .name("testkit-spawner".to_owned())
            .spawn(move || {
                for (mut command, answer) in inbox {
                    sys::die_with_spawning_thread(&mut command);
                    // The caller is waiting for the result, so the send cannot fail.
                    let _ = answer.send(command.spawn());
                }
            })
            .expect("the spawner thread starts");
        Mutex::new(jobs)
    });
    let (answer, outcome) = channel();
    spawner
        .lock()
        .expect("no panic under this lock")
        .send((command, answer))
        .expect("the spawner is running");
    outcome.recv().expect("the spawner answers every job")
}

/// A child whose output is captured; killed and reaped on drop.
#[derive(Debug)]
pub struct Process {
    child: Child,
    stdout: File,
    stderr: File,
    status: Option<ExitStatus>,
}

/// The exit status and output of a child.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Finished {
    /// The exit status.
    pub status: ExitStatus,
    /// The standard output of the child and its descendants, up to its exit.
    pub stdout: String,
    /// The standard error of the child and its descendants, up to its exit.
    pub stderr: String,
}

impl Process {
    /// Spawns with captured output and an empty standard input, tied to this process.
    ///
    /// # Panics
    ///
    /// Panics if the child cannot be spawned.
    pub fn spawn(mut command: Command) -> Self {
        command.stdin(Stdio::null());
        Self::spawn_with_stdin(command)
    }

    /// Like [`Process::spawn`], with the standard input the command was given.
    ///
    /// # Panics
    ///
    /// Panics if the child cannot be spawned.
    pub fn spawn_with_stdin(command: Command) -> Self {
        Self::capture(command, spawn_tied)
    }

    /// Like [`Process::spawn_with_stdin`], but the command itself must ensure that it ends with the test.
    ///
    /// Tied children are forked one at a time, which is slow if a test has hundreds of threads.
    ///
    /// # Panics
    ///
    /// Panics if the child cannot be spawned.
    pub fn spawn_untied(command: Command) -> Self {
        Self::capture(command, |mut command| command.spawn())
    }

    fn capture(mut command: Command, spawn: fn(Command) -> std::io::Result<Child>) -> Self {
        let stdout = tempfile::tempfile().expect("a temporary file for stdout");
        let stderr = tempfile::tempfile().expect("a temporary file for stderr");
        command.stdout(stdout.try_clone().expect("dup of stdout's file"));
        command.stderr(stderr.try_clone().expect("dup of stderr's file"));
        let shown = format!("{command:?}");
        let child = spawn(command).unwrap_or_else(|e| panic!("cannot spawn {shown}: {e}"));
        Self { child, stdout, stderr, status: None }
    }

    /// Waits for the child to exit, but not for its descendants.
    ///
    /// # Panics
    ///
    /// Panics with the output so far if the child is still running after the timeout.
    #[track_caller]
    pub fn wait_within(&mut self, within: Duration) -> Finished {
        let start = Instant::now();
        loop {
            let late = start.elapsed() > within;
            if let Some(status) = self.exited() {
                return Finished { status, stdout: self.stdout(), stderr: self.stderr() };
            }
            assert!(
                !late,
                "process {} still runs after {within:?}\nstdout: {}\nstderr: {}",
                self.pid(),
                self.stdout(),
                self.stderr()
            );
            std::thread::sleep(poll_interval(start));
        }
    }

    /// Returns the exit status if the child has exited.
    ///
    /// # Panics
    ///
    /// Panics if the status cannot be read.
    pub fn exited(&mut self) -> Option<ExitStatus> {
        if self.status.is_none() {
            self.status = self.child.try_wait().expect("the child's status is readable");
        }
        self.status
    }

    /// Waits until standard output contains a text, and returns all of it.
    ///
    /// # Panics
    ///
    /// Panics if the timeout passes or the child exits before the text appears.
    #[track_caller]
    pub fn wait_for_stdout(&mut self, within: Duration, text: &str) -> String {
        let what = format!("{text:?} on the standard output of process {}", self.pid());
        eventually(within, &what, || {
            let ended = self.exited();
            let found = self.stdout().contains(text);
            assert!(
                found || ended.is_none(),
                "ended ({ended:?}) without {what}\nstdout: {}\nstderr: {}",
                self.stdout(),
                self.stderr()
            );
            found
        });
        self.stdout()
    }

    /// Returns the pid. The system may reuse it once the child has been reaped.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the standard output so far.
    #[must_use]
    pub fn stdout(&self) -> String {
        contents(&self.stdout)
    }

    /// Returns the standard error so far.
    #[must_use]
    pub fn stderr(&self) -> String {
        contents(&self.stderr)
    }

    /// Sends a signal, unless the child has been reaped and its pid may have been reused.
    pub fn signal(&mut self, signal: Signal) {
        if self.exited().is_none() {
            send(self.pid(), signal);
        }
    }

    /// Stops the child and waits until it is stopped.
    ///
    /// # Panics
    ///
    /// Panics if the child is not there or does not stop.
    #[track_caller]
    pub fn stop(&self) {
        stop(self.pid());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.exited().is_none() {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}

/// Sends a signal to a process, and returns whether it was delivered.
#[allow(clippy::must_use_candidate)] // Most tests send and then look at the effect.
pub fn send(pid: u32, signal: Signal) -> bool {
    rustix::process::kill_process(to_pid(pid), signal).is_ok()
}

/// Sends a signal to a process group, and returns whether it was delivered.
#[allow(clippy::must_use_candidate)]
pub fn send_group(group: u32, signal: Signal) -> bool {
    rustix::process::kill_process_group(to_pid(group), signal).is_ok()
}

/// Sends SIGSTOP, and waits until the process is stopped.
///
/// # Panics
///
/// Panics if there is no such process, or it does not stop within ten seconds.
#[track_caller]
pub fn stop(pid: u32) {
    assert!(send(pid, Signal::STOP), "no process {pid} to stop");
    eventually(Duration::from_secs(10), &format!("process {pid} is stopped"), || {
        matches!(stat(pid), Some(Stat { state: 'T', .. }))
    });
}

/// Stops a process at a moment when it holds no SQLite write lock, which would block every other
/// client of the file.
///
/// # Panics
///
/// Panics if the process is gone, or holds the lock for a minute.
#[track_caller]
pub fn stop_between_transactions(pid: u32) {
    let entries = |folder: &str| {
        std::fs::read_dir(format!("/proc/{pid}/{folder}")).expect("a live process").flatten()
    };
    eventually(Duration::from_secs(60), "the process stops between transactions", || {
        stop(pid);
        let is_running = entries("task")
            .filter_map(|thread| stat(thread.file_name().to_str()?.parse().ok()?))
            .any(|thread| thread.state != 'T');
        if is_running {
            return false;
        }
        // In WAL mode, a writer locks byte 120 of the `-shm` file.
        let is_writing = entries("fdinfo").any(|file| {
            let info = std::fs::read_to_string(file.path()).unwrap_or_default();
            info.lines()
                .any(|line| line.contains(" WRITE ") && line.rsplit(' ').nth(1) == Some("120"))
        });
        if is_writing {
            cont(pid);
        }
        !is_writing
    });
}

/// Sends SIGCONT.
///
/// # Panics
///
/// Panics if there is no such process.
#[track_caller]
pub fn cont(pid: u32) {
    assert!(send(pid, Signal::CONT), "no process {pid} to continue");
}

/// Sends SIGKILL, and waits until the process has exited. It may remain as a zombie.
///
/// # Panics
///
/// Panics if it does not exit within ten seconds.
#[track_caller]
pub fn kill(pid: u32) {
    send(pid, Signal::KILL);
    eventually(Duration::from_secs(10), &format!("process {pid} is gone"), || !process_exists(pid));
}

/// Returns whether a process exists and is not a zombie.
#[must_use]
pub fn process_exists(pid: u32) -> bool {
    stat(pid).is_some_and(|stat| !stat.is_dead())
}

/// Returns the sorted pids of a process group, excluding zombies.
///
/// # Panics
///
/// Panics if `/proc` cannot be read.
#[must_use]
pub fn group_members(group: u32) -> Vec<u32> {
    let mut members: Vec<u32> = std::fs::read_dir("/proc")
        .expect("/proc is mounted")
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|pid| stat(*pid).is_some_and(|stat| stat.group == group && !stat.is_dead()))
        .collect();
    members.sort_unstable();
    members
}

struct Stat {
    state: char,
    group: u32,
    threads: u32,
}

impl Stat {
    /// The main thread can become a zombie while other threads still keep the sockets open.
    fn is_dead(&self) -> bool {
        matches!(self.state, 'Z' | 'X') && self.threads <= 1
    }
}

/// Reads `/proc/PID/stat`: `pid (name, which may hold anything) state ppid pgrp ...`.
fn stat(pid: u32) -> Option<Stat> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = text.rsplit_once(") ")?.1.split(' ');
    let state = fields.next()?.chars().next()?;
    let group = fields.nth(1)?.parse().ok()?;
    let threads = fields.nth(14)?.parse().ok()?;
    Some(Stat { state, group, threads })
}

/// Raises this process's limit on open files as far as it may, for a test with many connections.
pub fn raise_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    // The old limit may well be enough.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

fn to_pid(pid: u32) -> rustix::process::Pid {
    i32::try_from(pid)
        .ok()
        .and_then(rustix::process::Pid::from_raw)
        .unwrap_or_else(|| panic!("{pid} is not a valid pid"))
}

fn contents(file: &File) -> String {
    // Positioned reads: the child writes through the same file description, whose offset must
    // not move.
    let mut bytes = Vec::new();
    let mut chunk = [0; 8192];
    let mut at = 0;
    loop {
        match file.read_at(&mut chunk, at).expect("a temporary file can be read") {
            0 => return String::from_utf8_lossy(&bytes).into_owned(),
            count => {
                bytes.extend_from_slice(&chunk[..count]);
                at += count as u64;
            }
        }
    }
}
