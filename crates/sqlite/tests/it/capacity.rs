//! Tests a file at its size limit, and a full disk.

use std::{env, process::Command};

use fencelock_core::{
    AcquireRequest, Acquired, InspectRequest, Inspection, ReleaseRequest, Released, RenewRequest,
    Renewed,
};
use fencelock_sqlite::SqliteStore;
use fencelock_store::{Outcome, Store, StoreErrorKind, rt};

use crate::support::{
    Database, acquire,
    child::{FOLDER, ROLE},
    is_held_by, name, queued_request, release, soon, take, ttl,
};

#[tokio::test]
async fn full_file_rejects_only_new_names() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let store = SqliteStore::builder(&path).max_pages(12).build().unwrap();
    let mut held = Vec::new();
    let refused = loop {
        let lock = name(&format!("{:0>300}", held.len()));
        let request = AcquireRequest::new(lock.clone(), rt::fresh_token(), ttl(60_000));
        match store.acquire(&request, soon()).await {
            Ok(_) => held.push(request),
            Err(error) => break (request, error),
        }
        assert!(held.len() < 1_000);
    };
    let (request, error) = refused;
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Full, Outcome::NotDone));
    let inspect = InspectRequest::new(request.names.as_slice()[0].clone());
    let seen = store.inspect(&inspect, soon()).await.unwrap().answer;
    assert_eq!(seen, Inspection::Free { fencing_token: None }, "the failed acquire left no record");
    for held in &held {
        let renew = [RenewRequest::new(held.names.clone(), held.token, ttl(60_000))];
        let answer = store.renew(&renew, soon()).await.unwrap().answer;
        assert!(matches!(answer[..], [Renewed::Extended { .. }]));
        let release = ReleaseRequest::new(held.names.clone(), held.token);
        assert_eq!(store.release(&release, soon()).await.unwrap().answer, Released::Held);
    }
    let larger = SqliteStore::builder(&path).max_pages(1_000).build().unwrap();
    assert!(matches!(larger.acquire(&request, soon()).await.unwrap().answer, Acquired::Granted(_)));
}

#[tokio::test]
async fn full_file_rejects_new_waiters_and_serves_existing_ones() {
    let db = Database::new();
    let store =
        SqliteStore::builder(db.path()).manual(db.clock.clone()).max_pages(40).build().unwrap();
    let (first, _) = take(&store, "x", 60_000).await;
    let mut waiters = Vec::new();
    let error = loop {
        let mut request = queued_request("x", rt::fresh_token(), None);
        request.metadata = fencelock_core::Metadata::new(vec![1; 500]).unwrap();
        match acquire(&store, &request).await {
            Ok(_) => waiters.push(request),
            Err(error) => break error,
        }
        assert!(waiters.len() < 1_000);
    };
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Full, Outcome::NotDone));
    let length = i64::try_from(waiters.len()).unwrap();
    assert!(length > 5);
    assert_eq!(db.query_number("SELECT count(*) FROM place"), length);
    assert_eq!(db.query_number("SELECT waiting FROM lock"), length);
    // The existing waiters still get the lock.
    let mut holder = first;
    for request in waiters {
        assert_eq!(release(&store, "x", holder).await, Released::Held);
        assert!(is_held_by(&store, "x", request.token).await);
        holder = request.token;
    }
}

/// Uses a private 4 MiB file system, which a user namespace can mount without privileges.
#[test]
#[ignore = "needs user namespaces"]
fn full_disk_rejects_only_new_names_needs_namespaces() {
    let folder = tempfile::tempdir().unwrap();
    let script = "mkdir new && mount -t tmpfs -o size=4m none new && exec \"$0\" \"$@\"";
    let test = env::current_exe().unwrap();

    let output = Command::new("unshare")
        .args(["--user", "--map-root-user", "--mount", "sh", "-c", script])
        .current_dir(folder.path())
        .arg(test)
        .args(["--exact", "support::child::run_role", "--ignored", "--nocapture"])
        .env(ROLE, "full")
        .env(FOLDER, folder.path())
        .output()
        .unwrap();

    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{output:?}");
    // The harness also succeeds if no test has that name.
    assert!(stdout.contains(" 1 passed;"), "{stdout}");
}
