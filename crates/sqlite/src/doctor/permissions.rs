//! Checks who can write to the store's files, and advises how to give a user access.

use std::{
    fs::Metadata,
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use fencelock_store::doctor::Check;
use rustix::{fs::Access, io::Errno};

use super::quoted;
use crate::{
    file::{ownership, path},
    read_only,
};

const NAME: &str = "permissions";
const WORLD_WRITABLE: u32 = 0o002;
const GROUP_WRITE: u32 = 0o020;
const STICKY: u32 = 0o1000;

pub(super) fn check(file: &Path, is_new: bool) -> Check {
    let folder = path::folder(file).ancestors().find(|ancestor| ancestor.exists()).unwrap_or(file);
    let files = ["", "-wal", "-shm", ".wake"].map(|suffix| path::beside(file, suffix));
    let [database, wal, shm, _wake] = &files;
    let paths = [folder, database, wal, shm];

    if let Some(path) = paths.into_iter().find(|path| is_denied(path)) {
        if read_only::is_read_only(path) {
            let detail = format!("cannot write to {}: {}", path.display(), read_only::CAUSE);
            return Check::fail(NAME, detail, read_only::REMEDY);
        }

        let (condition, fix) = remedy(file, &files);
        let detail = format!("this user cannot write to {}; {condition}", path.display());
        return Check::fail(NAME, detail, fix);
    }

    for path in paths {
        let Ok(metadata) = path.metadata() else { continue };
        let is_world_writable = metadata.mode() & WORLD_WRITABLE != 0;
        let is_sticky = metadata.mode() & STICKY != 0;
        if is_world_writable && !is_sticky {
            let detail = format!(
                "any user can write to {} and remove locks; after the fix, only its owner and group \
                 can, so first give it a group that has all its users",
                path.display()
            );
            return Check::warn(NAME, detail, format!("chmod o-w {}", quoted(path)));
        }
    }

    let is_roots_alone = file
        .metadata()
        .is_ok_and(|metadata| metadata.uid() == 0 && metadata.mode() & GROUP_WRITE == 0);
    let folder_owner = folder.metadata().map_or(0, |metadata| metadata.uid());
    if is_roots_alone && folder_owner != 0 {
        let detail = format!("only root can use the file, but its folder is user {folder_owner}'s");
        let fix = transfer(folder_owner, None, files.iter().filter(|path| path.exists()));
        return Check::warn(NAME, detail, fix);
    }

    if is_roots_alone && is_new {
        // Removing the file would be unsafe, because a client may have opened it already.
        return Check::ok(
            NAME,
            format!(
                "this check created the file, and only root can use it; if the folder holds only \
                 the locks, give them to another user by changing the owner of the folder and of \
                 {}*; otherwise keep the locks in a folder of their own",
                quoted(file)
            ),
        );
    }

    Check::ok(NAME, "the files are writable by this user, but not by everyone")
}

/// Returns how to apply a fix that gives this user access, and that fix.
fn remedy(file: &Path, files: &[PathBuf; 4]) -> (&'static str, String) {
    const AS_ROOT: &str = "run the fix as root";
    const ELSEWHERE: &str = "keep the locks in a folder of their own that all their users can \
        write to through a group, the same for every client";

    let user = rustix::process::geteuid().as_raw();
    let folder = path::folder(file);
    let metadata = match folder.metadata() {
        Ok(metadata) => metadata,
        // That folder may exist, and `install` would then take it over.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return ("it cannot enter that folder either", ELSEWHERE.to_owned());
        }
        Err(_) => return (AS_ROOT, format!("install -d -o {user} -m 700 {}", quoted(folder))),
    };

    if !has_other_users(user, &metadata, files) {
        let denied_files = files.iter().filter(|path| is_denied(path));
        if !is_denied(folder) {
            return (AS_ROOT, transfer(user, None, denied_files));
        }

        let condition = "run the fix as root, if the folder holds only the locks";
        return (condition, transfer(user, Some(folder), denied_files));
    }

    if metadata.mode() & WORLD_WRITABLE != 0 {
        return ("the store is another user's, in a public folder", ELSEWHERE.to_owned());
    }

    let condition = "others use this store, so run the fix as root with a GROUP that has this user \
        and every user of the folder; the folder's present group loses its access unless it is \
        GROUP, which can then replace any file there";
    (condition, share(folder, files))
}

/// Returns whether anyone but root and `user` uses the store, and could be shut out by `chown`.
fn has_other_users(user: u32, folder: &Metadata, files: &[PathBuf]) -> bool {
    let is_anothers = |metadata: &Metadata| metadata.uid() != 0 && metadata.uid() != user;
    // The files of a group's folder may be hidden from this user.
    let is_groups = ownership::is_delegated(folder);
    let has_anothers_file =
        files.iter().any(|file| file.metadata().is_ok_and(|metadata| is_anothers(&metadata)));

    is_anothers(folder) || is_groups || has_anothers_file
}

/// Returns the commands by which root shares a folder and the store's files with `GROUP`.
///
/// Nothing changes until that placeholder is replaced. The folder for wakeups is recreated.
fn share(folder: &Path, files: &[PathBuf; 4]) -> String {
    let folder = quoted(folder);
    let [database, wal, shm, wake] = files.each_ref().map(|file| quoted(file));
    let files = format!("{database} {wal} {shm}");

    format!(
        "chgrp GROUP {folder} && chmod g+rwxs {folder} && \
         {{ chgrp -fh GROUP {files}; chmod -f g+rw {files}; rm -rf {wake}; }}"
    )
}

fn is_denied(path: &Path) -> bool {
    let access = rustix::fs::access(path, Access::WRITE_OK);
    access.is_err_and(|error| error != Errno::NOENT)
}

/// Returns the commands by which root gives a folder and the store's files to `user`.
///
/// Files in a folder that this user cannot enter may not exist, so errors are silenced.
fn transfer<'a>(
    user: u32,
    folder: Option<&Path>,
    files: impl Iterator<Item = &'a PathBuf>,
) -> String {
    let mut commands = Vec::new();
    if let Some(folder) = folder {
        let folder = quoted(folder);
        commands.push(format!("chown {user} {folder}; chmod u+rwx {folder}"));
    }

    let files = files.map(|file| quoted(file)).collect::<Vec<_>>().join(" ");
    if !files.is_empty() {
        commands.push(format!("chown -fhR {user} {files}; chmod -f u+rwX {files}"));
    }

    commands.join("; ")
}
