//! The POSIX implementation. POSIX has no boot id and no file system types, so those two calls are
//! specific to the host.

use std::{
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};

use fencelock_core::ProcessId;
use rustix::{io::Errno, process::Pid};

use super::{Platform, RangeLocks};

pub(super) struct Portable;

impl Platform for Portable {
    fn boot_id(&self) -> io::Result<String> {
        #[cfg(target_os = "linux")]
        return super::linux::Linux.boot_id();
        #[cfg(target_os = "macos")]
        return super::sys::boot_session_uuid();
        #[cfg(not(any(target_os = "linux", target_os = "macos")))]
        Err(io::ErrorKind::Unsupported.into())
    }

    fn namespace(&self, _: &str) -> Option<u64> {
        Some(0)
    }

    fn current_process(&self) -> io::Result<ProcessId> {
        self.find_process(std::process::id())
    }

    fn find_process(&self, pid: u32) -> io::Result<ProcessId> {
        match i32::try_from(pid).ok().and_then(Pid::from_raw) {
            Some(id) if !self.has_exited(id, 0) => Ok(ProcessId { pid, started: 0 }),
            _ => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// A zombie or a reused pid counts as alive, so its lease lasts until the ttl expires.
    fn has_exited(&self, pid: Pid, _: u64) -> bool {
        rustix::process::test_kill_process(pid) == Err(Errno::SRCH)
    }

    #[cfg(target_os = "linux")]
    fn untrusted_file_system(&self, path: &Path) -> io::Result<Option<String>> {
        super::linux::Linux.untrusted_file_system(path)
    }

    #[cfg(not(target_os = "linux"))]
    fn untrusted_file_system(&self, path: &Path) -> io::Result<Option<String>> {
        let name = rustix::fs::statfs(path)?.f_fstypename.map(|byte| byte.to_ne_bytes()[0]);
        let name = std::ffi::CStr::from_bytes_until_nul(&name).map_err(io::Error::other)?;
        let name = name.to_string_lossy();

        if matches!(&*name, "apfs" | "hfs" | "tmpfs") {
            return Ok(None);
        }
        Ok(Some(format!("{name} file system")))
    }

    fn is_mounted_file(&self, _: &Path) -> bool {
        false
    }

    fn files_of_lockers(&self, _: u64) -> Vec<PathBuf> {
        Vec::new()
    }

    fn range_locks(&self) -> RangeLocks {
        RangeLocks::Process
    }

    fn short_path(&self, _: &OwnedFd, path: &Path) -> PathBuf {
        path.to_owned()
    }

    fn watch_removal(&self, _: &[&Path]) -> io::Result<OwnedFd> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
