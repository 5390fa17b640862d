//! The Linux implementation: `/proc`, inotify and open file description locks.

use std::{
    fs, io,
    os::fd::{AsRawFd as _, OwnedFd},
    path::{Path, PathBuf},
};

use fencelock_core::ProcessId;
use rustix::{
    fs::{
        AtFlags, CWD, StatxAttributes, StatxFlags,
        inotify::{self, CreateFlags, WatchFlags},
    },
    io::Errno,
    process::Pid,
};

use super::{Platform, RangeLocks, proc_locks};

pub(super) struct Linux;

impl Platform for Linux {
    fn boot_id(&self) -> io::Result<String> {
        fs::read_to_string("/proc/sys/kernel/random/boot_id")
    }

    fn namespace(&self, kind: &str) -> Option<u64> {
        rustix::fs::stat(format!("/proc/self/ns/{kind}")).ok().map(|stat| stat.st_ino)
    }

    fn current_process(&self) -> io::Result<ProcessId> {
        let pid = std::process::id();
        let pid_in_proc = fs::read_link("/proc/self")?;
        if pid_in_proc.as_os_str() != pid.to_string().as_str() {
            return Err(io::Error::other("/proc belongs to another pid namespace"));
        }
        self.find_process(pid)
    }

    fn find_process(&self, pid: u32) -> io::Result<ProcessId> {
        let stat = fs::read(format!("/proc/{pid}/stat"))?;
        let stat = Stat::parse(&stat).ok_or_else(|| io::Error::other("cannot parse /proc"))?;
        Ok(ProcessId { pid, started: stat.started })
    }

    fn has_exited(&self, pid: Pid, started: u64) -> bool {
        match fs::read(format!("/proc/{pid}/stat")) {
            Ok(stat) => {
                Stat::parse(&stat).is_some_and(|stat| stat.started != started || stat.ended)
            }
            // `hidepid` also hides running processes of other users; for those, kill returns EPERM.
            Err(error) => {
                is_missing(&error) && rustix::process::test_kill_process(pid) == Err(Errno::SRCH)
            }
        }
    }

    fn untrusted_file_system(&self, path: &Path) -> io::Result<Option<String>> {
        let stat = rustix::fs::statfs(path)?;
        // The type of the field differs between architectures; the numbers have 32 bits.
        #[allow(clippy::unnecessary_cast, clippy::cast_sign_loss, clippy::cast_possible_truncation)]
        Ok(untrusted(stat.f_type as u64 as u32))
    }

    /// Always `false` before Linux 5.8.
    fn is_mounted_file(&self, path: &Path) -> bool {
        rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::empty())
            .is_ok_and(|stat| stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
    }

    fn files_of_lockers(&self, inode: u64) -> Vec<PathBuf> {
        let mut files = Vec::new();
        for pid in proc_locks::lockers(inode) {
            let Ok(descriptors) = fs::read_dir(format!("/proc/{pid}/fd")) else { continue };
            for descriptor in descriptors.flatten() {
                if let Ok(file) = fs::read_link(descriptor.path()) {
                    files.push(file);
                }
            }
        }
        files
    }

    fn range_locks(&self) -> RangeLocks {
        RangeLocks::Description
    }

    fn short_path(&self, folder: &OwnedFd, _: &Path) -> PathBuf {
        format!("/proc/self/fd/{}", folder.as_raw_fd()).into()
    }

    fn watch_removal(&self, paths: &[&Path]) -> io::Result<OwnedFd> {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        let removal = WatchFlags::ATTRIB | WatchFlags::MOVE_SELF | WatchFlags::DELETE_SELF;
        for path in paths {
            inotify::add_watch(&events, *path, removal)?;
        }
        Ok(events)
    }
}

/// Magic numbers from `linux/magic.h`, except that of ZFS, which is from OpenZFS.
const TRUSTED: [u32; 8] = [
    0xef53,      // ext2, ext3, ext4
    0x5846_5342, // xfs
    0x9123_683e, // btrfs
    0x0102_1994, // tmpfs
    0xf2f5_2010, // f2fs
    0x794c_7630, // overlayfs
    0x2fc1_2fc1, // zfs
    0xca45_1a4e, // bcachefs
];

const REFUSED: [(u32, &str); 8] = [
    (0x6573_5546, "FUSE"),
    (0x0102_1997, "9p"),
    (0x6a65_6a63, "virtiofs"),
    (0x6969, "NFS"),
    (0xff53_4d42, "CIFS"),
    (0xfe53_4d42, "SMB"),
    (0x00c3_6400, "Ceph"),
    (0x9fa0, "proc"),
];

fn untrusted(magic: u32) -> Option<String> {
    if TRUSTED.contains(&magic) {
        return None;
    }

    Some(match REFUSED.iter().find(|(refused, _)| *refused == magic) {
        Some((_, name)) => format!("{name} file system"),
        None => format!("file system of unknown type {magic:#x}"),
    })
}

fn is_missing(error: &io::Error) -> bool {
    // A read fails with `ESRCH` if the process exits after the open.
    error.kind() == io::ErrorKind::NotFound
        || error.raw_os_error() == Some(Errno::SRCH.raw_os_error())
}

/// The fields of `/proc/<pid>/stat` that matter here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stat {
    /// A zombie without living threads, or dead.
    ended: bool,
    /// Field 22: clock ticks since boot.
    started: u64,
}

impl Stat {
    fn parse(stat: &[u8]) -> Option<Self> {
        // The fields' numbers in proc(5).
        const STATE: usize = 3;
        const THREADS: usize = 20;
        const START_TIME: usize = 22;

        // The command name is in parentheses and may hold anything, parentheses too.
        let name_end = stat.iter().rposition(|&byte| byte == b')')?;
        let from_state = std::str::from_utf8(&stat[name_end + 1..]).ok()?;
        let field = |number: usize| from_state.split_ascii_whitespace().nth(number - STATE);

        let state = field(STATE)?;
        let threads: u64 = field(THREADS).and_then(|text| text.parse().ok())?;
        let started = field(START_TIME).and_then(|text| text.parse().ok())?;

        // An exited main thread is also a zombie while the process's other threads still run.
        let ended = matches!(state, "X" | "x") || (state == "Z" && threads <= 1);
        Some(Self { ended, started })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_file_systems_are_trusted() {
        for trusted in [0xef53, 0x5846_5342, 0x9123_683e, 0x0102_1994, 0x794c_7630] {
            assert_eq!(untrusted(trusted), None, "{trusted:#x}");
        }
        for (refused, name) in REFUSED {
            assert!(untrusted(refused).expect("refused").contains(name));
        }
        assert!(untrusted(0x1234_5678).expect("unknown").contains("unknown type 0x12345678"));
    }

    fn line(state: &str, threads: u32) -> Vec<u8> {
        let zeros = |count: usize| vec!["0"; count].join(" ");
        format!("42 (a) b (c)) {state} {} {threads} 0 987 {}", zeros(16), zeros(30)).into_bytes()
    }

    #[test]
    fn a_command_name_with_parentheses_is_skipped() {
        assert_eq!(Stat::parse(&line("S", 1)), Some(Stat { ended: false, started: 987 }));
    }

    #[test]
    fn a_zombie_has_ended_unless_other_threads_live() {
        assert_eq!(Stat::parse(&line("Z", 1)).map(|stat| stat.ended), Some(true));
        assert_eq!(Stat::parse(&line("Z", 2)).map(|stat| stat.ended), Some(false));
        assert_eq!(Stat::parse(&line("X", 0)).map(|stat| stat.ended), Some(true));
    }

    #[test]
    fn malformed_stat_is_rejected() {
        for text in ["", "1 (x", "1 (x) S", "1 (x) S 0 0 0"] {
            assert_eq!(Stat::parse(text.as_bytes()), None, "{text}");
        }
    }
}
