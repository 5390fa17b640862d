//! Detects overlapping holders independently of the lock store.
//!
//! Each holder enters the witness, which keeps three files in a directory:
//!
//! ```text
//! lock      held with a non-blocking flock(2) while inside; a refusal is an overlap
//! log       `begin ID BOOTTIME_NS` after the flock, `end ID BOOTTIME_NS` before its release
//! OVERLAP   one line for each refusal
//! ```
//!
//! The kernel releases the flock only when the last copy of its descriptor closes. Children inherit
//! it, so a process that outlives its killed parent still holds it. Log lines are appended
//! atomically, so their order is the order of events. The timestamps are informational, because a
//! shell has only 10 ms resolution. A killed process leaves a `begin` without an `end`, which is
//! not an overlap by itself.
//!
//! A process holds the flock after SIGKILL until it has exited. Code that kills a group must
//! therefore wait for it to exit before releasing the lock, or the witness reports an overlap.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::time::{ClockId, clock_gettime};

/// The exit status of a witnessed command that overlapped another.
pub const OVERLAP_EXIT: i32 = 99;

const SCRIPT: &str = include_str!("witness.sh");

/// A critical section that detects concurrent entries.
#[derive(Debug, Clone)]
pub struct Witness {
    directory: PathBuf,
}

/// An entry into the critical section, which ends on drop.
#[derive(Debug)]
#[must_use = "dropping the value is leaving"]
pub struct Inside {
    witness: Witness,
    lock: File,
    id: String,
}

/// The error for entering an occupied critical section.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Overlap {
    /// The ID of the refused entry.
    pub id: String,
}

/// A summary of the witness's files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verdict {
    /// The number of successful entries.
    pub entries: usize,
    /// The entries that have not ended, because they were killed or are still running.
    pub unfinished: Vec<String>,
    /// A description of each overlap.
    pub overlaps: Vec<String>,
}

impl Witness {
    /// Creates a witness in an existing directory, which all contenders must share.
    ///
    /// # Panics
    ///
    /// Panics if the directory cannot be written.
    #[must_use]
    pub fn in_directory(directory: &Path) -> Self {
        let witness = Self { directory: directory.to_owned() };
        std::fs::write(witness.script(), SCRIPT)
            .unwrap_or_else(|e| panic!("cannot write to {}: {e}", directory.display()));
        witness
    }

    /// Enters the critical section. A unique suffix is added to `id`, so it can be reused.
    ///
    /// # Errors
    ///
    /// Returns an error if the section is occupied, and records the overlap for [`check`].
    ///
    /// # Panics
    ///
    /// Panics if the files cannot be written, or the `id` is empty or has white space.
    pub fn enter(&self, id: &str) -> Result<Inside, Overlap> {
        static ENTRIES: AtomicU64 = AtomicU64::new(0);
        assert!(!id.is_empty() && !id.contains(char::is_whitespace), "not an id: {id:?}");
        let entry = ENTRIES.fetch_add(1, Ordering::Relaxed);
        let id = format!("{id}.{}.{entry}", std::process::id());
        let lock = append(&self.directory.join("lock"));
        if lock.try_lock().is_err() {
            write_line(&self.directory.join("OVERLAP"), &format!("{id} {}", boottime_ns()));
            return Err(Overlap { id });
        }
        write_line(&self.directory.join("log"), &format!("begin {id} {}", boottime_ns()));
        Ok(Inside { witness: self.clone(), lock, id })
    }

    /// Returns the arguments to put before a command so that it and its children run under the
    /// witness.
    ///
    /// The command's exit status is propagated. [`OVERLAP_EXIT`] means that the section was
    /// occupied and the command did not run.
    ///
    /// # Panics
    ///
    /// Panics if `id` is empty or contains whitespace, or the directory's path is not UTF-8.
    #[must_use]
    pub fn argv(&self, id: &str) -> Vec<String> {
        assert!(!id.is_empty() && !id.contains(char::is_whitespace), "not an id: {id:?}");
        let text = |path: &Path| path.to_str().expect("a directory in UTF-8").to_owned();
        // Run the script with `sh`, because a newly written file cannot always be executed.
        vec!["sh".to_owned(), text(&self.script()), text(&self.directory), id.to_owned()]
    }

    /// Returns the directory.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns whether the critical section is occupied.
    ///
    /// This briefly takes the flock, which would refuse a concurrent entry. Call it only when no
    /// contender is about to enter.
    ///
    /// # Panics
    ///
    /// Panics if the lock file cannot be opened.
    #[must_use]
    pub fn is_occupied(&self) -> bool {
        // A shared lock keeps concurrent checks from seeing each other as holders.
        let lock = append(&self.directory.join("lock"));
        let free = lock.try_lock_shared().is_ok();
        let _ = lock.unlock();
        !free
    }

    /// See [`check`].
    ///
    /// # Panics
    ///
    /// Panics under the same conditions as [`check`].
    #[must_use]
    pub fn check(&self) -> Verdict {
        check(&self.directory)
    }

    fn script(&self) -> PathBuf {
        self.directory.join("inside.sh")
    }
}

impl Inside {
    /// Returns the unique id of this entry.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }
}

impl Drop for Inside {
    fn drop(&mut self) {
        let line = format!("end {} {}", self.id, boottime_ns());
        write_line(&self.witness.directory.join("log"), &line);
        // Unlock explicitly, because a child that is being forked may share the descriptor.
        let _ = self.lock.unlock();
    }
}

impl Verdict {
    /// Asserts that there was at least one entry and no overlap.
    ///
    /// # Panics
    ///
    /// Panics if the assertion fails.
    #[track_caller]
    pub fn assert_exclusive(&self) {
        assert!(self.overlaps.is_empty(), "holders overlapped: {:#?}", self.overlaps);
        assert!(self.entries > 0, "the witness was never entered");
    }
}

/// Summarises the files in a witness directory.
///
/// An overlap is a refused flock, or an entry that began between another's `begin` and `end`. The
/// latter can happen only if the witness itself is broken.
///
/// # Panics
///
/// Panics if the files cannot be read or the log is malformed.
#[must_use]
pub fn check(directory: &Path) -> Verdict {
    let refused = read(&directory.join("OVERLAP"));
    let mut overlaps: Vec<String> =
        refused.lines().map(|line| format!("refused: {line}")).collect();
    let log = read(&directory.join("log"));
    let events: Vec<(&str, &str)> = log.lines().map(parse).collect();
    let ended: BTreeSet<&str> =
        events.iter().filter(|(verb, _)| *verb == "end").map(|(_, id)| *id).collect();
    let mut entries = 0;
    let mut unfinished = Vec::new();
    let mut inside: BTreeSet<&str> = BTreeSet::new();
    for (verb, id) in events {
        if verb == "end" {
            assert!(inside.remove(id), "the log has an end without a begin: {id}");
            continue;
        }
        entries += 1;
        if !ended.contains(id) {
            unfinished.push(id.to_owned());
        }
        overlaps.extend(
            inside
                .iter()
                .filter(|other| ended.contains(*other))
                .map(|other| format!("{id} began while {other} was inside")),
        );
        inside.insert(id);
    }
    Verdict { entries, unfinished, overlaps }
}

fn parse(line: &str) -> (&str, &str) {
    let words: Vec<&str> = line.split(' ').collect();
    match words[..] {
        [verb @ ("begin" | "end"), id, time] if time.parse::<u64>().is_ok() => (verb, id),
        _ => panic!("not a line of a witness log: {line:?}"),
    }
}

fn read(path: &Path) -> String {
    match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(e) if e.kind() == ErrorKind::NotFound => String::new(),
        Err(e) => panic!("cannot read {}: {e}", path.display()),
    }
}

fn append(path: &Path) -> File {
    OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)
        .unwrap_or_else(|e| panic!("cannot open {}: {e}", path.display()))
}

/// Appends a line in one write, so that lines from different processes do not interleave.
fn write_line(path: &Path, line: &str) {
    append(path)
        .write_all(format!("{line}\n").as_bytes())
        .unwrap_or_else(|e| panic!("cannot write {}: {e}", path.display()));
}

fn boottime_ns() -> u64 {
    #[cfg(target_os = "linux")]
    let now = clock_gettime(ClockId::Boottime);
    #[cfg(not(target_os = "linux"))]
    let now = clock_gettime(ClockId::Monotonic);

    let seconds = u64::try_from(now.tv_sec).expect("the time since the boot is not negative");
    let nanos = u64::try_from(now.tv_nsec).expect("the nanoseconds are not negative");
    seconds * 1_000_000_000 + nanos
}
