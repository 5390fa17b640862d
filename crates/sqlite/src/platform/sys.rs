//! System calls that have no safe wrapper. This is the crate's only unsafe code.
#![allow(unsafe_code)]

use std::{
    ffi::{CString, c_int},
    fs::File,
    io,
    ops::Range,
    os::fd::{AsRawFd as _, OwnedFd},
};

/// The owner of a byte-range lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RangeLocks {
    /// The process. It loses its locks when it closes any descriptor of the file.
    Process,
    /// The open file description. Closing other descriptors has no effect.
    #[cfg(target_os = "linux")]
    Description,
}

impl RangeLocks {
    /// Takes a read lock without waiting.
    pub(crate) fn lock_shared(self, file: &File, bytes: Range<i32>) -> io::Result<()> {
        let command = match self {
            Self::Process => libc::F_SETLK,
            #[cfg(target_os = "linux")]
            Self::Description => libc::F_OFD_SETLK,
        };
        fcntl(file, command, libc::F_RDLCK, bytes).map(drop)
    }

    /// Returns the first byte of a lock that another owner holds within `bytes`, if there is one.
    pub(crate) fn find(self, file: &File, bytes: Range<i32>) -> io::Result<Option<libc::off_t>> {
        let command = match self {
            Self::Process => libc::F_GETLK,
            #[cfg(target_os = "linux")]
            Self::Description => libc::F_OFD_GETLK,
        };

        let lock = fcntl(file, command, libc::F_WRLCK, bytes)?;
        if i64::from(lock.l_type) == i64::from(libc::F_UNLCK) {
            return Ok(None);
        }
        Ok(Some(lock.l_start))
    }
}

fn fcntl(
    file: &File,
    command: c_int,
    kind: impl Into<c_int>,
    bytes: Range<i32>,
) -> io::Result<libc::flock> {
    // SAFETY: `flock` consists of integers. A zero `l_whence` is SEEK_SET.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = kind.into().try_into().map_err(io::Error::other)?;
    lock.l_start = bytes.start.into();
    lock.l_len = (bytes.end - bytes.start).into();

    // SAFETY: the descriptor is open, and every locking command takes a pointer to one `flock`.
    check(unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) })?;
    Ok(lock)
}

/// Sets the permissions of an entry in `folder` without following a symbolic link.
pub(crate) fn chmod_no_follow(folder: &OwnedFd, name: &str, mode: libc::mode_t) -> io::Result<()> {
    let name = CString::new(name)?;
    // SAFETY: the descriptor is open and `name` is NUL-terminated.
    check(unsafe {
        libc::fchmodat(folder.as_raw_fd(), name.as_ptr(), mode, libc::AT_SYMLINK_NOFOLLOW)
    })
}

/// Returns the UUID that macOS generates at each boot.
#[cfg(target_os = "macos")]
pub(super) fn boot_session_uuid() -> io::Result<String> {
    let mut text = [0_u8; 64];
    let mut length = text.len();
    // SAFETY: `text` is valid for `length` bytes, and a null new value makes this a read.
    check(unsafe {
        let name = c"kern.bootsessionuuid".as_ptr();
        libc::sysctlbyname(name, text.as_mut_ptr().cast(), &raw mut length, std::ptr::null_mut(), 0)
    })?;
    Ok(String::from_utf8_lossy(&text).trim_end_matches('\0').to_owned())
}

fn check(result: c_int) -> io::Result<()> {
    if result == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
