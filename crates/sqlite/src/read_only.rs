//! Tells a read-only file system from missing permissions, which SQLite reports in the same way.

use std::path::Path;

use rustix::{fs::StatVfsMountFlags, io::Errno};

pub(crate) const CAUSE: &str = "the file system is read-only";

pub(crate) const REMEDY: &str = "mount the file's whole folder read-write (under systemd, list it \
    in ReadWritePaths=), or give all clients a path on a writable file system";

/// Returns whether the database or its log is, or would be created, on a read-only mount.
pub(crate) fn affects(file: &Path) -> bool {
    // SQLite keeps its log beside the target of a symbolic link.
    let file = file.canonicalize().unwrap_or_else(|_| file.to_owned());
    ["", "-wal", "-shm"].into_iter().any(|suffix| {
        let mut path = file.as_os_str().to_owned();
        path.push(suffix);
        is_read_only(Path::new(&path))
    })
}

/// Returns whether `path`, or its nearest ancestor if it is missing, is on a read-only mount.
pub(crate) fn is_read_only(path: &Path) -> bool {
    for ancestor in path.ancestors() {
        match rustix::fs::statvfs(ancestor) {
            Ok(stat) => return stat.f_flag.contains(StatVfsMountFlags::RDONLY),
            Err(Errno::NOENT) => {}
            // A folder that this user cannot enter may contain a writable mount.
            Err(_) => return false,
        }
    }
    false
}
