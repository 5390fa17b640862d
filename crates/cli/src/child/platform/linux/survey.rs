//! Remembers a command's process groups, so that a kill does not have to search for them first.
//!
//! Killing thousands of processes wakes them all, and the killer then waits for a CPU until they
//! have exited. The groups are therefore killed from the smallest to the largest.

use std::collections::HashMap;

use rustix::process::{Pid, Signal, kill_process_group};

use super::sweep::has_private_group;
use super::tree::{is_helper, refresh};
use crate::child::tree::Process;

/// Sizes that differ by less than this count as equal, so that the command usually dies first.
const SIZE_STEP: usize = 64;

/// One member of each group that only descendants are in, in the order in which to kill them.
#[derive(Default)]
pub(super) struct Survey(Vec<Process>);

/// The living processes of one process group.
struct Group<'a> {
    size: usize,
    /// The leader, or another member if the leader has gone.
    member: &'a Process,
}

impl Survey {
    pub(super) fn of(members: &[Process], command: Pid) -> Self {
        let mut groups = HashMap::new();
        for process in members.iter().filter(|process| process.is_alive) {
            let group = groups.entry(process.group).or_insert(Group { size: 0, member: process });
            group.size += 1;

            let is_leader = process.group == Some(process.pid);
            if is_leader {
                group.member = process;
            }
        }

        let mut groups: Vec<_> = groups.into_values().collect();
        groups.retain(|group| has_private_group(group.member) && !is_helper(group.member));
        groups.sort_by_key(|group| {
            let size_class = group.size / SIZE_STEP;
            let command_first = if group.member.group == Some(command) { 0 } else { 1 };
            (size_class, command_first)
        });
        Self(groups.into_iter().map(|group| *group.member).collect())
    }

    /// Kills each group that still has its member, which shows that its id has not been reused.
    pub(super) fn kill(self) {
        for member in &self.0 {
            if let Some(group) = refresh(member).and_then(|now| now.group)
                && member.group == Some(group)
            {
                let _ = kill_process_group(group, Signal::KILL);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_groups_come_last_and_the_command_first_among_equals() {
        // No process has such a pid.
        let pid = |offset| Pid::from_raw(10_000_000 + offset).expect("a pid");
        let group = |leader: i32, size: i32| {
            (leader..leader + size).rev().map(move |member| Process {
                pid: pid(member),
                parent: None,
                group: Some(pid(leader)),
                is_alive: true,
                started: 0,
            })
        };
        for (command_size, order) in [(3, [0, 5_000, 6_000]), (2_000, [5_000, 6_000, 0])] {
            let members = group(6_000, 200).chain(group(5_000, 2)).chain(group(0, command_size));
            let survey = Survey::of(&members.collect::<Vec<_>>(), pid(0));
            let leaders: Vec<_> = survey.0.iter().map(|member| member.pid).collect();
            assert_eq!(leaders, order.map(pid));
        }
    }
}
