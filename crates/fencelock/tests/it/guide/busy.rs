//! The guide's ways to skip the work if the lock is busy.

use std::time::Duration;

use fencelock::{Attempt, Client};

/// Returns `false` if another holder has the lock.
async fn send_report(locks: &Client) -> Result<bool, fencelock::Error> {
    let guard = match locks.mutex("report").try_lock().await? {
        Attempt::Granted(guard) => guard,
        Attempt::Busy(_) => return Ok(false),
    };

    println!("sending the report");
    guard.release().await;
    Ok(true)
}

#[test]
fn guide_shows_this_example() {
    super::assert_example_is_in("Guards", include_str!("busy.rs"));
}

#[tokio::test]
async fn report_is_sent_only_if_the_lock_is_free() {
    let locks = fencelock::connect("memory:").await.unwrap();
    let holder = locks.mutex("report").lock().await.unwrap();

    assert!(!send_report(&locks).await.unwrap());

    holder.release().await;

    assert!(send_report(&locks).await.unwrap());
}

#[tokio::test]
async fn wait_of_zero_makes_a_busy_lock_an_error() {
    let locks = fencelock::connect("memory:").await.unwrap();
    let report = locks.mutex("report").wait(Duration::ZERO);
    let _holder = report.lock().await.unwrap();

    let error = report.lock().await.unwrap_err();

    assert!(error.is_wait_expired());
}
