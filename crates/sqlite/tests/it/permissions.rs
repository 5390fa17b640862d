//! Tests which files the store creates, and which users may access them.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    path::Path,
    process::Command,
};

use fencelock_core::{InspectRequest, Inspection, ListRequest};
use fencelock_sqlite::SqliteStore;
use fencelock_store::{
    Store,
    doctor::{Check, DiagnoseRequest, Status},
};

use crate::support::{Subscriber, name, soon, take};

#[tokio::test]
async fn files_are_shared_only_in_a_group_folder() {
    for (folder_mode, shared) in
        [(0o2770, true), (0o2775, true), (0o775, false), (0o2755, false), (0o3777, false)]
    {
        let folder = tempfile::tempdir().unwrap();
        fs::set_permissions(&folder, fs::Permissions::from_mode(folder_mode)).unwrap();
        let store = SqliteStore::open(folder.path().join("db")).unwrap();
        let (_, subscription) = Subscriber::listen(&store).await;
        let mode =
            |file: &str| folder.path().join(file).metadata().unwrap().permissions().mode() & 0o777;
        for file in ["db", "db-wal", "db-shm"] {
            assert_eq!(mode(file), if shared { 0o660 } else { 0o600 }, "{folder_mode:o} {file}");
        }
        assert_eq!(mode("db.wake"), if shared { 0o770 } else { 0o700 });
        if shared {
            assert_eq!(mode(&format!("db.wake/{}", subscription.listener)), 0o660);
        }
    }
}

#[tokio::test]
async fn inspect_and_list_create_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path().join("new/db")).unwrap();
    let (inspect, list) = (InspectRequest::new(name("job")), ListRequest::new(""));
    let seen = store.inspect(&inspect, soon()).await.unwrap().answer;
    assert_eq!(seen, Inspection::Free { fencing_token: None });
    assert_eq!(store.list(&list, soon()).await.unwrap().answer.locks, []);
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);

    let _ = take(&SqliteStore::open(store.path()).unwrap(), "job", 600_000).await;
    assert_eq!(store.list(&list, soon()).await.unwrap().answer.locks.len(), 1);
}

const SERVICE: u32 = 65_534;

#[tokio::test]
#[ignore = "needs root"]
async fn files_created_by_root_belong_to_the_folder_owner_needs_root() {
    for (user, group, folder_mode, file, mode) in [
        (SERVICE, SERVICE, 0o755, "db", 0o600),
        (SERVICE, SERVICE, 0o700, "state/fencelock/db", 0o600),
        (0, SERVICE, 0o775, "db", 0o660),
    ] {
        let folder = tempfile::tempdir().unwrap();
        chown(&folder, Some(user), Some(group)).unwrap();
        fs::set_permissions(&folder, fs::Permissions::from_mode(folder_mode)).unwrap();
        let path = folder.path().join(file);
        let _subscription = Subscriber::listen(&SqliteStore::open(&path).unwrap()).await;
        let beside = ["db-wal", "db-shm", "db.wake"].map(|name| path.with_file_name(name));
        let ancestors = path.ancestors().take_while(|it| *it != folder.path());
        for created in ancestors.chain(beside.iter().map(|it| it.as_path())) {
            let created = created.metadata().unwrap();
            assert_eq!((created.uid(), created.gid()), (user, group), "{file}");
            assert_eq!(created.mode() & 0o666, mode, "{file}");
        }
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn diagnosis_creates_nothing_in_a_public_folder_needs_root() {
    let folder = tempfile::tempdir().unwrap();
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o1777)).unwrap();
    for file in ["db", "app/db"] {
        let store = SqliteStore::open(folder.path().join(file)).unwrap();
        let checks = store.diagnose(&DiagnoseRequest::new(name("x")), soon()).await.checks;
        assert_eq!(checks.iter().map(|check| check.status).max(), Some(Status::Unknown));
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);
    }
}

async fn diagnose(path: &Path, check: &str) -> Check {
    let store = SqliteStore::open(path).unwrap();
    let checks = store.diagnose(&DiagnoseRequest::new(name("x")), soon()).await.checks;
    store.close().await;
    checks.into_iter().find(|it| it.name == check).unwrap()
}

#[tokio::test]
async fn diagnosis_warns_of_an_existing_file_with_a_stray_name() {
    let folder = tempfile::tempdir().unwrap();
    for (file, status) in [("db", Status::Ok), ("db ", Status::Warn), ("db # x", Status::Warn)] {
        let path = folder.path().join(file);
        fs::write(&path, "").unwrap();
        assert_eq!(diagnose(&path, "location").await.status, status, "{file:?}");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn diagnosis_reports_roots_files_and_one_fix_transfers_them_needs_root() {
    let folder = tempfile::tempdir().unwrap();
    let state = folder.path().join("it's state");
    let path = state.join("db");
    let created = diagnose(&path, "permissions").await;
    assert!(created.detail.contains("only root can use it"), "{created:?}");
    assert!(created.detail.contains("if the folder holds only the locks"), "{created:?}");

    chown(&state, Some(SERVICE), None).unwrap();
    let excluded = diagnose(&path, "permissions").await;
    assert_eq!(excluded.status, Status::Warn);
    assert!(Command::new("sh").args(["-c", &excluded.fix.unwrap()]).status().unwrap().success());
    for file in ["db", "db-wal", "db-shm", "db.wake"] {
        assert_eq!(state.join(file).metadata().unwrap().uid(), SERVICE, "{file}");
    }
    assert_eq!(diagnose(&path, "permissions").await.status, Status::Ok);
}
