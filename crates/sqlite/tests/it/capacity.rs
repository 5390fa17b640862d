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
async fn a_full_file_refuses_new_names_only_and_recovers() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let store = SqliteStore::builder(&path).pages_max(12).build().unwrap();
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
    let look = InspectRequest::new(request.names.as_slice()[0].clone());
    let seen = store.inspect(&look, soon()).await.unwrap().answer;
    assert_eq!(seen, Inspection::Free { fencing_token: None }, "nothing is half done");
    for held in &held {
        let renew = [RenewRequest::new(held.names.clone(), held.token, ttl(60_000))];
        let answer = store.renew(&renew, soon()).await.unwrap().answer;
        assert!(matches!(answer[..], [Renewed::Extended { .. }]));
        let release = ReleaseRequest::new(held.names.clone(), held.token);
        assert_eq!(store.release(&release, soon()).await.unwrap().answer, Released::Held);
    }
    let roomier = SqliteStore::builder(&path).pages_max(1_000).build().unwrap();
    assert!(matches!(
        roomier.acquire(&request, soon()).await.unwrap().answer,
        Acquired::Granted(_)
    ));
}

#[tokio::test]
async fn a_file_without_room_refuses_a_place_and_nothing_of_it_is_there() {
    let db = Database::new();
    let store =
        SqliteStore::builder(db.path()).manual(db.clock.clone()).pages_max(40).build().unwrap();
    let (first, _) = take(&store, "x", 60_000).await;
    let mut line = Vec::new();
    let error = loop {
        let mut request = queued_request("x", rt::fresh_token(), None);
        request.metadata = fencelock_core::Metadata::new(vec![1; 500]).unwrap();
        match acquire(&store, &request).await {
            Ok(_) => line.push(request),
            Err(error) => break error,
        }
        assert!(line.len() < 1_000);
    };
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Full, Outcome::NotDone));
    let length = i64::try_from(line.len()).unwrap();
    assert!(length > 5);
    assert_eq!(db.query_number("SELECT count(*) FROM place"), length);
    assert_eq!(db.query_number("SELECT waiting FROM lock"), length);
    // Those in the line are served all the same.
    let mut holder = first;
    for request in line {
        assert_eq!(release(&store, "x", holder).await, Released::Held);
        assert!(is_held_by(&store, "x", request.token).await);
        holder = request.token;
    }
}

/// On a file system of 4 MiB of its own; with user namespaces this needs no rights.
#[test]
#[ignore = "needs user namespaces"]
fn a_full_disk_refuses_new_names_only_and_the_store_works_on_needs_namespaces() {
    let folder = tempfile::tempdir().unwrap();
    let script = "mkdir new && mount -t tmpfs -o size=4m none new && exec \"$0\" \"$@\"";
    let test = env::current_exe().unwrap();
    let status = Command::new("unshare")
        .args(["--user", "--map-root-user", "--mount", "sh", "-c", script])
        .current_dir(folder.path())
        .arg(test)
        .args(["--exact", "support::child::as_a_child", "--ignored", "--nocapture"])
        .env(ROLE, "full")
        .env(FOLDER, folder.path())
        .status()
        .unwrap();
    assert!(status.success());
}
