//! Sends one request to all nodes concurrently.
//!
//! The caller's first poll starts every call, so each node receives requests in that order (rule 6
//! of the store contract). When the caller returns early or is dropped, the remaining calls move to
//! a task on the same runtime. [`Late`] gets their results, or an error if the runtime ends first.

use std::{
    future::{poll_fn, ready},
    pin::pin,
    sync::Arc,
    task::Poll,
};

use fencelock_store::{BoxFuture, Reply, StoreError, rt};

/// The result of the call to one node.
pub(crate) type NodeResult<A> = Result<Reply<A>, StoreError>;

/// Receives the results that the caller no longer waits for.
pub(crate) trait Late<A>: Send + Sync + 'static {
    /// Handles the result of one node's call.
    fn ended(&self, node: usize, result: &NodeResult<A>);
}

/// Discards late results.
pub(crate) struct Ignored;

impl<A> Late<A> for Ignored {
    fn ended(&self, _: usize, _: &NodeResult<A>) {}
}

/// One call to each node, or to some of them.
pub(crate) struct Round<A: Send + 'static> {
    calls: Vec<Option<BoxFuture<'static, NodeResult<A>>>>,
    results: Vec<Option<NodeResult<A>>>,
    late: Arc<dyn Late<A>>,
    /// Whether further results also go to `late`.
    forwarding: bool,
}

impl<A: Send + 'static> Round<A> {
    /// Takes one call per node, or `None` for a node that is skipped.
    pub(crate) fn new(
        calls: impl Iterator<Item = Option<BoxFuture<'static, NodeResult<A>>>>,
        late: Arc<dyn Late<A>>,
    ) -> Self {
        let calls: Vec<_> = calls.collect();
        let results = calls.iter().map(|_| None).collect();
        Self { calls, results, late, forwarding: false }
    }

    /// Records why a node was skipped.
    pub(crate) fn note(&mut self, node: usize, why: StoreError) {
        self.results[node] = Some(Err(why));
    }

    /// Returns the results so far, by node.
    pub(crate) fn results(&self) -> &[Option<NodeResult<A>>] {
        &self.results
    }

    /// Forwards all further results to [`Late`], once the round is decided.
    pub(crate) fn forward_results(&mut self) {
        self.forwarding = true;
    }

    /// Polls the calls until `enough` is satisfied or all have ended.
    pub(crate) async fn until(&mut self, enough: impl Fn(&[Option<NodeResult<A>>]) -> bool) {
        poll_fn(|context| {
            // Poll every call even if the first few suffice, so that each request is sent.
            let calls = self.calls.iter_mut().zip(&mut self.results).enumerate();
            for (node, (call, result)) in calls {
                let Some(running) = call else { continue };
                if let Poll::Ready(ended) = running.as_mut().poll(context) {
                    if self.forwarding {
                        self.late.ended(node, &ended);
                    }
                    *result = Some(ended);
                    *call = None;
                }
            }

            if enough(&self.results) || self.calls.iter().all(Option::is_none) {
                return Poll::Ready(());
            }
            Poll::Pending
        })
        .await;
    }

    /// Runs further requests that depend on the results so far.
    ///
    /// This keeps polling the pending calls, because a node that is still connecting queues the new
    /// request behind them. Their results count only from the next [`Round::until`].
    pub(crate) async fn follow_up<'a, F: Future>(
        &'a mut self,
        start: impl FnOnce(&'a [Option<NodeResult<A>>]) -> F,
    ) -> F::Output {
        let calls = &mut self.calls;
        let mut requests = pin!(start(&self.results));

        poll_fn(|context| {
            let output = requests.as_mut().poll(context);
            if output.is_pending() {
                for call in calls.iter_mut().flatten() {
                    if let Poll::Ready(ended) = call.as_mut().poll(context) {
                        // `results` is borrowed, so the call keeps its result for the next poll.
                        *call = Box::pin(ready(ended));
                    }
                }
            }
            output
        })
        .await
    }

    /// Sends the requests without waiting. All results go to [`Late`].
    pub(crate) async fn send_off(mut self) {
        self.forward_results();
        self.until(|_| true).await;
    }
}

impl<A: Send + 'static> Drop for Round<A> {
    fn drop(&mut self) {
        let mut calls = Vec::new();
        for (node, call) in self.calls.drain(..).enumerate() {
            if let Some(call) = call {
                calls.push((node, call));
            }
        }

        if !calls.is_empty() {
            let detached = Detached { calls, late: Arc::clone(&self.late) };
            // Outside a runtime the remaining calls are dropped, which notifies `late`.
            rt::try_spawn(detached.run());
        }
    }
}

/// The calls that outlive their round.
struct Detached<A: Send + 'static> {
    calls: Vec<(usize, BoxFuture<'static, NodeResult<A>>)>,
    late: Arc<dyn Late<A>>,
}

impl<A: Send + 'static> Detached<A> {
    async fn run(mut self) {
        poll_fn(|context| {
            let late = &self.late;
            self.calls.retain_mut(|(node, call)| match call.as_mut().poll(context) {
                Poll::Ready(ended) => {
                    late.ended(*node, &ended);
                    false
                }
                Poll::Pending => true,
            });
            if self.calls.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

impl<A: Send + 'static> Drop for Detached<A> {
    fn drop(&mut self) {
        for (node, call) in self.calls.drain(..) {
            drop(call);
            let ended = StoreError::unknown("the runtime ended before the node answered");
            self.late.ended(node, &Err(ended));
        }
    }
}
