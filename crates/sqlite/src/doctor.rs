//! Checks the lock file's location, links and permissions.
//!
//! Only the store may open the file: closing another descriptor would drop SQLite's POSIX locks.

use std::{os::unix::fs::MetadataExt as _, path::Path, sync::Arc};

use fencelock_core::{Moment, Wakeup};
use fencelock_store::{
    Store, WakeupSink,
    doctor::{Check, Diagnosis},
};
use rustix::{fs::Access, io::Errno};

use crate::{
    ownership,
    path::{self, Present},
};

const CONDITION: &str = "among this machine's processes that use this file, unless it is deleted";

pub(crate) async fn diagnose(store: &dyn Store, file: &Path, by: Moment) -> Diagnosis {
    let mut checks = vec![location(file)];
    if matches!(path::inspect(file), Ok(Present::Nothing)) && ownership::would_exclude_others(file)
    {
        checks.push(Check::unknown(
            Check::CONNECTION,
            "the file was not created, because it would belong to root and shut other users out",
            "run this as the user that will use the store, or after its first lock",
        ));
        return Diagnosis::new(checks, CONDITION);
    }
    let opened = store.connect(by).await;
    // SQLite keeps its log beside the target of a symbolic link.
    let file = &file.canonicalize().unwrap_or_else(|_| file.to_owned());
    checks.extend(links(file));
    checks.push(permissions(file));
    match opened {
        Ok(_) => {
            checks.push(Check::ok(Check::CONNECTION, "the file is a lock database"));
            checks.push(wakeups(store, file, by).await);
        }
        Err(error) => {
            let fix = "correct this error, or choose another file";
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
            return Check::fail("location", error.to_string(), "use a file on a local disk");
        }
    };
    Check::ok("location", format!("{} {state} on a local file system", file.display()))
}

fn links(file: &Path) -> Option<Check> {
    Some(match file.metadata().ok().filter(|metadata| metadata.is_file())?.nlink() {
        1 => Check::ok("links", format!("{} has no other hard link", file.display())),
        count => Check::warn(
            "links",
            format!("the file has {count} hard links, and each name would have its own locks"),
            format!("remove the other links, found by: find / -samefile {}", quoted(file)),
        ),
    })
}

fn permissions(file: &Path) -> Check {
    const NAME: &str = "permissions";
    const WORLD_WRITABLE: u32 = 0o002;
    const STICKY: u32 = 0o1000;
    let folder = path::folder(file).ancestors().find(|it| it.exists()).unwrap_or(file);
    let paths = [folder, file, &path::beside(file, "-wal"), &path::beside(file, "-shm")];
    for path in paths {
        if !matches!(rustix::fs::access(path, Access::WRITE_OK), Ok(()) | Err(Errno::NOENT)) {
            let detail = format!("this user cannot write to {}", path.display());
            let fix = format!("chown \"$USER\" {0} && chmod u+rw {0}", quoted(path));
            return Check::fail(NAME, detail, fix);
        }
    }
    for path in paths {
        if path.metadata().is_ok_and(|it| it.mode() & (WORLD_WRITABLE | STICKY) == WORLD_WRITABLE) {
            let detail = format!("any user can write to {} and remove locks", path.display());
            return Check::warn(NAME, detail, format!("chmod o-w {}", quoted(path)));
        }
    }
    Check::ok(NAME, "the files are writable by this user, but not by everyone")
}

async fn wakeups(store: &dyn Store, file: &Path, by: Moment) -> Check {
    struct Discard;
    impl WakeupSink for Discard {
        fn wake(&self, _: Wakeup) {}
        fn broken(&self) {}
    }
    match store.listen(Arc::new(Discard), by).await {
        Ok(_) => Check::ok("wakeups", "waiters can be notified"),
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
