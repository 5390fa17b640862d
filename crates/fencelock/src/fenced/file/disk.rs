//! Creates, replaces and removes files durably, without changing who may use them.

use std::{
    fs::{self, File, Metadata, OpenOptions, Permissions},
    io::{self, ErrorKind, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown},
    path::Path,
};

const OWNER_BITS: u32 = 0o700;
const READ_BITS: u32 = 0o444;

/// Opens the lock file of the file `protected`, creating it if necessary.
pub(super) fn open_lock(path: &Path, protected: &Path) -> io::Result<File> {
    match create_beside(path, protected) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        created => return created,
    }

    // Another user may own it. Only a network file system needs write access for the lock.
    match OpenOptions::new().write(true).open(path) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => File::open(path),
        opened => opened,
    }
}

/// Writes `content` to `temporary` and renames it to `target`, whose mode and owner it keeps.
pub(super) fn replace_durably(
    target: &Path,
    temporary: &Path,
    content: &[u8],
    protected: &Path,
) -> io::Result<()> {
    // A file that a crash left behind may be read-only, or open in another user's process.
    if_found(fs::remove_file(temporary))?;

    let before = if_found(fs::metadata(target))?;
    let mut file = match &before {
        // Whoever opens the file can read it later, so it admits nobody else until its group is set.
        Some(before) => create_with_mode(temporary, before.mode() & OWNER_BITS)?,
        None => create_beside(temporary, protected)?,
    };

    file.write_all(content)?;
    if let Some(before) = &before {
        set_access(&file, before, before.mode())?;
    }

    file.sync_all()?;
    fs::rename(temporary, target)?;
    sync_folder(target)
}

fn create_with_mode(path: &Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(mode).open(path)
}

/// Creates a file that the readers of `protected` can read, whatever this process's umask.
fn create_beside(path: &Path, protected: &Path) -> io::Result<File> {
    let file = File::create_new(path)?;
    let Some(model) = if_found(fs::metadata(protected))? else { return Ok(file) };

    // A file that everyone can read keeps its group, through which other users may write to it.
    let mode = file.metadata()?.mode();
    if mode & READ_BITS != READ_BITS {
        set_access(&file, &model, mode | (model.mode() & READ_BITS))?;
    }
    Ok(file)
}

/// Sets the mode of `file`, and gives it the group and owner of `model` if this process may.
fn set_access(file: &File, model: &Metadata, mode: u32) -> io::Result<()> {
    // A sandbox can kill the process for any call of `fchown`, even one that changes nothing.
    let current = file.metadata()?;
    if current.gid() != model.gid() {
        let _ = fchown(file, None, Some(model.gid()));
    }
    file.set_permissions(Permissions::from_mode(mode))?;

    // The owner comes last, because giving the file away can end the right to change its mode.
    if current.uid() != model.uid() {
        let _ = fchown(file, Some(model.uid()), None);
        // That has cleared any set-user-ID bit.
        let _ = file.set_permissions(Permissions::from_mode(mode));
    }
    Ok(())
}

/// Turns the error for a missing file into `None`.
pub(super) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Removes `path` if it exists.
pub(super) fn remove_durably(path: &Path) -> io::Result<()> {
    if_found(fs::remove_file(path))?;
    sync_folder(path)
}

/// Makes a rename durable by syncing its directory.
fn sync_folder(path: &Path) -> io::Result<()> {
    let folder = match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    };

    File::open(folder)?.sync_all()
}
