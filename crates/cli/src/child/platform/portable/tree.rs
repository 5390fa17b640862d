//! Finds a command's descendants with `ps`, and tracks them by process group.
//!
//! Without a subreaper, a process that left the command's group is found only if its parents are
//! still running when the command is stopped.

use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

use crate::child::tree::{
    NotPermitted, Place, Process, Program, Scope, Tree, parse_pid, with_descendants,
};

pub(super) struct GroupTree {
    command: Pid,
    /// The command's group and those that its descendants created.
    groups: Vec<Pid>,
}

impl GroupTree {
    pub(super) fn new(command: Pid) -> Self {
        Self { command, groups: vec![command] }
    }

    /// No process counts as a subgroup's, because the command's exit has orphaned them all.
    fn place_of(&self, group: Option<Pid>) -> Place {
        if group == Some(self.command) { Place::Group } else { Place::Outside }
    }

    /// Returns the groups in `scope`, and forgets empty ones because their ids may be reused.
    fn groups(&mut self, scope: Scope) -> Vec<Pid> {
        self.groups.retain(|group| test_kill_process_group(*group) != Err(Errno::SRCH));
        let is_wanted = |group: &Pid| scope.includes(self.place_of(Some(*group)));
        self.groups.iter().copied().filter(is_wanted).collect()
    }

    /// Learns new groups and counts the living processes in `scope`. Returns `None` if `ps` fails.
    fn scan(&mut self, scope: Scope) -> Option<usize> {
        if self.groups(scope).is_empty() {
            return Some(0);
        }

        let table = ps(&["-A"])?;
        let members = with_descendants(&table, |process| {
            process.group.is_some_and(|id| self.groups.contains(&id))
        });

        let mut living = 0;
        for process in members {
            let is_leader = process.group == Some(process.pid);
            if is_leader && !self.groups.contains(&process.pid) {
                self.groups.push(process.pid);
            }

            let is_wanted = scope.includes(self.place_of(process.group));
            if is_wanted && process.is_alive {
                living += 1;
            }
        }
        Some(living)
    }
}

impl Tree for GroupTree {
    fn signal(&mut self, scope: Scope, signal: Signal) -> Result<(), NotPermitted> {
        if scope == Scope::All || signal == Signal::TERM {
            // Scan before the signal orphans any process. A kill cannot wait for `ps`, so suspend
            // the known groups in the meantime.
            if signal == Signal::KILL {
                for group in self.groups(scope) {
                    let _ = kill_process_group(group, Signal::STOP);
                }
            }
            self.remember();
        }

        let mut result = Ok(());
        for group in self.groups(scope) {
            let sent = kill_process_group(group, signal);
            // macOS also returns EPERM for a group that contains only zombies.
            if sent == Err(Errno::PERM) && Self::new(group).living(Scope::Group) > 0 {
                result = Err(NotPermitted);
            }
        }
        result
    }

    fn programs(&self, scope: Scope) -> Option<Vec<Program>> {
        let is_wanted =
            |group| self.groups.contains(&group) && scope.includes(self.place_of(Some(group)));

        let mut programs = Vec::new();
        for Process { pid, group, started, .. } in ps(&["-A"])? {
            if group.is_some_and(is_wanted) {
                programs.push(Program { pid, started, executable: None });
            }
        }
        Some(programs)
    }

    fn remember(&mut self) {
        self.scan(Scope::All);
    }

    fn suspends(&self) -> bool {
        true
    }

    fn living(&mut self, scope: Scope) -> usize {
        self.scan(scope).unwrap_or(1)
    }
}

/// Lists the processes that the options in `selection` select.
pub(super) fn ps(selection: &[&str]) -> Option<Vec<Process>> {
    let columns = ["-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "state="];
    let mut ps = Command::new("/bin/ps");
    let output = ps.args(selection).args(columns).env_clear().process_group(0).output().ok()?;
    if !output.status.success() {
        return None;
    }

    let text = String::from_utf8_lossy(&output.stdout);
    Some(text.lines().filter_map(parse).collect())
}

fn parse(line: &str) -> Option<Process> {
    let mut fields = line.split_ascii_whitespace();
    let pid = fields.next().and_then(parse_pid)?;
    let parent = fields.next()?;
    let group = fields.next()?;
    let state = fields.next()?;

    Some(Process {
        pid,
        parent: parse_pid(parent),
        group: parse_pid(group),
        is_alive: !state.starts_with('Z'),
        started: 0,
    })
}
