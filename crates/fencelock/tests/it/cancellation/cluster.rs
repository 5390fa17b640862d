//! Tests dropping a future that acquires names in several cluster slots.

#![cfg(target_os = "linux")]

use fencelock::Inspection;
use fencelock_testkit::RedisCluster;

use crate::cluster::{NAMES, SOON, all_free, client};

/// Scenario CANCEL: whatever a set had taken when its future was dropped is given back.
#[tokio::test]
async fn members_that_were_taken_are_given_back_when_the_future_is_dropped() {
    let cluster = RedisCluster::start();
    let (locks, others) = (client(&cluster).await, client(&cluster).await);
    for busy in NAMES {
        let holder = others.mutex(busy).lock().await.unwrap();
        let waiting = locks.clone();
        let task =
            tokio::spawn(
                async move { waiting.mutexes(NAMES).across_slots().lock().await.map(drop) },
            );
        // It is on its way when it waits for the one that is held.
        let waits = async {
            loop {
                match others.inspect(busy).await.unwrap() {
                    Inspection::Held(holder) if holder.waiting > 0 => return,
                    _ => tokio::task::yield_now().await,
                }
            }
        };
        tokio::time::timeout(SOON, waits).await.expect("it comes to wait");
        task.abort();
        assert!(task.await.unwrap_err().is_cancelled());
        holder.release().await;
        all_free(&others).await;
    }
}
