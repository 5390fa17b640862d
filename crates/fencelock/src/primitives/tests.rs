//! Tests that need private client settings.

#[cfg(unix)] // Windows has no `fork`.
mod fork;
mod interleavings;
#[cfg(unix)]
mod sys;

use std::{sync::Arc, time::Duration};

use fencelock_core::{AcquireRequest, Acquired, InspectRequest, Inspection, Names, Retain, Ttl};
use fencelock_store::{Fault, FaultyStore, ManualClock, MemoryStore, Operation, Store};

use crate::{client::Client, engine::Settings, guard::Released};

/// Loses the reply to the first copy of an acquire, then replays that copy after the release. It
/// must leave no orphaned lease, even though the store has forgotten the token.
#[tokio::test]
async fn a_late_copy_of_an_acquire_is_released_without_retention() {
    let clock = ManualClock::new();
    let memory = MemoryStore::manual(clock.clone());
    let faulty = FaultyStore::new(memory.clone());
    let settings = Settings { retain: Retain::NOTHING, ..Settings::default() };
    let store: Arc<dyn Store> = Arc::new(faulty.clone());
    let client = Client::assemble(store, settings, None);
    // The clock offset is still unknown, so the first copy has no store deadline.
    faulty.inject(Operation::Acquire, Fault::LostReply);
    let mutex = client.mutex("job").ttl(Duration::from_secs(3_600));
    let waiter = tokio::spawn(async move { mutex.wait(Duration::from_secs(9)).lock().await });
    while !waiter.is_finished() {
        tokio::time::sleep(Duration::from_millis(1)).await;
        clock.advance(Duration::from_millis(20));
    }
    let guard =
        waiter.await.expect("the waiter does not panic").expect("the second copy is granted");
    let (names, token) = (guard.names().clone(), guard.token());
    assert_eq!(guard.release().await, Released::Held);

    clock.advance(Duration::from_millis(1));
    let mut late = AcquireRequest::new(names, token, Ttl::MAX);
    late.retain = Retain::NOTHING;
    let now = memory.store_now();
    let reply = memory.with_table(|table| table.acquire(&late, now));
    assert!(matches!(reply, Acquired::Granted(_)), "{reply:?}");
    let request = InspectRequest::new(Names::first(&late.names).clone());
    for _ in 0..5_000 {
        let now = memory.store_now();
        let seen = memory.with_table(|table| table.inspect(&request, now));
        if matches!(seen, Inspection::Free { .. }) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
        clock.advance(Duration::from_millis(100));
    }
    panic!("the late copy was not released");
}
