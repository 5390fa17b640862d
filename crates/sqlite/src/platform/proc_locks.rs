//! Finds the processes that have a lock on a file, from Linux's `/proc/locks`.
//!
//! One read returns at most a page of that list. The next read resumes by position, so it skips an
//! entry if an earlier lock was released in between. The list is therefore read twice, with the
//! breaks between reads in different places. Both passes can still skip the same entry, for example
//! if dozens of locks are released meanwhile, or if one lock's many waiters fill most of a page.
//!
//! Listing the open files of every process would miss nothing, but it would slow each renewal in
//! proportion to the number of open files on the host.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, BufRead as _, BufReader, Read},
};

/// The smallest page size, which holds 60 to 75 entries.
const READ_SIZE: usize = 4096;

/// Returns the visible processes that have a lock on this inode number.
pub(super) fn lockers(inode: u64) -> BTreeSet<u32> {
    lockers_in(|| File::open("/proc/locks"), inode)
}

fn lockers_in<R: Read>(open: impl Fn() -> io::Result<R>, inode: u64) -> BTreeSet<u32> {
    let suffix = format!(":{inode}");

    let mut pids = BTreeSet::new();
    for first_read in [READ_SIZE, READ_SIZE / 2] {
        let Ok(lines) = open().and_then(|list| read_lines(list, first_read)) else { continue };
        pids.extend(lines.iter().filter_map(|line| locker(line, &suffix)));
    }
    pids
}

/// Reads `first_read` bytes, and then [`READ_SIZE`] at a time. `read_to_string` would add breaks.
fn read_lines(mut list: impl Read, first_read: usize) -> io::Result<Vec<String>> {
    let mut start = vec![0; first_read];
    let length = list.read(&mut start)?;
    let whole = start[..length].chain(list);

    BufReader::with_capacity(READ_SIZE, whole).lines().collect()
}

/// Returns the process in a line of the list, if the locked file ends with `inode_suffix`.
fn locker(line: &str, inode_suffix: &str) -> Option<u32> {
    // A line ends with `PID MAJOR:MINOR:INODE START END`.
    let mut fields = line.split_ascii_whitespace().rev().skip(2);
    let file = fields.next()?;
    let pid = fields.next()?;
    if file.ends_with(inode_suffix) { pid.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const LOCKS: u32 = 300;
    const RELEASED_BETWEEN_READS: u32 = 5;

    /// Stands in for the kernel's list while earlier locks are being released.
    /// Process N has the only lock on inode N.
    #[derive(Default)]
    struct ShrinkingList {
        position: u32,
        /// The rest of a line that the previous read has split.
        unread: VecDeque<u8>,
    }

    impl Read for ShrinkingList {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            while self.position < LOCKS && self.unread.len() < buffer.len() {
                let n = self.position;
                let line = format!("{n}: POSIX  ADVISORY  READ {n} fe:00:{n} 1073741826 EOF\n");
                self.unread.extend(line.bytes());
                self.position += 1;
            }

            self.position += RELEASED_BETWEEN_READS;
            self.unread.make_contiguous();
            self.unread.read(buffer)
        }
    }

    #[test]
    fn every_locker_is_found_while_other_locks_are_released() {
        for pid in 0..LOCKS {
            let found = lockers_in(|| Ok(ShrinkingList::default()), pid.into());
            assert_eq!(found, BTreeSet::from([pid]));
        }
    }

    #[test]
    fn a_file_without_locks_has_no_lockers() {
        let found = lockers_in(|| Ok(ShrinkingList::default()), LOCKS.into());
        assert_eq!(found, BTreeSet::new());
    }
}
