//! Finds the descendants of the [reaper] in `/proc`.

use std::ffi::CStr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::{fs, io};

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, getpid, kill_process, pidfd_open};

use super::survey::Survey;
use super::sweep::{Sweep, is_in_other_session};
use super::{WATCHDOG_NAME, reaper, sys};
use crate::child::clock::Deadline;
use crate::child::tree::{
    Lineage, NotPermitted, Place, Process, Program, Scope, Tree, parse_pid, with_descendants,
};

pub(super) struct ProcTree {
    lineage: Lineage,
    /// `None` if `/proc` belongs to another pid namespace. Only the group can be signalled then.
    reaper: Option<Process>,
    leader: Option<OwnedFd>,
    /// `None` once the group has ceased to exist, because its id may then be reused.
    group: Option<Pid>,
    survey: Survey,
}

impl ProcTree {
    pub(super) fn new(lineage: Lineage) -> Self {
        let own_link = fs::read_link("/proc/self").unwrap_or_default();
        let pid_in_proc = own_link.to_str().and_then(parse_pid);
        let reaper = read(lineage.parent);
        let is_own_namespace = pid_in_proc == Some(getpid());

        Self {
            lineage,
            reaper: if is_own_namespace { reaper } else { None },
            leader: pidfd_open(lineage.command, PidfdFlags::empty()).ok(),
            group: Some(lineage.command),
            survey: Survey::default(),
        }
    }

    fn live_reaper(&self) -> Option<Process> {
        self.reaper.as_ref().and_then(refresh).filter(|reaper| reaper.is_alive)
    }

    fn is_in_group(&self, process: &Process) -> bool {
        self.group.is_some() && process.group == self.group
    }

    fn place_of(&self, process: &Process) -> Place {
        if self.is_in_group(process) {
            Place::Group
        } else if is_in_other_session(process) {
            Place::Outside
        } else {
            Place::Subgroup
        }
    }

    /// Kills the descendants. Returns `None` if only the process table can find them.
    fn sweep(&self) -> Option<Result<(), NotPermitted>> {
        let reaper = self.live_reaper()?;
        let swept = Sweep::new(reaper.pid, self.group).run()?;
        if self.live_reaper().is_some() { Some(swept) } else { None }
    }

    /// Signals the command's group, and forgets the group if it no longer exists.
    fn signal_group(&mut self, signal: Signal) -> Result<(), NotPermitted> {
        let Some(group) = self.group else { return Ok(()) };

        match sys::signal_group(self.leader.as_ref(), group, signal) {
            Err(Errno::PERM) => return Err(NotPermitted),
            Err(Errno::SRCH) => self.group = None,
            _ => {}
        }
        Ok(())
    }

    /// Signals the members in `scope` one by one. Only KILL also goes to the command's group.
    fn signal_each(&mut self, scope: Scope, signal: Signal) -> Result<(), NotPermitted> {
        let mut members = self.members().unwrap_or_default();
        if signal != Signal::KILL {
            self.survey = Survey::of(&members, self.lineage.command);
            remove_nested(&mut members);
            members.retain(|process| !self.is_in_group(process));
        }
        members.retain(|process| scope.includes(self.place_of(process)));

        let mut result = Ok(());
        for process in members.iter().filter_map(refresh).filter(|process| process.is_alive) {
            let signal = if is_helper(&process) { Signal::CONT } else { signal };
            if kill_process(process.pid, signal) == Err(Errno::PERM) {
                result = Err(NotPermitted);
            }
        }
        result
    }

    /// Lists the members in `scope`. Returns `None` if `/proc` cannot be read.
    fn scan(&self, scope: Scope) -> Option<Vec<Process>> {
        let mut members = self.members().ok()?;
        members.retain(|process| scope.includes(self.place_of(process)));
        Some(members)
    }

    /// Lists the command and its descendants, zombies included.
    fn members(&self) -> io::Result<Vec<Process>> {
        let Some(reaper) = self.reaper else { return Ok(Vec::new()) };
        if let Some(members) = walk(reaper.pid, None)
            && self.live_reaper().is_some()
        {
            return Ok(members);
        }

        let mut table = Vec::new();
        for entry in fs::read_dir("/proc")? {
            let name = entry?.file_name();
            let pid = name.to_str().and_then(parse_pid);
            if let Some(process) = pid.and_then(read) {
                table.push(process);
            }
        }

        let has_reaper = self.live_reaper().is_some();
        let wrapper = self.lineage.wrapper;
        let is_wrapper = getpid() == wrapper;
        let is_adopted = |process: &Process| {
            if has_reaper {
                return process.parent == Some(reaper.pid);
            }
            // The wrapper inherits a killed reaper's children. Its older children are unrelated.
            let birth = |process: &Process| (process.started, process.pid.as_raw_pid());
            let is_younger_than_reaper = birth(process) > birth(&reaper);
            is_wrapper && process.parent == Some(wrapper) && is_younger_than_reaper
        };
        Ok(with_descendants(&table, |process| is_adopted(process) || self.is_in_group(process)))
    }
}

impl Tree for ProcTree {
    fn signal(&mut self, scope: Scope, signal: Signal) -> Result<(), NotPermitted> {
        let kills_all = scope == Scope::All && signal == Signal::KILL;
        if kills_all {
            std::mem::take(&mut self.survey).kill();
        }

        let mut denied = false;
        if scope.includes(Place::Group) {
            denied |= self.signal_group(signal).is_err();
        }

        if kills_all && let Some(swept) = self.sweep() {
            denied |= swept.is_err();
        } else if scope != Scope::Group {
            denied |= self.signal_each(scope, signal).is_err();
        }

        if denied { Err(NotPermitted) } else { Ok(()) }
    }

    fn programs(&self, scope: Scope) -> Option<Vec<Program>> {
        // Without the reaper in `/proc`, a scan would report an empty group.
        self.reaper?;

        let mut members = self.scan(scope)?;
        remove_nested(&mut members);
        members.retain(|process| process.is_alive && !is_helper(process));
        Some(members.iter().map(program_of).collect())
    }

    fn waits_for_terminal(&self) -> bool {
        let members = self.scan(Scope::Group).unwrap_or_default();
        members
            .iter()
            .filter_map(|process| stop_signal(process.pid))
            .any(|signal| matches!(signal, libc::SIGTTIN | libc::SIGTTOU))
    }

    fn prepare_kill(&mut self, until: Deadline) {
        if let Some(reaper) = self.live_reaper()
            && let Some(members) = walk(reaper.pid, Some(until))
        {
            self.survey = Survey::of(&members, self.lineage.command);
        }
    }

    fn living(&mut self, scope: Scope) -> usize {
        // An uncertain count must not be zero, so that the caller keeps waiting.
        const UNCERTAIN: usize = 1;

        if let Some(reaper) = self.live_reaper()
            && reaper.parent != Some(self.lineage.wrapper)
        {
            // An orphaned reaper exits after its last descendant, unless it is suspended.
            let _ = kill_process(reaper.pid, Signal::CONT);
            return UNCERTAIN;
        }

        let Some(members) = self.scan(scope) else { return UNCERTAIN };
        let living = members.iter().filter(|process| process.is_alive).count();
        // A process can fork and exit during a scan. The next scan then differs.
        if living == 0 && self.scan(scope) != Some(members) {
            return UNCERTAIN;
        }
        living
    }
}

/// Removes the command of a nested `run`, which forwards signals to that command itself.
fn remove_nested(members: &mut Vec<Process>) {
    let nested = with_descendants(members, |process| is_named(process, reaper::NAME));
    members.retain(|process| !nested.contains(process));
}

fn program_of(process: &Process) -> Program {
    let file = fs::metadata(format!("/proc/{}/exe", process.pid));
    let executable = file.ok().map(|file| file.ino());
    Program { pid: process.pid, started: process.started, executable }
}

/// Lists descendants without reading the whole process table, which would delay a TERM on a busy
/// host. Stops early at `until`. Returns `None` if the kernel does not list children.
fn walk(reaper: Pid, until: Option<Deadline>) -> Option<Vec<Process>> {
    let mut pending = children(reaper)?;
    let mut found = Vec::new();

    while let Some(pid) = pending.pop() {
        if until.is_some_and(Deadline::is_past) {
            break;
        }

        let Some(process) = read(pid) else { continue };
        if process.is_alive {
            pending.extend(children(pid).unwrap_or_default());
        }
        found.push(process);
    }
    Some(found)
}

/// Lists the children of a process. Returns `None` if it is gone or the kernel does not list them.
pub(super) fn children(parent: Pid) -> Option<Vec<Pid>> {
    let threads = fs::read_dir(format!("/proc/{parent}/task")).ok()?;

    let mut pids = Vec::new();
    let mut has_list = false;
    for thread in threads.flatten() {
        let Ok(list) = fs::read_to_string(thread.path().join("children")) else { continue };
        has_list = true;
        pids.extend(list.split_ascii_whitespace().filter_map(parse_pid));
    }
    if has_list { Some(pids) } else { None }
}

/// Returns whether this is the watchdog or reaper of a nested `run`. These must not be killed: they
/// keep its lock until its command is gone, and then exit on their own.
pub(super) fn is_helper(process: &Process) -> bool {
    let is_leader = process.group == Some(process.pid);
    is_leader && (is_named(process, WATCHDOG_NAME) || is_named(process, reaper::NAME))
}

fn is_named(process: &Process, wanted: &CStr) -> bool {
    fs::read(format!("/proc/{}/comm", process.pid))
        .is_ok_and(|name| name.trim_ascii_end() == wanted.to_bytes())
}

/// Reads a process again. Returns `None` if it is gone or its pid was reused.
pub(super) fn refresh(process: &Process) -> Option<Process> {
    read(process.pid).filter(|now| now.started == process.started)
}

/// Reads one process. Returns `None` if it is gone or hidden.
pub(super) fn read(pid: Pid) -> Option<Process> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    parse(pid, &stat)
}

/// Returns the signal that has suspended a process, which the kernel shows as its exit code.
fn stop_signal(pid: Pid) -> Option<i32> {
    const FIELDS_BETWEEN_STATE_AND_EXIT_CODE: usize = 48;

    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = fields_after_name(&stat)?;
    if fields.next()? != "T" {
        return None;
    }
    fields.nth(FIELDS_BETWEEN_STATE_AND_EXIT_CODE)?.parse().ok()
}

pub(super) fn fields_after_name(stat: &[u8]) -> Option<impl Iterator<Item = &str>> {
    let after_name = stat.rsplit(|byte| *byte == b')').next()?;
    let after_name = str::from_utf8(after_name).ok()?;
    Some(after_name.split_ascii_whitespace())
}

/// Parses `pid (name) state ppid pgrp ...`, where the name may contain any byte.
fn parse(pid: Pid, stat: &[u8]) -> Option<Process> {
    const FIELDS_BETWEEN_GROUP_AND_THREADS: usize = 14;

    let mut fields = fields_after_name(stat)?;
    let state = fields.next()?;
    let parent = fields.next()?;
    let group = fields.next()?;
    let threads = fields.nth(FIELDS_BETWEEN_GROUP_AND_THREADS)?;
    let _interval_timer = fields.next()?;
    let started = fields.next()?;

    let parent = parse_pid(parent);
    let group = parse_pid(group);
    let threads: u64 = threads.parse().ok()?;
    let started = started.parse().ok()?;

    // A process whose main thread has exited is shown as a zombie while its other threads run.
    let is_alive = !matches!(state, "Z" | "X" | "x") || threads > 1;
    Some(Process { pid, parent, group, is_alive, started })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(start: &str, threads: u32) -> Process {
        let stat = format!("1 {start} {}{threads} 0 4711 0", "0 ".repeat(14));
        parse(Pid::INIT, stat.as_bytes()).expect("a complete line")
    }

    #[test]
    fn parentheses_in_the_name_do_not_shift_fields() {
        let (parent, group) = (Pid::from_raw(3), Pid::from_raw(77));
        let expected = Process { pid: Pid::INIT, parent, group, is_alive: true, started: 4711 };
        assert_eq!(row("(a) Z 1 2 (b)) S 3 77", 1), expected);
    }

    #[test]
    fn zombie_is_alive_only_while_it_has_other_threads() {
        assert!(!row("(a) Z 3 77", 1).is_alive);
        assert!(row("(a) Z 3 77", 2).is_alive);
    }

    #[test]
    fn process_being_reaped_has_no_group() {
        assert_eq!(row("(a) X 0 -1", 0).group, None);
    }

    #[test]
    fn truncated_line_is_rejected() {
        for stat in ["", "5", "5 (a", "5 (a)", "5 (a) S 1 77"] {
            assert_eq!(parse(Pid::INIT, stat.as_bytes()), None);
        }
    }
}
