//! The guide's periodic job, on replicas whose timers start at different times.

use std::{pin::pin, time::Duration};

use fencelock::{Client, Held};

const PERIOD: Duration = Duration::from_secs(60);
/// Cancels a hung job. Keep it above `min_hold` and your slowest run.
const MAX_HOLD: Duration = Duration::from_secs(3600);

async fn clean_up<F>(locks: Client, job: impl Fn(Held) -> F, shutdown: impl Future)
where
    F: Future<Output = ()>,
{
    // Each replica's timer starts with its process, so the lock must stay held for most of the period.
    let mutex = locks.mutex("clean-up").min_hold(PERIOD * 9 / 10).max_hold(MAX_HOLD);

    let mut timer = tokio::time::interval(PERIOD);
    timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let mut shutdown = pin!(shutdown);

    loop {
        tokio::select! {
            biased;
            _ = &mut shutdown => return,
            _ = timer.tick() => {}
        }

        // This is outside `select!`, so that a shutdown lets the job finish.
        if let Err(error) = mutex.try_run(&job).await {
            eprintln!("{error}");
        }
    }
}

#[test]
fn guide_shows_this_example() {
    super::assert_example_is_in("A periodic job", include_str!("periodic.rs"));
}

#[tokio::test(start_paused = true)]
async fn three_replicas_run_the_job_once_in_each_period() {
    let store = fencelock::testing::TestStore::new();
    let runs = std::cell::Cell::new(0);
    let job = |_held| async { runs.set(runs.get() + 1) };
    let replica = async |delay| {
        let shutdown = tokio::time::sleep(PERIOD * 59 / 10);
        tokio::time::sleep(delay).await;
        clean_up(store.client(), &job, shutdown).await;
    };

    tokio::join!(replica(Duration::ZERO), replica(PERIOD / 3), replica(PERIOD * 2 / 3));

    assert_eq!(runs.get(), 6);
}

#[tokio::test(start_paused = true)]
async fn shutdown_lets_the_job_finish() {
    let store = fencelock::testing::TestStore::new();
    let has_finished = std::cell::Cell::new(false);
    let job = |_held| async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        has_finished.set(true);
    };

    clean_up(store.client(), job, tokio::time::sleep(Duration::from_secs(1))).await;

    assert!(has_finished.get());
}

#[tokio::test(start_paused = true)]
async fn hung_job_is_cancelled_and_runs_again() {
    let store = fencelock::testing::TestStore::new();
    let runs = std::cell::Cell::new(0);
    let job = |_held| async {
        runs.set(runs.get() + 1);
        std::future::pending::<()>().await;
    };
    let replica = clean_up(store.client(), job, std::future::pending::<()>());

    tokio::time::timeout(MAX_HOLD + 2 * PERIOD, replica).await.unwrap_err();

    assert_eq!(runs.get(), 2);
}
