//! Uses every primitive once on PostgreSQL, directly and through PgBouncer.

use fencelock::{Client, LossReason, Released, admin::Revoked, election::Observed, token::Ticket};

use crate::support::{
    LONG_TIMEOUT, TestStore, is_free, secs, started, take, until_async, waiting, within,
};

/// Runs `waiter` until it is queued for `name`, then runs `release`, and returns the waiter's grant.
async fn handed_over<G>(
    client: &Client,
    name: &str,
    waiter: impl Future<Output = Result<G, fencelock::Error>>,
    release: impl Future<Output = Released>,
) -> G {
    let holder = async {
        until_async("the waiter is queued", async || waiting(client, name).await == 1).await;
        assert_eq!(release.await, Released::Held);
    };
    within(async { tokio::join!(waiter, holder) }).await.0.unwrap()
}

async fn mutex(one: &Client, two: &Client) {
    let first = take(one.mutex("mutex").metadata("run", "1")).await;
    assert!(two.mutex("mutex").try_lock().await.unwrap_err().is_busy());
    first.renew(LONG_TIMEOUT).await.unwrap();
    let fencing_token = first.fencing_token();
    let second = handed_over(one, "mutex", two.mutex("mutex").lock(), first.release()).await;
    assert!(second.fencing_token() > fencing_token);
    assert_eq!(second.release().await, Released::Held);
}

async fn set(one: &Client, two: &Client) {
    let part = take(one.mutex("set:b")).await;
    let both = two.mutexes(["set:a", "set:b"]);
    assert!(both.try_lock().await.unwrap_err().is_busy());
    assert!(is_free(one, "set:a").await, "a set is all or nothing");
    let (guard, _) = tokio::join!(within(both.lock()), part.release());
    assert_eq!(one.list("set:").await.unwrap().len(), 2);
    assert_eq!(guard.unwrap().release().await, Released::Held);
}

async fn read_write(one: &Client, two: &Client) {
    let (one_lock, two_lock) = (one.rwlock("rw"), two.rwlock("rw"));
    let (first, second) = (one_lock.read().await.unwrap(), two_lock.read().await.unwrap());
    assert_eq!(second.release().await, Released::Held);
    let writer = handed_over(one, "rw", two_lock.write(), first.release()).await;
    assert!(one_lock.try_read().await.unwrap_err().is_busy());
    let _reader = writer.downgrade().await.unwrap();
    drop(one_lock.try_read().await.expect("the lock is free"));
}

async fn semaphore(one: &Client, two: &Client) {
    let permits = one.semaphore("pool", 3).acquire_many(2).await.unwrap();
    let pool = two.semaphore("pool", 3);
    let _last = pool.acquire().await.unwrap();
    assert!(pool.try_acquire().await.unwrap_err().is_busy());
    assert_eq!(
        handed_over(one, "pool", pool.acquire_many(2), permits.release()).await.permits(),
        2
    );
}

async fn reentrant(one: &Client, two: &Client) {
    let outer = one.reentrant("owned", "owner").lock().await.unwrap();
    let inner = two.reentrant("owned", "owner").lock().await.unwrap();
    assert_eq!(inner.fencing_token(), outer.fencing_token());
    assert_eq!(outer.release().await, Released::Held);
    let other = one.reentrant("owned", "other");
    let _guard = handed_over(one, "owned", other.lock(), inner.release()).await;
}

async fn latch(one: &Client, two: &Client) {
    let (steps, ready) = (one.latch("ready", 2), two.latch("ready", 2));
    let opened = started(ready.wait()).await;
    for _ in 0..2 {
        steps.count_down_as("loader").await.unwrap();
    }
    assert_eq!(steps.remaining().await.unwrap(), 1);
    steps.count_down().await.unwrap();
    within(opened).await.unwrap();
}

async fn barrier(one: &Client, two: &Client) {
    let (one, two) = (one.barrier("meeting", 2), two.barrier("meeting", 2));
    let (one, two) = within(async { tokio::try_join!(one.wait(), two.wait()) }).await.unwrap();
    assert_eq!(one.number(), two.number());
    assert_ne!(one.is_leader(), two.is_leader());
}

async fn election(one: &Client, two: &Client) {
    let first = one.election("leader").campaign("one").await.unwrap();
    let (term, election) = (first.term(), two.election("leader"));
    let second = handed_over(one, "leader", election.campaign("two"), first.resign()).await;
    assert!(second.term() > term);
    let Some(Ok(Observed::Leader(seen))) = one.election("leader").observe().next().await else {
        panic!("the election has no leader")
    };
    assert_eq!((seen.term, &*seen.info), (second.term(), "two"));
}

async fn revocation(one: &Client, two: &Client) {
    let guard = take(one.mutex("revoked").ttl(secs(9))).await;
    assert!(matches!(two.revoke("revoked").await.unwrap(), Revoked::Requested(_)));
    within(guard.revoked()).await;
    assert_eq!(guard.release().await, Released::Held);
}

async fn ticket(one: &Client, two: &Client) {
    let text = take(one.mutex("ticket")).await.detach().await.unwrap().to_text();
    let ticket: Ticket = text.parse().unwrap();
    let adopted = two.adopt(ticket.clone()).await.unwrap();
    assert!(adopted.fencing_token() > ticket.fencing_token());
    assert!(one.adopt(ticket).await.unwrap_err().is_lost());
    assert_eq!(adopted.release().await, Released::Held);
}

async fn chosen_token(one: &Client, two: &Client) {
    let worker = |client: &Client| client.mutex("chosen").chosen_token("worker".parse().unwrap());
    let (first, second) = (take(worker(one)).await, take(worker(two)).await);
    assert!(second.fencing_token() > first.fencing_token());
    assert_eq!(first.renew(LONG_TIMEOUT).await.unwrap_err().loss_reason(), Some(LossReason::Taken));
}

async fn use_every_primitive(store: TestStore) {
    let (one, two) = (&store.tolerant_client(), &store.tolerant_client());
    mutex(one, two).await;
    set(one, two).await;
    read_write(one, two).await;
    semaphore(one, two).await;
    reentrant(one, two).await;
    latch(one, two).await;
    barrier(one, two).await;
    election(one, two).await;
    revocation(one, two).await;
    ticket(one, two).await;
    chosen_token(one, two).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn every_primitive_works_needs_postgres() {
    use_every_primitive(TestStore::postgres()).await;
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn every_primitive_works_needs_pgbouncer() {
    use_every_primitive(TestStore::pgbouncer()).await;
}
