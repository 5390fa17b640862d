//! Creates the store's files and folders with the right owner and permissions.
//!
//! What root creates in another user's folder belongs to that user. Otherwise a single command run
//! with `sudo` would shut the service out.

use std::{
    fs::{self, File, Metadata},
    io,
    os::fd::AsFd,
    os::unix::fs::{
        DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown,
    },
    path::Path,
};

use rustix::fs::{Mode, OFlags};

use crate::file::path;

const GROUP_WRITE: u32 = 0o020;
const OTHERS_WRITE: u32 = 0o002;
const SETGID: u32 = 0o2000;

/// Creates a private folder and its missing ancestors.
pub(crate) fn create_folder(folder: &Path) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }

    let parent = path::folder(folder);
    create_folder(parent)?;
    match fs::DirBuilder::new().mode(0o700).create(folder) {
        Err(_) if folder.is_dir() => return Ok(()),
        other => other?,
    }

    if is_root() {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let created = rustix::fs::open(folder, flags, Mode::empty())?;
        let parent = parent.metadata()?;
        inherit_owner(&File::from(created), &parent);
    }
    Ok(())
}

/// Creates a file that is private or, in a group folder, shared with the group. Ignores the umask.
///
/// A group folder is writable by its group but not by everyone, and either has the setgid bit or
/// belongs to another user. Group write permission alone is often just the result of umask 002.
pub(crate) fn create_file(path: &Path, folder: &Metadata) -> io::Result<()> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    if is_root() {
        inherit_owner(&file, folder);
    }

    let created = file.metadata()?;
    let is_deliberate =
        folder.mode() & SETGID != 0 || created.uid() != folder.uid() || is_delegated(folder);
    let is_shared = is_group_writable(folder) && created.gid() == folder.gid() && is_deliberate;

    let mode = if is_shared { 0o660 } else { 0o600 };
    file.set_permissions(fs::Permissions::from_mode(mode))
}

/// Returns whether root's folder is writable by another group, which happens only on purpose.
pub(crate) fn is_delegated(folder: &Metadata) -> bool {
    folder.uid() == 0 && folder.gid() != 0 && folder.mode() & GROUP_WRITE != 0
}

/// Returns whether creating the file would give root a path that any other user could have used.
pub(crate) fn would_exclude_others(file: &Path) -> bool {
    let nearest = path::folder(file).ancestors().find_map(|folder| folder.metadata().ok());
    let is_roots_public_folder =
        nearest.is_some_and(|folder| folder.uid() == 0 && folder.mode() & OTHERS_WRITE != 0);
    is_root() && is_roots_public_folder
}

fn inherit_owner(created: &File, folder: &Metadata) {
    if folder.uid() != 0 || is_group_writable(folder) {
        // A container may not allow this. The file then stays with root, which can still use it.
        let _ = set_owner(created, Some(folder.uid()), folder.gid());
    }
}

/// Gives `file` to `group` and to any `user`, unless they have it already.
pub(crate) fn set_owner(file: impl AsFd, user: Option<u32>, group: u32) -> io::Result<()> {
    // A sandbox can kill the process for any call of `fchown`, even one that changes nothing.
    let current = rustix::fs::fstat(&file)?;
    if current.st_gid == group && user.is_none_or(|user| current.st_uid == user) {
        return Ok(());
    }

    fchown(file, user, Some(group))
}

fn is_group_writable(folder: &Metadata) -> bool {
    folder.mode() & (GROUP_WRITE | OTHERS_WRITE) == GROUP_WRITE
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}
