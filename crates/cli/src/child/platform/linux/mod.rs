//! The Linux implementation: a subreaper, `/proc`, signalfd and timerfd.

mod monitor;
mod reaper;
mod survey;
mod sweep;
mod sys;
mod threads;
mod tree;

use std::ffi::CStr;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::process::Command;

use rustix::process::{DumpableBehavior, Pid, Signal, set_child_subreaper, set_dumpable_behavior};
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use super::{Monitor, Platform};
use crate::child::sys::{ChildSetup, block};
use crate::child::tree::{Lineage, Tree};

/// `pkill -9 fencelock` must not kill the watchdog together with the wrapper.
const WATCHDOG_NAME: &CStr = c"lock-minder";

pub(super) struct Linux;

impl Platform for Linux {
    fn spawn(&self, command: Command, setup: ChildSetup) -> io::Result<Box<dyn Monitor>> {
        let monitor = monitor::ReaperMonitor::spawn(command, setup)?;
        Ok(Box::new(monitor))
    }

    fn tree(&self, lineage: Lineage) -> Box<dyn Tree> {
        Box::new(tree::ProcTree::new(lineage))
    }

    fn catch_signals(&self, signals: &[Signal]) -> io::Result<OwnedFd> {
        block(signals)?;
        sys::signalfd(signals)
    }

    fn read_signal(&self, source: BorrowedFd<'_>) -> io::Result<Option<Signal>> {
        sys::read_signal(source)
    }

    fn timer(&self, clock: ClockId, at: Timespec) -> Option<OwnedFd> {
        let clock = match clock {
            ClockId::Boottime => TimerfdClockId::Boottime,
            _ => TimerfdClockId::Monotonic,
        };
        let timer = timerfd_create(clock, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK).ok()?;

        // A value of zero would disarm the timer.
        let it_value = Timespec { tv_nsec: at.tv_nsec.max(1), ..at };
        let setting = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&timer, TimerfdTimerFlags::ABSTIME, &setting).ok()?;
        Some(timer)
    }

    fn parent_of(&self, pid: Pid) -> Option<Pid> {
        tree::read(pid)?.parent
    }

    fn start_time(&self, pid: Pid) -> Option<u64> {
        tree::read(pid).map(|process| process.started)
    }

    fn check_threads(&self) -> io::Result<()> {
        threads::check()
    }

    fn check_can_supervise(&self) -> io::Result<()> {
        // This only tries the call. `spawn` makes the wrapper a subreaper.
        set_child_subreaper(None).map_err(|error| {
            io::Error::other(format!(
                "this kernel, sandbox or emulator refuses PR_SET_CHILD_SUBREAPER: {error}"
            ))
        })
    }

    fn become_watchdog(&self, keep: [RawFd; 2]) {
        let _ = rustix::thread::set_name(WATCHDOG_NAME);
        if let Some(command_line) = sys::CommandLine::find() {
            command_line.replace(WATCHDOG_NAME);
        }

        sys::close_from(3, keep);
    }

    fn disable_core_dumps(&self) {
        let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    }
}

pub(super) fn edit_command_line(edit: impl FnOnce(&mut [u8])) {
    if let Some(command_line) = sys::CommandLine::find() {
        command_line.edit(edit);
    }
}
