//! Tests how far fencing tokens run ahead of the store's clock. That distance bounds how far they
//! can regress if the store loses a lock's record.
//!
//! The server is local, so it shares the test's wall clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fencelock::Client;
use fencelock_testkit::RedisServer;
use tokio::task::JoinSet;

use crate::support::runtime;

/// The largest range of tokens for one turn. A slower machine only makes the lead smaller.
const MAX_LEAD_US: i64 = 4096;

/// Many tasks first need a large range of tokens. Then a few tasks with pauses use only a little of
/// each range.
#[test]
fn unused_tokens_do_not_add_up_ahead_of_the_clock() {
    let server = RedisServer::start();
    let runtime = runtime();
    runtime.block_on(async {
        let client = Client::builder(server.url()).build().unwrap();
        let burst = max_lead(&client, 64, 100, None).await;
        let few = max_lead(&client, 8, 300, Some(Duration::from_millis(1))).await;
        eprintln!("ahead of the clock by at most {burst} us in the burst, {few} us after it");
        assert!(few < MAX_LEAD_US, "{few} us ahead of the clock");
    });
}

async fn max_lead(client: &Client, tasks: u64, rounds: u64, pause: Option<Duration>) -> i64 {
    let mut set = JoinSet::new();
    for _ in 0..tasks {
        let mutex = client.mutex("x");
        set.spawn(async move {
            let mut most = i64::MIN;
            for _ in 0..rounds {
                let guard = mutex.lock().await.unwrap();
                let token = guard.fencing_token().unwrap().as_u64();
                let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros();
                most = most.max(token.cast_signed() - i64::try_from(now).unwrap());
                drop(guard);
                if let Some(pause) = pause {
                    // This stands for work outside the lock.
                    tokio::time::sleep(pause).await;
                }
            }
            most
        });
    }
    set.join_all().await.into_iter().max().unwrap()
}
