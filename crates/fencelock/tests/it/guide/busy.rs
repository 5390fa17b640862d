//! The guide's way to skip the work if the lock is busy.

use fencelock::Client;

/// Returns `false` if another holder has the lock.
async fn send_report(locks: &Client) -> Result<bool, fencelock::Error> {
    let guard = match locks.mutex("report").try_lock().await {
        Ok(guard) => guard,
        Err(error) if error.is_busy() => return Ok(false),
        Err(error) => return Err(error),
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
