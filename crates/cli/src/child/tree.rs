//! A command and its descendants, including those that left its process group.

use std::collections::HashMap;
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal};

use super::clock::Deadline;

/// A command and its ancestors.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lineage {
    pub(super) wrapper: Pid,
    /// The reaper on Linux, and the wrapper elsewhere.
    pub(super) parent: Pid,
    /// Also the id of the command's process group.
    pub(super) command: Pid,
}

/// Where a descendant runs, relative to the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// In the command's process group.
    Group,
    /// In another group of the command's session, as under `timeout`.
    Subgroup,
    /// In another session, as a daemon is.
    Outside,
}

/// The part of a [`Tree`] that an operation applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// The command's process group.
    Group,
    /// The descendants in other groups of its session.
    Subgroups,
    /// The group and the subgroups.
    Session,
    /// The descendants outside the group.
    Detached,
    /// The group and every other descendant.
    All,
}

impl Scope {
    pub(super) fn includes(self, place: Place) -> bool {
        match self {
            Self::Group => place == Place::Group,
            Self::Subgroups => place == Place::Subgroup,
            Self::Session => place != Place::Outside,
            Self::Detached => place != Place::Group,
            Self::All => true,
        }
    }
}

/// A process and the file that it runs. A tool that a script starts with `exec` is a new program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Program {
    pub(super) pid: Pid,
    /// As in [`Process`]. It tells the users of one pid apart.
    pub(super) started: u64,
    /// The inode of the executable, if it is known.
    pub(super) executable: Option<u64>,
}

/// A process could not be signalled because it belongs to another user.
#[derive(Clone, Copy, Debug)]
pub(super) struct NotPermitted;

/// Finds and signals the processes of one command.
pub(super) trait Tree {
    /// Signals every process in `scope` that may be signalled.
    fn signal(&mut self, scope: Scope, signal: Signal) -> Result<(), NotPermitted>;

    /// Counts the processes in `scope` that have not exited. Returns at least 1 when unsure.
    fn living(&mut self, scope: Scope) -> usize;

    /// Lists the programs that a TERM to `scope` reaches. Returns `None` if they cannot be found.
    fn programs(&self, scope: Scope) -> Option<Vec<Program>>;

    /// Returns whether a member of the group is known to be suspended for using the terminal.
    fn waits_for_terminal(&self) -> bool {
        false
    }

    /// Records the current descendants, if they could not be found after their parents exit.
    fn remember(&mut self) {}

    /// Searches for descendants until `until` at most, so that an imminent kill is quick.
    fn prepare_kill(&mut self, _until: Deadline) {}

    /// Returns whether a kill suspends the processes while it searches for descendants.
    fn suspends(&self) -> bool {
        false
    }

    /// Kills every process and blocks until none is left.
    fn kill_and_wait(&mut self) {
        let mut pause = Duration::ZERO;
        loop {
            // Processes of other users can only be waited for.
            let _ = self.signal(Scope::All, Signal::KILL);
            if self.living(Scope::All) == 0 {
                return;
            }

            pause = next_pause(pause);
            thread::sleep(pause);
        }
    }
}

/// Backs off between scans: most processes exit at once, and a scan reads the whole process table.
pub(super) fn next_pause(last: Duration) -> Duration {
    (last * 2).clamp(Duration::from_millis(1), Duration::from_millis(200))
}

/// One row of the process table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: Pid,
    pub(super) parent: Option<Pid>,
    pub(super) group: Option<Pid>,
    /// `false` for a zombie.
    pub(super) is_alive: bool,
    /// Clock ticks since boot, or 0 if unknown.
    pub(super) started: u64,
}

/// Returns the rows of `table` that match `is_root`, and all their descendants.
pub(super) fn with_descendants(
    table: &[Process],
    is_root: impl Fn(&Process) -> bool,
) -> Vec<Process> {
    let (mut found, rest): (Vec<_>, Vec<_>) = table.iter().copied().partition(is_root);
    let mut children: HashMap<_, Vec<_>> = HashMap::new();
    for process in rest {
        children.entry(process.parent).or_default().push(process);
    }

    let mut next = 0;
    while let Some(parent) = found.get(next).map(|process| process.pid) {
        if let Some(children) = children.remove(&Some(parent)) {
            found.extend(children);
        }
        next += 1;
    }
    found
}

/// Parses a pid. Returns `None` for the 0 and -1 that stand for no process.
pub(super) fn parse_pid(text: &str) -> Option<Pid> {
    text.parse().ok().filter(|raw| *raw > 0).and_then(Pid::from_raw)
}
