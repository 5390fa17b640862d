//! Keeps the table current without loading the server.
//!
//! Finding locks on Redis means scanning every key, so that runs slowly in the background. The few
//! rows on screen are read individually.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use fencelock::{Client, Error, LockName};
use tokio::time::sleep;

use super::app::{App, Details, Mode};
use crate::commands::ls::is_listed;

const INTERVAL: Duration = Duration::from_secs(1);
/// The scan rests this many times as long as the server worked.
const REST_FACTOR: u32 = 25;
/// The rest that is waived at start-up, so that a small store appears immediately.
const HEAD_START: Duration = Duration::from_millis(1500);
/// Keeps one stalled request from suspending the scan for long.
const MAX_REST: Duration = Duration::from_secs(5);

/// Scans for locks, over and over.
pub(super) async fn discover(client: &Client, prefix: &[u8], app: &RefCell<App>) -> Infallible {
    let dialect = client.capabilities().dialect;
    let mut credit = HEAD_START;

    loop {
        // A page takes two round trips, during which the server is idle.
        let transit = 2 * round_trip(client, prefix).await;
        let mut scan = client.scan(prefix);
        let start = Instant::now();

        loop {
            let sent = Instant::now();
            let rest = match scan.next_page().await {
                Ok(None) => break,
                Ok(Some(page)) => {
                    let rest = rest_after_page(sent.elapsed(), transit, &mut credit);

                    let mut app = app.borrow_mut();
                    app.scan_error = None;
                    for (name, state) in page {
                        if is_listed(&name, dialect, prefix) {
                            app.locks.update(name, state);
                        }
                    }
                    rest
                }
                Err(error) => {
                    app.borrow_mut().scan_error = Some(error.to_string());
                    INTERVAL
                }
            };
            sleep(rest.min(MAX_REST)).await;
        }

        app.borrow_mut().locks.sweep(start);
        app.borrow_mut().is_complete = true;
        sleep(INTERVAL).await;
    }
}

/// Returns how long to rest after a page that took `elapsed`, and spends `credit` to shorten that.
fn rest_after_page(elapsed: Duration, transit: Duration, credit: &mut Duration) -> Duration {
    let max_idle = elapsed * 9 / 10;
    let idle = transit.min(max_idle);
    let work = elapsed.saturating_sub(idle);
    let full_rest = work * REST_FACTOR;

    let waived = full_rest.min(*credit);
    *credit -= waived;
    full_rest - waived
}

/// Returns the fastest of a few reads, or zero if one fails.
async fn round_trip(client: &Client, prefix: &[u8]) -> Duration {
    let name = [prefix, b"fencelock-top"].concat();
    let mut fastest = Duration::MAX;

    for _ in 0..5 {
        let sent = Instant::now();
        if client.inspect(&name[..]).await.is_err() {
            return Duration::ZERO;
        }
        fastest = fastest.min(sent.elapsed());
    }
    fastest
}

/// Reads each visible row, or the open details, about once a second.
pub(super) async fn refresh(client: &Client, app: &RefCell<App>) -> Infallible {
    loop {
        let visible = app.borrow().visible.clone();
        let mut has_failed = false;
        for name in visible {
            let shows_details =
                matches!(&app.borrow().mode, Mode::Details { name: open, .. } if *open == name);
            let result = if shows_details {
                refresh_details(client, app, name).await
            } else {
                refresh_row(client, app, name).await
            };

            if let Err(error) = result {
                app.borrow_mut().read_error = Some(error.to_string());
                has_failed = true;
            }
        }

        if !has_failed {
            app.borrow_mut().read_error = None;
        }
        let pause = if has_failed { INTERVAL } else { INTERVAL / 4 };
        sleep(pause).await;
    }
}

async fn refresh_row(client: &Client, app: &RefCell<App>, name: LockName) -> Result<(), Error> {
    if app.borrow().locks.get(&name).is_some_and(|entry| entry.read_at.elapsed() < INTERVAL) {
        return Ok(());
    }

    let state = client.inspect(&name).await?;
    app.borrow_mut().locks.update(name, state);
    Ok(())
}

async fn refresh_details(client: &Client, app: &RefCell<App>, name: LockName) -> Result<(), Error> {
    // The row's age would not do, because the scan can keep the row fresh.
    if app.borrow().details_of(&name).is_some_and(|details| details.read_at.elapsed() < INTERVAL) {
        return Ok(());
    }

    let view = client.details(&name).await?;
    let mut app = app.borrow_mut();
    app.locks.update(name.clone(), view.state.clone());
    app.details = Some(Details { name, view, read_at: Instant::now() });
    Ok(())
}
