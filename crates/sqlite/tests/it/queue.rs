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
    is_free, is_held_by, name, open_raw, queue, queued_request, release, take, ttl, waiting,
};

#[tokio::test]
async fn it_can_do_all_of_it() {
    let can: Capabilities = Database::new().store().capabilities();
    assert!(can.queue && can.wakeups && can.binding);
}

#[tokio::test]
async fn a_waiter_is_told_what_stands_in_the_file() {
    let db = Database::new();
    let (holder, other) = (db.store(), db.store());
    let (subscriber, subscription) = Subscriber::listen(&other).await;
    let (first, grant) = take(&holder, "x", 60_000).await;
    let mut request = queued_request("x", rt::fresh_token(), Some(subscription.listener));
    request.reserve = 3;
    assert_eq!(queue(&other, &request).await, 1);
    assert_eq!(queue(&other, &queued_request("x", rt::fresh_token(), None)).await, 2);
    db.clock.advance(Duration::from_secs(5));
    let asked = other.store_now().lease;
    assert_eq!(queue(&other, &request).await, 1, "the place is kept");
    db.clock.advance(Duration::from_secs(1));
    assert_eq!(release(&holder, "x", first).await, Released::Held);
    let hand_off = subscriber.wait_for_grant(request.token).await;
    assert_eq!((hand_off.seen, hand_off.at), (asked, other.store_now().lease));
    assert_eq!((hand_off.claim, hand_off.waiting), (Duration::from_secs(10), 1));
    let fence = hand_off.fencing_token.unwrap();
    assert!(Some(fence) > grant.fence.token());
    assert_eq!(hand_off.last_fence, fence.plus(3));
    assert!(is_held_by(&holder, "x", request.token).await);
    match acquire(&other, &request).await.unwrap() {
        Acquired::Granted(grant) => assert_eq!(grant.fence.token(), Some(fence)),
        answer => panic!("{answer:?}"),
    }
}

#[tokio::test]
async fn a_holder_hears_of_waiters_and_of_a_wish_to_have_it_back() {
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
async fn a_line_whose_lock_was_deleted_by_hand_is_cleared() {
    let db = Database::new();
    let store = db.store();
    let _ = take(&store, "x", 60_000).await;
    queue(&store, &queued_request("x", rt::fresh_token(), None)).await;
    open_raw(&db.path()).execute("DELETE FROM lock", []).unwrap();
    let _ = take(&store, "x", 60_000).await;
    let request = queued_request("x", rt::fresh_token(), None);
    assert_eq!(queue(&store, &request).await, 1);
    // And the other way round.
    open_raw(&db.path()).execute("DELETE FROM place", []).unwrap();
    assert_eq!(queue(&store, &request).await, 2, "the row of the lock says so");
    db.clock.advance(Duration::from_secs(60));
    assert!(matches!(acquire(&store, &request).await.unwrap(), Acquired::Granted(_)));
    let _ = release(&store, "x", request.token).await;
    assert!(is_free(&store, "x").await);
    assert_eq!(db.query_number("SELECT waiting FROM lock"), 0);
}

#[tokio::test]
async fn a_long_line_keeps_its_order_and_its_members_know_their_places() {
    let db = Database::new();
    let store = db.store();
    let (mut holder, _) = take(&store, "x", 60_000).await;
    let line: Vec<_> = (0..300).map(|_| queued_request("x", rt::fresh_token(), None)).collect();
    for (index, request) in line.iter().enumerate() {
        assert_eq!(queue(&store, request).await as usize, index + 1);
        // Others arrive at another name in between.
        if index == 0 {
            let _ = take(&store, "y", 60_000).await;
        }
        queue(&store, &queued_request("y", rt::fresh_token(), None)).await;
    }
    let withdrawn = &line[100];
    assert_eq!(release(&store, "x", withdrawn.token).await, Released::Withdrawn);
    assert_eq!(queue(&store, &line[99]).await, 100);
    assert_eq!(queue(&store, &line[101]).await, 101);
    assert_eq!(waiting(&store, "x").await, 299);
    for request in line.iter().filter(|request| request.token != withdrawn.token) {
        assert_eq!(release(&store, "x", holder).await, Released::Held);
        assert!(is_held_by(&store, "x", request.token).await);
        holder = request.token;
    }
    assert_eq!(waiting(&store, "x").await, 0);
}

#[tokio::test]
async fn a_set_waits_in_one_line_and_its_turn_is_kept_for_it() {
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
    assert!(!is_free(&store, "a").await, "it is kept for the set");
    assert_eq!(queue(&store, &request).await, 1, "now it waits for the other");
    assert!(is_free(&store, "a").await, "and holds nothing meanwhile");
    let _ = release(&store, "b", b).await;
    subscriber.until("all wakeups arrive", |sink| sink.received().len() == 2).await;
    assert!(matches!(acquire(&store, &request).await.unwrap(), Acquired::Granted(_)));
}

/// Goal: waiting asks nothing, of the file or otherwise. Method: what the kernel counts of eight
/// processes while they wait for a lock that is held for a second.
#[tokio::test]
async fn processes_in_a_line_sleep_until_they_are_told() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(file(folder.path())).unwrap();
    let (token, _) = take(&store, "x", 600_000).await;
    let mut line = start_waiters(folder.path(), &["wait"; 8]);
    let wakes = |child: &Child| -> u64 {
        let tasks = fs::read_dir(format!("/proc/{}/task", child.id())).unwrap();
        let count = |task: fs::DirEntry| -> u64 {
            let status = fs::read_to_string(task.path().join("status")).unwrap_or_default();
            // The log watcher polls whether or not the process waits.
            if status.contains("fencelock-log") {
                return 0;
            }
            let lines = status.lines().filter_map(|line| line.split_once("ctxt_switches:"));
            lines
                .filter(|(kind, _)| *kind == "voluntary_")
                .map(|(_, count)| count.trim().parse::<u64>().unwrap())
                .sum()
        };
        tasks.map(Result::unwrap).map(count).sum()
    };
    // The last one may just be going to sleep.
    rt::sleep(Duration::from_millis(200)).await;
    let before: Vec<u64> = line.iter().map(wakes).collect();
    let log = || fs::metadata(file(folder.path()).with_file_name("locks.db-wal")).unwrap().len();
    let log_before = log();
    rt::sleep(Duration::from_secs(1)).await;
    let woken: Vec<u64> =
        line.iter().map(wakes).zip(&before).map(|(after, before)| after - before).collect();
    assert!(woken.iter().all(|&count| count <= 3), "{woken:?}");
    assert_eq!(log(), log_before);
    release_held(&store, name("x").into(), token).await.unwrap();
    wait_until(|| has_signalled(folder.path(), "holds", &line[0]));
    line.iter_mut().for_each(kill);
}
