//! Tests the order of wait queues, hand-offs and the wakeups that they send.

use std::{fs, process::Child, time::Duration};

use fencelock_core::{
    AcquireRequest, Acquired, Moment, Names, Released, RevokeRequest, Revoked, Wakeup,
};
use fencelock_sqlite::SqliteStore;
use fencelock_store::{Capabilities, Store, rt};

use crate::support::{
    Database, Subscriber, acquire,
    child::{file, has_signalled, kill, release_held, start_waiters, wait_until},
    is_free, is_held_by, name, open_raw, queue, queue_length, queued_request, release, take, ttl,
};

#[tokio::test]
async fn capabilities_include_queue_wakeups_and_binding() {
    let capabilities: Capabilities = Database::new().store().capabilities();
    assert!(capabilities.queue && capabilities.wakeups && capabilities.binding);
}

#[tokio::test]
async fn hand_off_wakeup_matches_the_stored_lease() {
    let db = Database::new();
    let (holder, other) = (db.store(), db.store());
    let (subscriber, subscription) = Subscriber::listen(&other).await;
    let (first, grant) = take(&holder, "x", 60_000).await;
    let mut request = queued_request("x", rt::fresh_token(), Some(subscription.listener));
    request.reserve = 3;
    assert_eq!(queue(&other, &request).await, 1);
    assert_eq!(queue(&other, &queued_request("x", rt::fresh_token(), None)).await, 2);
    db.clock.advance(Duration::from_secs(5));
    let refreshed_at = other.store_now().lease;
    assert_eq!(queue(&other, &request).await, 1, "the position is unchanged");
    db.clock.advance(Duration::from_secs(1));
    assert_eq!(release(&holder, "x", first).await, Released::Held);
    let hand_off = subscriber.wait_for_grant(request.token).await;
    assert_eq!((hand_off.seen, hand_off.at), (refreshed_at, other.store_now().lease));
    assert_eq!((hand_off.claim, hand_off.waiting), (Duration::from_secs(10), 1));
    let fence = hand_off.fencing_token.unwrap();
    assert!(Some(fence) > grant.fence.token());
    assert_eq!(hand_off.last_fence, fence.checked_add(3));
    assert!(is_held_by(&holder, "x", request.token).await);
    match acquire(&other, &request).await.unwrap() {
        Acquired::Granted(grant) => assert_eq!(grant.fence.token(), Some(fence)),
        answer => panic!("{answer:?}"),
    }
}

#[tokio::test]
async fn holder_is_notified_of_waiters_and_revocation() {
    let db = Database::new();
    let store = db.store();
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let token = rt::fresh_token();
    let mut request = AcquireRequest::new(name("x"), token, ttl(60_000));
    request.listener = Some(subscription.listener);
    let answer = acquire(&store, &request).await.unwrap();
    assert!(matches!(answer, Acquired::Granted(_)));
    let other = db.store();
    assert_eq!(queue(&other, &queued_request("x", rt::fresh_token(), None)).await, 1);
    let revoke = RevokeRequest::new(name("x"));
    let answer = other.revoke(&revoke, Moment::NEVER).await.unwrap().answer;
    assert!(matches!(answer, Revoked::Requested(_)), "{answer:?}");
    subscriber.assert_receives(&[Wakeup::Waiting(token), Wakeup::Revoked(token)]).await;
}

#[tokio::test]
async fn queue_recovers_from_manually_deleted_rows() {
    let db = Database::new();
    let store = db.store();
    let _ = take(&store, "x", 60_000).await;
    queue(&store, &queued_request("x", rt::fresh_token(), None)).await;
    open_raw(&db.path()).execute("DELETE FROM lock", []).unwrap();
    let _ = take(&store, "x", 60_000).await;
    let request = queued_request("x", rt::fresh_token(), None);
    assert_eq!(queue(&store, &request).await, 1);
    // Now delete the queue entries and keep the lock row.
    open_raw(&db.path()).execute("DELETE FROM place", []).unwrap();
    assert_eq!(queue(&store, &request).await, 2, "the lock row still counts the deleted entry");
    db.clock.advance(Duration::from_secs(60));
    assert!(matches!(acquire(&store, &request).await.unwrap(), Acquired::Granted(_)));
    let _ = release(&store, "x", request.token).await;
    assert!(is_free(&store, "x").await);
    assert_eq!(db.query_number("SELECT waiting FROM lock"), 0);
}

#[tokio::test]
async fn long_queue_keeps_order_and_positions() {
    let db = Database::new();
    let store = db.store();
    let (mut holder, _) = take(&store, "x", 60_000).await;
    let waiters: Vec<_> = (0..300).map(|_| queued_request("x", rt::fresh_token(), None)).collect();
    for (index, request) in waiters.iter().enumerate() {
        assert_eq!(queue(&store, request).await as usize, index + 1);
        // Interleave waiters for another name.
        if index == 0 {
            let _ = take(&store, "y", 60_000).await;
        }
        queue(&store, &queued_request("y", rt::fresh_token(), None)).await;
    }
    let withdrawn = &waiters[100];
    assert_eq!(release(&store, "x", withdrawn.token).await, Released::Withdrawn);
    assert_eq!(queue(&store, &waiters[99]).await, 100);
    assert_eq!(queue(&store, &waiters[101]).await, 101);
    assert_eq!(queue_length(&store, "x").await, 299);
    for request in waiters.iter().filter(|request| request.token != withdrawn.token) {
        assert_eq!(release(&store, "x", holder).await, Released::Held);
        assert!(is_held_by(&store, "x", request.token).await);
        holder = request.token;
    }
    assert_eq!(queue_length(&store, "x").await, 0);
}

#[tokio::test]
async fn set_waits_in_one_queue_and_its_turn_is_reserved() {
    let db = Database::new();
    let store = db.store();
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let (a, _) = take(&store, "a", 60_000).await;
    let (b, _) = take(&store, "b", 60_000).await;
    let names = Names::new([name("a"), name("b")]).unwrap();
    let mut request = AcquireRequest::new(names, rt::fresh_token(), ttl(60_000));
    request.place = queued_request("a", request.token, None).place;
    request.listener = Some(subscription.listener);
    assert_eq!(queue(&store, &request).await, 1);
    assert_eq!(db.query_number("SELECT count(*) FROM place"), 1);
    let _ = release(&store, "a", a).await;
    subscriber.assert_receives(&[Wakeup::Turn(request.token)]).await;
    assert!(!is_free(&store, "a").await, "the name is reserved for the set");
    assert_eq!(queue(&store, &request).await, 1, "the set now waits for the other name");
    assert!(is_free(&store, "a").await, "a waiting set holds nothing");
    let _ = release(&store, "b", b).await;
    subscriber.until("all wakeups arrive", |sink| sink.received().len() == 2).await;
    assert!(matches!(acquire(&store, &request).await.unwrap(), Acquired::Granted(_)));
}

/// Counts the context switches of eight waiters while the lock is held for a second.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "uses /proc")]
async fn waiting_processes_do_not_poll() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(file(folder.path())).unwrap();
    let (token, _) = take(&store, "x", 600_000).await;
    let mut waiters = start_waiters(folder.path(), &["wait"; 8]);
    let wakes = |child: &Child| -> u64 {
        let tasks = fs::read_dir(format!("/proc/{}/task", child.id())).unwrap();
        let count = |task: fs::DirEntry| -> u64 {
            let status = fs::read_to_string(task.path().join("status")).unwrap_or_default();
            // The log watcher polls whether or not the process waits.
            if status.contains("fencelock-log") {
                return 0;
            }
            let lines = status.lines().filter_map(|waiters| waiters.split_once("ctxt_switches:"));
            lines
                .filter(|(kind, _)| *kind == "voluntary_")
                .map(|(_, count)| count.trim().parse::<u64>().unwrap())
                .sum()
        };
        tasks.map(Result::unwrap).map(count).sum()
    };
    // The last one may just be going to sleep.
    rt::sleep(Duration::from_millis(200)).await;
    let before: Vec<u64> = waiters.iter().map(wakes).collect();
    let log = || fs::metadata(file(folder.path()).with_file_name("locks.db-wal")).unwrap().len();
    let log_before = log();
    rt::sleep(Duration::from_secs(1)).await;
    let woken: Vec<u64> =
        waiters.iter().map(wakes).zip(&before).map(|(after, before)| after - before).collect();
    assert!(woken.iter().all(|&count| count <= 3), "{woken:?}");
    assert_eq!(log(), log_before);
    release_held(&store, name("x").into(), token).await.unwrap();
    wait_until(|| has_signalled(folder.path(), "holds", &waiters[0]));
    waiters.iter_mut().for_each(kill);
}
