//! Kills the descendants of a process while it searches for them.
//!
//! Reading thousands of processes from `/proc` takes longer than the kill margin. A sweep therefore
//! kills each process group as soon as it finds it, and visits the members of killed groups last.

use std::collections::{HashSet, VecDeque};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};

use super::tree::{children, is_helper, read};
use crate::child::sys::{group_of, session_of};
use crate::child::tree::{NotPermitted, Process};

/// Bounds a sweep, because a process that may not be signalled can fork for ever.
const ROUNDS_MAX: u32 = 24;

/// One pass over the descendants of `root`.
pub(super) struct Sweep {
    root: Pid,
    seen: HashSet<Pid>,
    killed_groups: HashSet<Pid>,
    /// The processes to visit. Those that may still be running come first.
    pending: VecDeque<Pid>,
    result: Result<(), NotPermitted>,
}

impl Sweep {
    /// Prepares a sweep. The caller has already killed `killed_group`.
    pub(super) fn new(root: Pid, killed_group: Option<Pid>) -> Self {
        Self {
            root,
            seen: HashSet::from([root]),
            killed_groups: killed_group.into_iter().collect(),
            pending: VecDeque::new(),
            result: Ok(()),
        }
    }

    /// Kills every descendant. Returns `None` if the kernel does not list children.
    pub(super) fn run(mut self) -> Option<Result<(), NotPermitted>> {
        // The children of a killed process move to the root, so its list is read in every round.
        // Doubling the rounds finds them early without rereading a long list too often.
        for round in 0..ROUNDS_MAX {
            let limit = 2_usize.pow(round);
            let visited = self.round(limit)?;
            if visited == 0 {
                break;
            }
        }
        Some(self.result)
    }

    /// Visits up to `limit` processes, and returns how many there were.
    fn round(&mut self, limit: usize) -> Option<usize> {
        let children = children(self.root)?;
        self.enqueue(children);

        let mut visited = 0;
        while visited < limit
            && let Some(pid) = self.pending.pop_front()
        {
            self.visit(pid);
            visited += 1;
        }
        Some(visited)
    }

    fn enqueue(&mut self, pids: Vec<Pid>) {
        for pid in pids {
            let is_new = self.seen.insert(pid);
            if !is_new {
                continue;
            }

            if group_of(pid).is_some_and(|group| self.killed_groups.contains(&group)) {
                self.pending.push_back(pid);
            } else {
                self.pending.push_front(pid);
            }
        }
    }

    fn visit(&mut self, pid: Pid) {
        let Some(process) = read(pid) else { return };
        // An unknown parent means that the pid was reused after it was listed.
        let is_descendant = process.parent.is_some_and(|parent| self.seen.contains(&parent));
        if !process.is_alive || !is_descendant {
            return;
        }

        let children = children(pid).unwrap_or_default();
        self.kill(&process);
        self.enqueue(children);
    }

    fn kill(&mut self, process: &Process) {
        let is_helper = is_helper(process);
        if !is_helper
            && let Some(group) = process.group
            && has_private_group(process)
        {
            let is_new = self.killed_groups.insert(group);
            if is_new {
                let _ = kill_process_group(group, Signal::KILL);
            }
        }

        // Signalling a group does not report the members that were spared.
        let signal = if is_helper { Signal::CONT } else { Signal::KILL };
        if kill_process(process.pid, signal) == Err(Errno::PERM) {
            self.result = Err(NotPermitted);
        }
    }
}

/// Returns whether a descendant created the group of `process`. Within the wrapper's session, a
/// descendant can also join an unrelated group, such as that of the script around the wrapper.
pub(super) fn has_private_group(process: &Process) -> bool {
    let is_leader = process.group == Some(process.pid);
    is_leader || is_in_other_session(process)
}

pub(super) fn is_in_other_session(process: &Process) -> bool {
    let Some(session) = session_of(process.pid) else { return false };
    session_of(getpid()) != Some(session)
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use fencelock_testkit::process::group_members;
    use fencelock_testkit::{Process, eventually};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(30);

    /// Starts a shell in its own group. `$IDLE` starts 100 idle processes.
    fn start(script: &str) -> (Process, Pid) {
        let mut command = Command::new("sh");
        command.args(["-c", script]).env("IDLE", "for i in $(seq 100); do sleep 60 & done");
        let mut root = Process::spawn(command);
        root.wait_for_stdout(LIMIT, "\n");
        let pid = Pid::from_raw(root.pid().cast_signed()).expect("a pid");
        (root, pid)
    }

    #[test]
    fn first_visit_kills_a_detached_group_among_killed_processes() {
        let script = r#"eval "$IDLE"; setsid sh -c 'eval "$IDLE"; echo $$; wait' & wait"#;
        let (root, pid) = start(script);
        let detached = root.stdout().trim().parse().expect("a pid");
        assert_eq!(Sweep::new(pid, group_of(pid)).round(1), Some(1));
        eventually(LIMIT, "the detached group is dead", || group_members(detached).is_empty());
    }

    #[test]
    fn group_that_no_descendant_created_is_spared() {
        let (mut root, pid) = start("sleep 60 & echo started; wait; echo survived");
        assert!(matches!(Sweep::new(pid, None).run(), Some(Ok(()))));
        root.wait_for_stdout(LIMIT, "survived");
    }
}
