//! Handles a database that has several hard links, each of which can get its own [log](crate::file::log).
//!
//! A link made by a backup tool is harmless and must not disturb the original name. A program
//! that writes through a link leaves its own log, which has to be found after the fact.
//!
//! A holder can occasionally overlook a link in another folder if the operating system has more
//! than about 60 file locks.
//!
//! The extended attribute `user.fencelock.name` identifies the original name among hard links. On a
//! file system without such attributes, a linked file opens only under a name that has a `-wal`
//! file.

use std::{
    ffi::OsStr,
    fs,
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
};

use fencelock_store::StoreError;
use rustix::fs::{XattrFlags, getxattr, setxattr};

use crate::{
    file::path::{self, FileId},
    platform::platform,
};

/// The extended attribute that identifies the original name. All links share it.
const ORIGINAL: &str = "user.fencelock.name";

/// Where to look for another link's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Search {
    /// In the database's folder.
    Folder,
    /// Also among the files of the processes that use the database. This takes milliseconds.
    Processes,
}

pub(crate) fn exist(database: &Path) -> bool {
    database.metadata().is_ok_and(|file| file.nlink() > 1)
}

/// Records the database's name while it has only one, if the file system allows that.
pub(crate) fn record_original(database: &Path) {
    if !exist(database)
        && !is_original(database)
        && let Some(name) = identify(database)
    {
        let _ = setxattr(database, ORIGINAL, &name, XattrFlags::empty());
    }
}

/// Returns whether this is the name that [`record_original`] saw last.
pub(crate) fn is_original(database: &Path) -> bool {
    let Some(name) = identify(database) else { return false };
    let mut recorded = vec![0_u8; name.len()];
    let length = getxattr(database, ORIGINAL, &mut recorded[..]);
    length == Ok(name.len()) && recorded == name
}

/// Uses the folder's inode, because containers mount one folder at different paths.
fn identify(database: &Path) -> Option<Vec<u8>> {
    let folder = FileId::at(path::folder(database))?;
    let name = database.file_name()?;
    let prefix = format!("{}/", folder.inode);
    Some([prefix.as_bytes(), name.as_bytes()].concat())
}

/// Fails if the database was written through another link. Without links, this costs one `stat`.
pub(crate) fn check(path: &Path, search: Search) -> Result<(), StoreError> {
    let Some(link) = written_link(path, search) else { return Ok(()) };
    Err(path::config(format!(
        "sqlite:{}: the file was also written through a second name, the hard link {}, whose \
         locks are separate: use one path, and remove the other link",
        path.display(),
        link.display()
    )))
}

/// Returns whether leases must count as lost, because another link may have granted them again.
pub(crate) fn void_leases(path: &Path, search: Search) -> bool {
    let Err(error) = check(path, search) else { return false };
    tracing::warn!(target: "fencelock_sqlite::hard_links", "{error}");
    true
}

fn written_link(path: &Path, search: Search) -> Option<PathBuf> {
    if !exist(path) {
        return None;
    }

    let own = fs::canonicalize(path).ok()?;
    let file = FileId::at(path)?;
    let entries = fs::read_dir(path::folder(&own)).into_iter().flatten();
    let siblings = entries.filter_map(Result::ok).map(|entry| entry.path());
    let open = match search {
        Search::Folder => Vec::new(),
        Search::Processes => platform().files_of_lockers(file.inode),
    };

    for wal in siblings.chain(open) {
        let Some(link) = wal.as_os_str().as_bytes().strip_suffix(b"-wal") else { continue };
        let link = Path::new(OsStr::from_bytes(link));
        let is_hard_link = path::is_still(link, file) && !link.is_symlink();
        if !is_hard_link {
            continue;
        }

        let is_own_log = FileId::at(&wal) == FileId::at(&path::beside(&own, "-wal"));
        if is_own_log {
            continue;
        }

        let is_written = wal.metadata().is_ok_and(|wal| wal.len() > 0);
        if is_written {
            return Some(link.to_owned());
        }
    }
    None
}
