//! Tests wakeup sockets: their folder, delivery and shutdown.

use std::{
    fs,
    os::unix::{fs::PermissionsExt as _, net::UnixDatagram},
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
    time::Duration,
};

use fencelock_core::{Acquired, ListenerId, Moment, Released, Wakeup};
use fencelock_sqlite::SqliteStore;
use fencelock_store::{Outcome, Store, StoreErrorKind, rt};

use crate::support::{
    Database, Subscriber, acquire, idle_listener, is_free, manual, mode, open_raw, queue,
    queue_length, queued_request, release, take,
};

/// A timeout that allows for a busy machine.
const LIMIT: Duration = Duration::from_secs(120);

/// A socket that was shut down is always readable but has no data, so a reader that retries would
/// spin forever. The reader must see the shutdown before it is cancelled, which is a race, so the
/// test runs several rounds.
#[test]
fn runtime_shuts_down_after_an_idle_subscription_is_dropped() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path().join("locks.db")).unwrap();
    for _ in 0..30 {
        let (send_subscription, subscriptions) = mpsc::channel();
        let (signal_stopped, stopped) = mpsc::channel();
        let (stop, stop_requested) = tokio::sync::oneshot::channel::<()>();
        let store = store.clone();
        let reader = thread::spawn(move || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            let runtime = builder.enable_all().build().unwrap();
            runtime.block_on(async {
                let (_subscriber, subscription) = Subscriber::listen(&store).await;
                send_subscription.send(subscription).unwrap();
                stop_requested.await.unwrap();
            });
            drop(runtime);
            signal_stopped.send(()).unwrap();
        });
        drop(subscriptions.recv_timeout(LIMIT).unwrap());
        stop.send(()).unwrap();
        stopped.recv_timeout(LIMIT).expect("the runtime shuts down");
        reader.join().unwrap();
    }
}

fn socket(database: &Path, listener: ListenerId) -> PathBuf {
    wake_folder(database).join(listener.to_string())
}

fn wake_folder(database: &Path) -> PathBuf {
    let mut path = database.as_os_str().to_owned();
    path.push(".wake");
    path.into()
}

#[tokio::test]
async fn copy_of_the_file_does_not_notify_the_original_waiters() {
    let db = Database::new();
    let store = db.store();
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let (first, _) = take(&store, "x", 60_000).await;
    let request = queued_request("x", rt::fresh_token(), Some(subscription.listener));
    queue(&store, &request).await;
    let copy = db.folder.path().join("copy.db");
    open_raw(&db.path()).execute("VACUUM INTO ?1", [copy.to_str().unwrap()]).unwrap();
    fs::set_permissions(&copy, fs::Permissions::from_mode(0o600)).unwrap();
    let copied = manual(&copy, &db.clock);
    assert_eq!(queue_length(&copied, "x").await, 1);
    assert_eq!(release(&copied, "x", first).await, Released::Held);
    assert!(is_free(&copied, "x").await);
    assert_eq!(subscriber.received(), []);
    assert_eq!(release(&store, "x", first).await, Released::Held);
    subscriber.wait_for_grant(request.token).await;
}

#[tokio::test]
async fn first_listener_creates_a_private_socket_folder() {
    let db = Database::new();
    let store = db.store();
    let _ = take(&store, "x", 1_000).await;
    assert!(!wake_folder(&db.path()).exists());
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    assert_eq!(mode(&wake_folder(&db.path())), 0o700);
    let file = socket(&db.path(), subscription.listener);
    assert!(file.exists());
    drop(subscription);
    assert!(!file.exists(), "the subscription removed its socket");
    assert_eq!(subscriber.breaks(), 0);
}

#[tokio::test]
async fn listen_creates_the_file_and_fails_after_close() {
    let db = Database::new();
    let _subscription = Subscriber::listen(&db.store()).await;
    assert!(db.path().exists());
    let store = db.store();
    store.close().await;
    let error =
        store.listen(std::sync::Arc::new(Subscriber::default()), Moment::NEVER).await.unwrap_err();
    assert_eq!(error.kind(), StoreErrorKind::Closed);
}

#[tokio::test]
async fn unusable_socket_folder_is_reported_and_polling_still_works() {
    let db = Database::new();
    let store = db.store();
    let _ = store.connect(Moment::NEVER).await.unwrap();
    let folder = wake_folder(&db.path());
    let refused = || async {
        let sink = std::sync::Arc::new(Subscriber::default());
        let error = store.listen(sink, Moment::NEVER).await.unwrap_err();
        assert_eq!(
            (error.kind(), error.outcome()),
            (StoreErrorKind::Unsupported, Outcome::NotDone)
        );
        assert!(error.to_string().contains("cannot create a wakeup socket"), "{error}");
    };
    fs::write(&folder, "a file").unwrap();
    refused().await;
    fs::remove_file(&folder).unwrap();
    fs::create_dir(&folder).unwrap();
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o777)).unwrap();
    refused().await;
    fs::remove_dir(&folder).unwrap();
    std::os::unix::fs::symlink(db.folder.path(), &folder).unwrap();
    refused().await;
    let (first, _) = take(&store, "x", 60_000).await;
    let request = queued_request("x", rt::fresh_token(), None);
    assert_eq!(queue(&store, &request).await, 1);
    let _ = release(&store, "x", first).await;
    assert!(matches!(acquire(&store, &request).await.unwrap(), Acquired::Granted(_)));
}

#[tokio::test]
async fn on_linux_path_longer_than_a_socket_address_works() {
    let db = Database::new();
    let path = db.folder.path().join("long".repeat(50)).join("longer".repeat(30));
    assert!(path.as_os_str().len() > 300);
    let store = manual(&path, &db.clock);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let (first, _) = take(&store, "x", 60_000).await;
    let request = queued_request("x", rt::fresh_token(), Some(subscription.listener));
    queue(&store, &request).await;
    let _ = release(&manual(&path, &db.clock), "x", first).await;
    subscriber.wait_for_grant(request.token).await;
    drop(subscription);
    assert_eq!(fs::read_dir(wake_folder(&path)).unwrap().count(), 0);
}

#[tokio::test]
async fn release_through_a_symlink_notifies_the_same_waiters() {
    let db = Database::new();
    let store = db.store();
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let (first, _) = take(&store, "x", 60_000).await;
    let request = queued_request("x", rt::fresh_token(), Some(subscription.listener));
    queue(&store, &request).await;
    let links = tempfile::tempdir().unwrap();
    let link = links.path().join("link.db");
    std::os::unix::fs::symlink(db.path(), &link).unwrap();
    let by_link = manual(&link, &db.clock);
    let _ = release(&by_link, "x", first).await;
    subscriber.wait_for_grant(request.token).await;
    let _other = Subscriber::listen(&by_link).await;
    assert_eq!(fs::read_dir(links.path()).unwrap().count(), 1, "only the link");
}

#[tokio::test]
async fn release_skips_dropped_and_dead_listeners() {
    let db = Database::new();
    let store = db.store();
    let (first, grant) = take(&store, "x", 60_000).await;
    let dropped = {
        let (idle, _) = idle_listener(&store).await;
        let request = queued_request("x", rt::fresh_token(), Some(idle.listener));
        queue(&store, &request).await;
        request
    };
    // A killed process leaves a socket file without a receiver.
    let dead = ListenerId::from_u64(7);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let file = socket(&db.path(), dead);
    drop(UnixDatagram::bind(&file).unwrap());
    let killed = queued_request("x", rt::fresh_token(), Some(dead));
    queue(&store, &killed).await;
    let next = queued_request("x", rt::fresh_token(), Some(subscription.listener));
    assert_eq!(queue(&store, &next).await, 3);
    let _ = release(&store, "x", first).await;
    let hand_off = subscriber.wait_for_grant(next.token).await;
    assert_eq!(hand_off.fencing_token, grant.fence.token().and_then(|fence| fence.next()));
    assert!(!file.exists(), "the sender removes a dead socket");
    // The skipped waiters were removed from the queue.
    assert_eq!(queue(&store, &dropped).await, 1);
    assert_eq!(queue(&store, &killed).await, 2);
}

#[tokio::test]
async fn malformed_datagrams_are_ignored() {
    let db = Database::new();
    let store = db.store();
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let to = socket(&db.path(), subscription.listener);
    let sender = UnixDatagram::unbound().unwrap();
    for malformed in [&b""[..], b"\x01", b"\x02g", &[1; 18], &[b'x'; 2_000]] {
        sender.send_to(malformed, &to).unwrap();
    }
    let (first, _) = take(&store, "x", 60_000).await;
    let request = queued_request("x", rt::fresh_token(), Some(subscription.listener));
    queue(&store, &request).await;
    let _ = release(&store, "x", first).await;
    let hand_off = subscriber.wait_for_grant(request.token).await;
    assert_eq!(subscriber.received(), [Wakeup::Granted(hand_off)]);
    assert_eq!(subscriber.breaks(), 0);
}

#[tokio::test]
async fn removing_or_moving_the_folder_breaks_the_subscription_once() {
    for step in ["remove", "move"] {
        let db = Database::new();
        let store = db.store();
        let (subscriber, subscription) = Subscriber::listen(&store).await;
        let folder = wake_folder(&db.path());
        match step {
            "remove" => fs::remove_dir_all(&folder).unwrap(),
            _ => fs::rename(&folder, db.folder.path().join("elsewhere")).unwrap(),
        }
        subscriber.until("the subscription breaks", |sink| sink.breaks() == 1).await;
        let (again, new) = Subscriber::listen(&store).await;
        drop(subscription);
        let (first, _) = take(&store, "x", 60_000).await;
        let request = queued_request("x", rt::fresh_token(), Some(new.listener));
        queue(&store, &request).await;
        let _ = release(&store, "x", first).await;
        again.wait_for_grant(request.token).await;
        assert_eq!((subscriber.breaks(), again.breaks()), (1, 0), "{step}");
    }
}

#[test]
fn runtime_shutdown_breaks_the_subscription_once_and_removes_its_socket() {
    let db = Database::new();
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let first = runtime();
    let store = db.store();
    let (subscriber, subscription) = first.block_on(Subscriber::listen(&store));
    let file = socket(&db.path(), subscription.listener);
    assert!(file.exists());
    drop(first);
    assert_eq!(subscriber.breaks(), 1);
    assert!(!file.exists());
    drop(subscription);
    assert_eq!(subscriber.breaks(), 1);
    // Shutdown does not break a subscription that was already dropped.
    let second = runtime();
    let (subscriber, subscription) = second.block_on(Subscriber::listen(&store));
    drop(subscription);
    drop(second);
    assert_eq!(subscriber.breaks(), 0);
}

#[test]
fn listen_without_an_io_driver_is_unsupported() {
    let db = Database::new();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async {
        let store = db.store();
        let sink = std::sync::Arc::new(Subscriber::default());
        let error = store.listen(sink, Moment::NEVER).await.unwrap_err();
        assert_eq!(error.kind(), StoreErrorKind::Unsupported);
        let _ = take(&store, "x", 1_000).await;
    });
    assert_eq!(fs::read_dir(wake_folder(&db.path())).unwrap().count(), 0);
}

#[tokio::test]
async fn new_listener_removes_only_old_dead_sockets() {
    let db = Database::new();
    let store = db.store();
    let (_subscriber, live) = Subscriber::listen(&store).await;
    let [old, new] = [8, 9].map(|id| socket(&db.path(), ListenerId::from_u64(id)));
    let other = wake_folder(&db.path()).join("unrelated");
    fs::write(&other, "").unwrap();
    for file in [&old, &new] {
        drop(UnixDatagram::bind(file).unwrap());
    }
    let long_ago = rustix::fs::Timespec { tv_sec: 1_000, tv_nsec: 0 };
    let times = rustix::fs::Timestamps { last_access: long_ago, last_modification: long_ago };
    let alive = socket(&db.path(), live.listener);
    for file in [&old, &other, &alive] {
        rustix::fs::utimensat(rustix::fs::CWD, file, &times, rustix::fs::AtFlags::empty()).unwrap();
    }
    let _another = Subscriber::listen(&store).await;
    assert!(!old.exists());
    assert!(new.exists(), "a recent socket may still be starting");
    assert!(other.exists() && alive.exists());
}
