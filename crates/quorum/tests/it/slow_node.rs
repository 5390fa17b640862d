//! Tests renewals whose result depends on a slow node.

use fencelock_store::{
    Fault, Operation, Store,
    core::{LockName, RenewRequest, Renewed},
    rt,
};

use crate::support::{Fixture, TTL, granted, ms, poll_times, request};

#[tokio::test]
async fn only_an_undecided_lease_waits_for_a_slow_node() {
    let fixture = Fixture::new(3);
    let [partial, mut whole] = [(); 2].map(|()| request(rt::fresh_token()));
    whole.names = LockName::new("whole").expect("a name").into();
    let _ = granted(fixture.store.acquire(&whole, fixture.by()).await.expect("a majority").answer);
    for node in [0, 2] {
        fixture.occupy(node, partial.token).await;
    }
    let batch = [partial, whole].map(|it| RenewRequest::new(it.names, it.token, it.ttl));
    let by = fixture.clock.now().saturating_add(TTL);

    fixture.nodes[2].inject(Operation::Renew, Fault::HoldReply);
    let mut both = fixture.store.renew(&batch, by);
    assert!(poll_times(&mut both, 10).await.is_none());
    fixture.clock.advance(ms(250));
    let answers = poll_times(&mut both, 10).await.expect("the node timeout ends the wait");
    assert!(matches!(
        answers.expect("a majority").answer[..],
        [Renewed::Unknown, Renewed::Extended { .. }]
    ));

    fixture.nodes[2].inject(Operation::Renew, Fault::HoldReply);
    let mut retry = fixture.store.renew(&batch[..1], by);
    assert!(poll_times(&mut retry, 10).await.is_none());
    fixture.clock.advance(TTL / 2);
    assert!(poll_times(&mut retry, 10).await.is_none());
    fixture.nodes[2].resume();
    assert!(matches!(retry.await.expect("a majority").answer[..], [Renewed::Extended { .. }]));
}
