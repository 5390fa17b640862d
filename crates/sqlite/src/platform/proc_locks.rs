//! Finds the processes that have a lock on a file, from Linux's `/proc/locks`.
//!
//! One read returns at most a page of that list, which is about 75 entries. The next read resumes
//! by position, so it skips an entry if an earlier lock was released in between. The list is
//! therefore read twice, with the breaks between reads in different places. Both passes can skip
//! the same entry only if the list moves by dozens of entries meanwhile.
//!
//! Listing the open files of every process would miss nothing, but it would slow each renewal in
//! proportion to the number of open files on the host.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, BufRead as _, BufReader, Read},
};

const PAGE: usize = 4096;

/// Returns the visible processes that have a lock on this inode number.
pub(super) fn lockers(inode: u64) -> BTreeSet<u32> {
    lockers_in(|| File::open("/proc/locks"), inode)
}

fn lockers_in<R: Read>(open: impl Fn() -> io::Result<R>, inode: u64) -> BTreeSet<u32> {
    let suffix = format!(":{inode}");

    let mut pids = BTreeSet::new();
    for first_read in [PAGE, PAGE / 2] {
        let Ok(lines) = open().and_then(|list| read_lines(list, first_read)) else { continue };
        pids.extend(lines.iter().filter_map(|line| locker(line, &suffix)));
    }
    pids
}

/// Reads `first_read` bytes, and then whole pages. `read_to_string` would add more breaks.
fn read_lines(mut list: impl Read, first_read: usize) -> io::Result<Vec<String>> {
    let mut start = vec![0; first_read];
    let length = list.read(&mut start)?;
    let whole = start[..length].chain(list);

    BufReader::with_capacity(PAGE, whole).lines().collect()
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
    use super::*;

    const LOCKS: u32 = 300;
    const RELEASED_BETWEEN_READS: u32 = 5;

    /// Stands in for the kernel's list while earlier locks are being released.
    /// Process N has the only lock on inode N.
    #[derive(Default)]
    struct ShrinkingList {
        position: u32,
    }

    impl Read for ShrinkingList {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let limit = buffer.len().min(PAGE);

            let mut page = String::new();
            while self.position < LOCKS {
                let n = self.position;
                let line = format!("{n}: POSIX  ADVISORY  READ {n} fe:00:{n} 1073741826 EOF\n");
                if page.len() + line.len() > limit {
                    break;
                }
                page.push_str(&line);
                self.position += 1;
            }

            self.position += RELEASED_BETWEEN_READS;
            page.as_bytes().read(buffer)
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
