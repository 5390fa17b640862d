//! A call that does not wait skips its job only if somebody else runs it.

use std::{
    future::pending,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use fencelock::{Attempt, Client, Error, Mutex, Wait, admin::Inspection, config::RetryStrategy};
use fencelock_testkit::{Proxy, RedisServer, Replicated};
use futures_util::future::join_all;
use tokio::{sync::oneshot, time::sleep};

use crate::support::{
    Simulation, TIMEOUT, TestStore, millis, secs, started, take, tolerant_builder, until,
    until_async, within,
};

const MIN_HOLD: Duration = secs(600);

/// Cancels work that runs under `mutex`, and returns once the store has shortened its lease.
async fn interrupt(mutex: Mutex) {
    let client = mutex.client().clone();
    let (begin, begun) = oneshot::channel();
    let work = |_| async {
        begin.send(()).unwrap();
        pending::<()>().await;
    };

    let holder = tokio::spawn(async move { mutex.ttl(secs(60)).run(work).await });
    begun.await.unwrap();
    holder.abort();
    holder.await.unwrap_err();

    until_async("the lease is shortened", async || match client.inspect("job").await.unwrap() {
        Inspection::Held(holder) => holder.remaining < Some(secs(30)),
        _ => true,
    })
    .await;
}

/// A job that fails if it runs twice at once.
#[derive(Default)]
struct Job {
    running: AtomicU32,
    runs: AtomicU32,
}

impl Job {
    async fn try_on(&self, host: &Client, min_hold: Duration) -> Result<Attempt<()>, Error> {
        let work = |_| async {
            assert_eq!(self.running.fetch_add(1, Ordering::SeqCst), 0);
            sleep(millis(20)).await;
            self.runs.fetch_add(1, Ordering::SeqCst);
            self.running.fetch_sub(1, Ordering::SeqCst);
        };

        host.mutex("job").min_hold(min_hold).try_run(work).await
    }

    fn check_runs(&self, min_hold: Duration, case: &str) {
        let runs = self.runs.load(Ordering::SeqCst);

        assert_ne!(runs, 0, "{case}");
        if !min_hold.is_zero() {
            assert_eq!(runs, 1, "{case}");
        }
    }
}

async fn check_three_hosts_after_interrupted_work(store: TestStore) {
    let hosts = [(); 3].map(|()| store.tolerant_client());

    for min_hold in [Duration::ZERO, MIN_HOLD] {
        let job = Job::default();
        interrupt(hosts[0].mutex("job")).await;

        let attempts = join_all(hosts.iter().map(|host| job.try_on(host, min_hold))).await;

        for attempt in attempts {
            let _ran_or_skipped = attempt.unwrap();
        }
        job.check_runs(min_hold, &hosts[0].store_display());
    }
}

#[tokio::test]
async fn one_of_three_hosts_runs_the_job_after_interrupted_work() {
    let quorum = TestStore::quorum().await;

    tokio::join!(
        check_three_hosts_after_interrupted_work(TestStore::sqlite()),
        check_three_hosts_after_interrupted_work(TestStore::redis("native")),
        check_three_hosts_after_interrupted_work(quorum),
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn one_of_three_hosts_runs_the_job_after_interrupted_work_needs_postgres() {
    check_three_hosts_after_interrupted_work(TestStore::postgres()).await;
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn one_of_three_hosts_runs_the_job_after_interrupted_work_needs_pgbouncer() {
    check_three_hosts_after_interrupted_work(TestStore::pgbouncer()).await;
}

#[tokio::test]
async fn one_of_three_hosts_runs_the_job_beside_a_stalled_replica() {
    for min_hold in [Duration::ZERO, MIN_HOLD] {
        let servers = Replicated::without_sentinels(1);
        let hosts = [(); 3].map(|()| tolerant_builder(servers.primary().url()).build().unwrap());
        let job = Job::default();

        let replica = servers.replicas()[0];
        replica.freeze();
        let stall = async {
            sleep(secs(2)).await;
            replica.resume();
        };
        tokio::join!(stall, join_all(hosts.iter().map(|host| job.try_on(host, min_hold))));

        job.check_runs(min_hold, "a stalled replica");
    }
}

#[tokio::test]
async fn min_hold_outlasts_a_stall_that_exceeds_the_connect_timeout() {
    let servers = Replicated::without_sentinels(1);
    let host = tolerant_builder(servers.primary().url()).connect_timeout(secs(1)).build().unwrap();
    let replica = servers.replicas()[0];
    replica.freeze();

    let error = host.mutex("plain").try_lock().await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");

    let stall = async {
        sleep(secs(3)).await;
        replica.resume();
    };
    let scheduled = host.mutex("scheduled").min_hold(MIN_HOLD);
    let ((), attempt) = tokio::join!(stall, scheduled.try_lock());
    let _guard = attempt.unwrap();
}

/// The time in the queue ends before the store's reply arrives.
#[tokio::test]
async fn try_on_a_distant_store_follows_interrupted_work() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    let near = tolerant_builder(server.url()).build().unwrap();
    let distant = tolerant_builder(proxy.url()).build().unwrap();
    take(distant.mutex("job")).await.release().await;
    proxy.delay_replies(millis(400));
    interrupt(near.mutex("job")).await;

    let _guard = distant.mutex("job").try_lock().await.unwrap();
}

/// Runs `call` after interrupted work, and checks that it succeeds when the lease ends.
async fn check_waits(call: impl AsyncFnOnce(Client) -> Result<(), Error>) {
    let sim = Simulation::connected().await;
    interrupt(sim.mutex("job")).await;
    let mut call = Box::pin(call(sim.other()));

    tokio::select! {
        result = &mut call => panic!("the call ended early: {result:?}"),
        () = until("the call has queued", || sim.waiting("job") == 1) => {}
    }
    sim.clock.advance(millis(1_050));

    within(call).await.unwrap();
}

#[tokio::test]
async fn every_call_that_gives_up_on_a_busy_lock_waits_for_interrupted_work() {
    check_waits(async |locks| locks.mutex("job").try_lock().await.map(drop)).await;
    check_waits(async |locks| locks.mutex("job").wait(Wait::Never).lock().await.map(drop)).await;
    check_waits(async |locks| locks.rwlock("job").try_read().await.map(drop)).await;
    check_waits(async |locks| locks.rwlock("job").try_write().await.map(drop)).await;
    check_waits(async |locks| {
        let like_cron = locks.mutex("job").wait(TIMEOUT).retry(RetryStrategy::None);
        like_cron.lock().await.map(drop)
    })
    .await;
}

#[tokio::test]
async fn try_for_several_names_waits_without_making_others_skip() {
    let sim = Simulation::connected().await;
    interrupt(sim.mutex("job")).await;
    let set = sim.other().mutexes(["job", "other"]);

    let attempt = started(set.try_lock()).await;
    assert_eq!(sim.waiting("job"), 0);
    sim.clock.advance(millis(1_100));

    let _guard = within(attempt).await.unwrap();
}

#[tokio::test]
async fn try_for_a_composite_lock_waits_without_making_others_skip() {
    let sim = Simulation::connected().await;
    interrupt(sim.mutex("job")).await;
    let locks = sim.other();
    let composite = locks.all_of([locks.mutex("job").into(), locks.mutex("other").into()]);

    let attempt = started(composite.try_lock()).await;
    assert_eq!(sim.waiting("job"), 0);
    sim.clock.advance(millis(1_100));

    let _guards = within(attempt).await.unwrap();
}

#[tokio::test]
async fn try_waits_for_an_interrupted_holder_of_all_permits() {
    let sim = Simulation::connected().await;
    let exports = sim.client.semaphore("job", 2);
    drop(started(exports.run_many(2, |_| pending::<()>())).await);
    until("the lease is shortened", || sim.ttl_left("job") <= secs(1)).await;

    let attempt = started(exports.try_acquire()).await;
    sim.clock.advance(millis(1_050));

    let _permit = within(attempt).await.unwrap();
}

#[tokio::test]
async fn try_does_not_wait_for_the_min_hold_of_permits_or_readers() {
    let sim = Simulation::connected().await;
    let starts = sim.client.semaphore("starts", 2).min_hold(millis(500));
    let catalogue = sim.client.rwlock("catalogue").min_hold(millis(500));
    starts.acquire().await.unwrap().release().await;
    starts.acquire().await.unwrap().release().await;
    catalogue.read().await.unwrap().release().await;

    let error = within(sim.other().semaphore("starts", 2).try_acquire()).await.unwrap_err();

    assert!(error.is_busy(), "{error}");
    check_gives_up_at_once(sim.other().mutex("catalogue")).await;
}

/// The clock stands still, so a call that slept would never return.
async fn check_gives_up_at_once(mutex: Mutex) {
    let error = within(mutex.try_lock()).await.unwrap_err();

    assert!(error.is_busy(), "{error}");
}

#[tokio::test]
async fn try_does_not_wait_for_a_working_holder_whose_lease_is_short() {
    let sim = Simulation::connected().await;
    let _held = take(sim.mutex("job").ttl(millis(900))).await;

    check_gives_up_at_once(sim.other().mutex("job")).await;
}

#[tokio::test]
async fn try_does_not_wait_behind_another_waiter() {
    let sim = Simulation::connected().await;
    interrupt(sim.mutex("job")).await;
    let first = sim.other().mutex("job");
    let _first = tokio::spawn(async move { first.try_lock().await });
    until("the first try has queued", || sim.waiting("job") == 1).await;

    check_gives_up_at_once(sim.other().mutex("job")).await;
}

#[tokio::test]
async fn try_waits_no_longer_than_its_own_options_allow() {
    let sim = Simulation::connected().await;
    interrupt(sim.mutex("job")).await;
    let job = sim.other().mutex("job");

    check_gives_up_at_once(job.clone().hold_after_cancel(Duration::ZERO)).await;
    check_gives_up_at_once(job.clone().hold_after_cancel(millis(900))).await;
    check_gives_up_at_once(job.clone().min_hold(millis(3_900))).await;
    check_gives_up_at_once(job.unattended()).await;
}

#[tokio::test]
async fn call_without_retries_keeps_a_limit_that_ends_before_the_lease() {
    let sim = Simulation::connected().await;
    interrupt(sim.mutex("job")).await;
    let job = sim.other().mutex("job").wait(millis(500)).retry(RetryStrategy::None);

    let error = within(job.lock()).await.unwrap_err();

    assert!(error.is_wait_expired(), "{error}");
}
