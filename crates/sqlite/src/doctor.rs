//! Checks the lock file's location, links, permissions and tables.
//!
//! Only the store may open the file: closing another descriptor would drop SQLite's POSIX locks.

use std::{
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use fencelock_core::{Moment, Wakeup};
use fencelock_store::{
    Store, WakeupSink,
    doctor::{Check, Diagnosis},
    transactional::Call,
};
use rustix::{fs::Access, io::Errno};

use crate::{
    executor::Executor,
    file::{
        foreign_tables, ownership,
        path::{self, Present},
    },
    read_only,
};

const CONDITION: &str = "among this machine's processes that use this file, unless it is deleted";

pub(crate) async fn diagnose(store: &dyn Store, executor: &Arc<Executor>, by: Moment) -> Diagnosis {
    let file = executor.path.as_path();
    let mut checks = vec![location(file)];

    let is_new = matches!(path::inspect(file), Ok(Present::Nothing));
    if is_new && ownership::would_exclude_others(file) {
        checks.push(not_created(file));
        return Diagnosis::new(checks, CONDITION);
    }

    let opened = store.connect(by).await;
    // SQLite keeps its log beside the target of a symbolic link.
    let file = &file.canonicalize().unwrap_or_else(|_| file.to_owned());
    checks.extend(links(file));
    checks.push(permissions(file, is_new));

    match opened {
        Ok(_) => {
            checks.push(Check::ok(Check::CONNECTION, "the file is a lock database"));
            checks.push(tables(executor, by).await);
            checks.push(wakeups(store, file, by).await);
        }
        Err(error) => {
            let fix = "correct this error, or choose another file, the same for every client";
            checks.push(Check::fail(Check::CONNECTION, error.to_string(), fix));
        }
    }

    Diagnosis::new(checks, CONDITION)
}

fn location(file: &Path) -> Check {
    let state = match path::check_file_system(file).and_then(|()| path::inspect(file)) {
        Ok(Present::File(_)) => "is",
        Ok(Present::Nothing) => "is a new file",
        Err(error) => {
            let fix = "use a file on a local disk, the same for every client";
            return Check::fail("location", error.to_string(), fix);
        }
    };

    if let Some((_, cause)) = path::find_stray(file) {
        return Check::warn(
            "location",
            format!("the path {:?} may be wrong: {cause}", file.display()),
            "correct the path on all clients together, because each spelling has its own locks",
        );
    }

    Check::ok("location", format!("{} {state} on a local file system", file.display()))
}

fn not_created(file: &Path) -> Check {
    if read_only::is_read_only(file) {
        let detail = format!("the file cannot be created, because {}", read_only::CAUSE);
        return Check::unknown(Check::CONNECTION, detail, read_only::REMEDY);
    }

    Check::unknown(
        Check::CONNECTION,
        "the file was not created, because it would belong to root and shut other users out",
        "run this as the user that will use the store, or after its first lock",
    )
}

fn links(file: &Path) -> Option<Check> {
    let metadata = file.metadata().ok()?;
    if !metadata.is_file() {
        return None;
    }

    Some(match metadata.nlink() {
        1 => Check::ok("links", format!("{} has no other hard link", file.display())),
        count => Check::warn(
            "links",
            format!("the file has {count} hard links, and each name would have its own locks"),
            format!("remove the other links, found by: find / -samefile {}", quoted(file)),
        ),
    })
}

fn permissions(file: &Path, is_new: bool) -> Check {
    const NAME: &str = "permissions";
    const WORLD_WRITABLE: u32 = 0o002;
    const GROUP_WRITE: u32 = 0o020;
    const STICKY: u32 = 0o1000;

    let folder = path::folder(file).ancestors().find(|ancestor| ancestor.exists()).unwrap_or(file);
    let files = ["", "-wal", "-shm", ".wake"].map(|suffix| path::beside(file, suffix));
    let [database, wal, shm, _wake] = &files;
    let paths = [folder, database, wal, shm];

    if let Some(path) = paths.into_iter().find(|path| is_denied(path)) {
        if read_only::is_read_only(path) {
            let detail = format!("cannot write to {}: {}", path.display(), read_only::CAUSE);
            return Check::fail(NAME, detail, read_only::REMEDY);
        }

        let user = rustix::process::geteuid().as_raw();
        let detail = format!("this user cannot write to {}; run the fix as root", path.display());
        let own_folder_exists = folder == path::folder(file);
        let fix = if own_folder_exists {
            let denied_folder = if is_denied(folder) { Some(folder) } else { None };
            let denied_files = files.iter().filter(|path| is_denied(path));
            transfer(user, denied_folder, denied_files)
        } else {
            format!("install -d -o {user} -m 700 {}", quoted(path::folder(file)))
        };
        return Check::fail(NAME, detail, fix);
    }

    for path in paths {
        let Ok(metadata) = path.metadata() else { continue };
        let is_world_writable = metadata.mode() & WORLD_WRITABLE != 0;
        let is_sticky = metadata.mode() & STICKY != 0;
        if is_world_writable && !is_sticky {
            let detail = format!("any user can write to {} and remove locks", path.display());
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
                "this check created the file, and only root can use it; for another user, change \
                 the owner of its folder and of {}*",
                quoted(file)
            ),
        );
    }

    Check::ok(NAME, "the files are writable by this user, but not by everyone")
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

async fn tables(executor: &Arc<Executor>, by: Moment) -> Check {
    const NAME: &str = "tables";

    let search = executor.run(Call::Read, by, &(), |tx, _, ()| foreign_tables::find(tx.sql));
    match search.await.map(|reply| reply.answer) {
        Ok(None) => Check::ok(NAME, "the file has no other program's tables"),
        Ok(Some(table)) => {
            Check::warn(NAME, foreign_tables::describe(&table), foreign_tables::REMEDY)
        }
        Err(error) => Check::unknown(NAME, error.to_string(), "run this check again"),
    }
}

async fn wakeups(store: &dyn Store, file: &Path, by: Moment) -> Check {
    struct Discard;
    impl WakeupSink for Discard {
        fn wake(&self, _: Wakeup) {}
        fn broken(&self) {}
    }

    match store.listen(Arc::new(Discard), by).await {
        Ok(_) => Check::ok("wakeups", "waiters can be notified"),
        Err(_) if read_only::is_read_only(path::folder(file)) => {
            let detail = format!("waiters cannot be notified: {}", read_only::CAUSE);
            Check::warn("wakeups", detail, read_only::REMEDY)
        }
        Err(error) => Check::warn(
            "wakeups",
            format!("waiters must poll: {error}"),
            format!("remove {} to have it recreated", quoted(&path::beside(file, ".wake"))),
        ),
    }
}

/// Quotes a path for a shell.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', "'\\''"))
}
