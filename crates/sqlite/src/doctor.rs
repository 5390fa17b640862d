//! Checks the lock file's location, links, permissions and tables.
//!
//! Only the store may open the file: closing another descriptor would drop SQLite's POSIX locks.

mod permissions;

use std::{os::unix::fs::MetadataExt as _, path::Path, sync::Arc};

use fencelock_core::{Moment, Wakeup};
use fencelock_store::{
    Store, WakeupSink,
    doctor::{Check, Diagnosis},
    shell,
    transactional::Call,
};

use crate::{
    executor::Executor,
    failure::{FOREIGN_TABLE_REMEDY, describe_foreign_table},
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
    checks.push(permissions::check(file, is_new));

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

async fn tables(executor: &Arc<Executor>, by: Moment) -> Check {
    const NAME: &str = "tables";

    let search = executor.run(Call::Read, by, &(), |tx, _, ()| foreign_tables::find(tx.sql));
    match search.await.map(|reply| reply.answer) {
        Ok(None) => Check::ok(NAME, "the file has no other program's tables"),
        Ok(Some(table)) => Check::fail(NAME, describe_foreign_table(&table), FOREIGN_TABLE_REMEDY),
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
    shell::quoted(&path.to_string_lossy())
}
