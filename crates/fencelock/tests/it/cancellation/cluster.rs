//! Tests dropping a future that acquires names in several cluster slots.

#![cfg(target_os = "linux")]

use fencelock::admin::Inspection;
use fencelock_testkit::RedisCluster;

use crate::cluster::{NAMES, SOON, all_free, client};

#[tokio::test]
#[ignore = "slow"]
async fn dropped_set_releases_the_names_that_it_acquired_needs_extended() {
    let cluster = RedisCluster::start();
    let (locks, others) = (client(&cluster).await, client(&cluster).await);
    for busy in NAMES {
        let holder = others.mutex(busy).lock().await.unwrap();
        let waiting = locks.clone();
        let task =
            tokio::spawn(
                async move { waiting.mutexes(NAMES).across_slots().lock().await.map(drop) },
            );
        // Wait until the set is queued for the busy name.
        let waits = async {
            loop {
                match others.inspect(busy).await.unwrap() {
                    Inspection::Held(holder) if holder.waiting > 0 => return,
                    _ => tokio::task::yield_now().await,
                }
            }
        };
        tokio::time::timeout(SOON, waits).await.expect("the set is queued");
        task.abort();
        assert!(task.await.unwrap_err().is_cancelled());
        holder.release().await;
        all_free(&others).await;
    }
}
