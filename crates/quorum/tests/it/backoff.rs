//! Tests that retries to an unresponsive node are rate-limited, however many releases are pending.

use fencelock_store::{Fault, Operation, StoreErrorKind, rt};

use crate::support::{Fixture, ms};

/// A node that is down must not cost more as releases accumulate. Sixty locks are acquired and
/// released during the outage, and then three seconds pass.
#[tokio::test]
async fn retry_rate_is_independent_of_pending_releases() {
    let fixture = Fixture::new(3);
    fixture.break_nodes([0], &Fault::Fail(StoreErrorKind::Unavailable));
    for _ in 0..60 {
        let token = rt::fresh_token();
        let _ = fixture.take(token).await;
        let _ = fixture.release(token).await.expect("a majority replies");
    }
    let before = fixture.nodes[0].calls(Operation::Release);
    for _ in 0..3_000 {
        fixture.clock.advance(ms(1));
        rt::yield_now().await;
        std::thread::yield_now();
    }
    let sent = fixture.nodes[0].calls(Operation::Release) - before;
    // Up to 60 were sent before the first failure was known. Later ones are 20, 40 ... 500 ms
    // apart, minus up to a quarter for jitter.
    assert!(sent < 60 + 15, "{sent} releases were sent");
    fixture.clear_faults();
    fixture.clock.advance(ms(500));
    // After the first reply, the remaining releases are sent together.
    let is_idle = || format!("{:?}", fixture.store).contains("sweeping: 0");
    fixture.until("cleanup is complete", is_idle).await;
}
