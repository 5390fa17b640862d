//! Tests that a forked child takes SQLite's file locks itself, and stays exclusive without its parent.

use std::{
    fs,
    io::{Read as _, Write as _},
    os::unix::{fs::MetadataExt as _, net::UnixStream, process::parent_id},
    path::Path,
    process,
};

use fencelock::{Client, ErrorKind, Released, store::fork::delay_for_sqlite};
use fencelock_testkit::{eventually, in_own_process};

use super::child::fork;
use crate::support::{LONG_TIMEOUT, TestStore, runtime, take};

const INCREMENTS: u32 = 300;

fn notify(mut peer: &UnixStream) {
    peer.write_all(&[0]).unwrap();
}

#[track_caller]
fn wait_for(mut peer: &UnixStream) {
    peer.read_exact(&mut [0]).expect("the other process has not failed");
}

/// Returns whether this process has a POSIX lock on `file`.
fn has_posix_lock(file: &Path) -> bool {
    let inode = format!(":{} ", file.metadata().unwrap().ino());
    // Unlike `/proc/locks`, these files do not change as other processes take locks.
    let infos = fs::read_dir("/proc/self/fdinfo").unwrap();
    let infos: String = infos.filter_map(|it| fs::read_to_string(it.ok()?.path()).ok()).collect();
    infos.lines().any(|line| line.contains(" POSIX ") && line.contains(&inode))
}

/// Increments the number in a file without atomicity, so that an overlap loses an increment.
async fn count(client: &Client, counter: &Path) {
    for _ in 0..INCREMENTS {
        let guard = client.mutex("counter").lock().await.unwrap();
        let value: u32 = fs::read_to_string(counter).unwrap().parse().unwrap();
        fs::write(counter, (value + 1).to_string()).unwrap();
        assert_eq!(guard.release().await, Released::Held);
    }
}

#[test]
fn child_stays_exclusive_after_its_parent_exits() {
    in_own_process(|| {
        let store = TestStore::sqlite();
        let TestStore::Sqlite(folder) = &store else { unreachable!() };
        let file = |name: &str| folder.path().join(name);
        fs::write(file("counter"), "0").unwrap();
        let (to_child, to_test) = UnixStream::pair().unwrap();

        let parent = fork(|| {
            let (parent_runtime, parent) = (runtime(), process::id());
            let _held = parent_runtime.block_on(take(store.tolerant_client().mutex("parent")));
            let (to_orphan, to_parent) = UnixStream::pair().unwrap();
            fork(|| {
                runtime().block_on(async {
                    let client = store.tolerant_client();
                    let held = take(client.mutex("child")).await;
                    assert!(has_posix_lock(&file("locks.db")));
                    assert!(has_posix_lock(&file("locks.db-shm")));
                    notify(&to_parent);
                    eventually(LONG_TIMEOUT, "the parent exits", || parent_id() != parent);
                    wait_for(&to_test);
                    count(&client, &file("counter")).await;
                    assert_eq!(held.release().await, Released::Held);
                    notify(&to_test);
                });
            });
            drop(to_parent);
            wait_for(&to_orphan);
            process::exit(0);
        });
        drop(to_test);
        parent.join();

        // If this were the only connection, it would reset the index and then delete the log.
        let other = rusqlite::Connection::open(file("locks.db")).unwrap();
        other.busy_timeout(LONG_TIMEOUT).unwrap();
        other.query_row("SELECT count(*) FROM lock", [], |_| Ok(())).unwrap();
        drop(other);
        assert!(file("locks.db-wal").metadata().unwrap().len() > 0);

        runtime().block_on(async {
            let client = store.tolerant_client();
            assert!(client.mutex("child").try_lock().await.unwrap_err().is_busy());
            take(client.mutex("parent")).await.release().await;
            notify(&to_child);
            count(&client, &file("counter")).await;
        });
        wait_for(&to_child);
        assert_eq!(fs::read_to_string(file("counter")).unwrap(), (2 * INCREMENTS).to_string());
    });
}

/// The delay stands in for a call into SQLite whose callback forks.
#[test]
fn fork_inside_a_call_makes_the_child_refuse_sqlite() {
    in_own_process(|| {
        let store = TestStore::sqlite();
        let mut call = Some(delay_for_sqlite());
        let child = fork(|| {
            drop(call.take());
            let error =
                runtime().block_on(store.tolerant_client().mutex("job").lock()).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Config);
            assert!(error.to_string().contains("forked during a call into SQLite"), "{error}");
        });
        child.join();
        drop(call);
        let _held = runtime().block_on(take(store.tolerant_client().mutex("job")));
    });
}
