//! Request helpers for the cases.

use std::{future::poll_fn, pin::pin, task::Poll, time::Duration};

use fencelock_core::{
    AcquireRequest, Acquired, ExchangeRequest, Exchanged, Fence, FencingToken, ForceReleaseRequest,
    Forced, Grant, HealRequest, Healed, Holder, InspectRequest, Inspection, LockName, Metadata,
    Moment, Names, Novelty, Proof, Queued, RaiseFenceRequest, Raised, ReleaseRequest, Released,
    RenewRequest, Renewed, RevokeRequest, Revoked, ShortenRequest, Shortened, Token, Ttl,
};

use crate::{Outcome, Store, StoreError, StoreErrorKind, StoreResult, rt};

/// The TTL of most leases in the suite. It is far longer than any case runs.
pub(super) const MINUTE: Duration = Duration::from_secs(60);

pub(super) const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

pub(super) fn ttl(duration: Duration) -> Ttl {
    Ttl::new(duration).expect("invalid TTL")
}

pub(super) fn name(bytes: impl AsRef<[u8]>) -> LockName {
    LockName::new(bytes).expect("invalid lock name")
}

pub(super) fn names(list: &[&str]) -> Names {
    Names::new(list.iter().map(name)).expect("invalid set of names")
}

pub(super) fn metadata(bytes: impl Into<Vec<u8>>) -> Metadata {
    Metadata::new(bytes).expect("invalid metadata")
}

pub(super) fn token() -> Token {
    rt::fresh_token()
}

pub(super) fn request(names: impl Into<Names>, token: Token) -> AcquireRequest {
    AcquireRequest::new(names, token, ttl(MINUTE))
}

pub(super) fn above(fencing_token: FencingToken, by: u64) -> FencingToken {
    FencingToken::new(fencing_token.as_u64() + by).expect("invalid fencing token")
}

/// Sends requests with a generous deadline, and panics on store errors.
#[allow(async_fn_in_trait)] // Private, and each future is awaited where it is created.
pub(super) trait StoreExt: Store {
    fn by(&self) -> Moment {
        self.clock().now().saturating_add(secs(30))
    }

    async fn send_acquire(&self, request: &AcquireRequest) -> Acquired {
        self.acquire(request, self.by()).await.expect("acquire failed").answer
    }

    async fn try_take(&self, names: impl Into<Names>, token: Token) -> Acquired {
        self.send_acquire(&request(names, token)).await
    }

    async fn take(&self, names: impl Into<Names>, token: Token) -> Grant {
        self.take_as(&request(names, token)).await
    }

    async fn take_as(&self, request: &AcquireRequest) -> Grant {
        match self.send_acquire(request).await {
            Acquired::Granted(grant) => {
                assert_eq!(grant.novelty, Novelty::Fresh, "{} was not free", request.names);
                grant
            }
            other => panic!("{} was not granted: {other:?}", request.names),
        }
    }

    /// Acquires names and returns the fencing token. The store must support fencing.
    async fn take_fenced(&self, names: impl Into<Names>, token: Token) -> FencingToken {
        fenced(&self.take(names, token).await)
    }

    async fn renew_for(
        &self,
        names: impl Into<Names>,
        token: Token,
        duration: Duration,
    ) -> Renewed {
        let batch = [RenewRequest::new(names, token, ttl(duration))];
        let mut replies = self.send_renew(&batch).await;
        assert_eq!(replies.len(), 1, "a batch of one renewal must get one reply");
        replies.remove(0)
    }

    async fn send_renew(&self, batch: &[RenewRequest]) -> Vec<Renewed> {
        self.renew(batch, self.by()).await.expect("renew failed").answer
    }

    async fn shorten_to(
        &self,
        names: impl Into<Names>,
        token: Token,
        duration: Duration,
    ) -> Shortened {
        let request = ShortenRequest::new(names, token, ttl(duration));
        self.shorten(&request, self.by()).await.expect("shorten failed").answer
    }

    async fn unlock(&self, names: impl Into<Names>, token: Token) -> Released {
        let request = ReleaseRequest::new(names, token);
        self.release(&request, self.by()).await.expect("release failed").answer
    }

    async fn exchange(&self, names: impl Into<Names>, from: Token, to: Token) -> Exchanged {
        self.send_exchange(&ExchangeRequest::new(names, from, to, ttl(MINUTE))).await
    }

    async fn send_exchange(&self, request: &ExchangeRequest) -> Exchanged {
        self.exchange_token(request, self.by()).await.expect("exchange_token failed").answer
    }

    async fn raise(&self, names: impl Into<Names>, token: Token, to: FencingToken) -> Raised {
        let request = RaiseFenceRequest::new(names, token, to);
        self.raise_fence(&request, self.by()).await.expect("raise_fence failed").answer
    }

    async fn send_heal(&self, request: &HealRequest) -> Healed {
        self.heal(request, self.by()).await.expect("heal failed").answer
    }

    async fn inspection(&self, at: &LockName) -> Inspection {
        let request = InspectRequest::new(at.clone());
        self.inspect(&request, self.by()).await.expect("inspect failed").answer
    }

    async fn force(&self, at: &LockName) -> Forced {
        let request = ForceReleaseRequest::new(at.clone());
        self.force_release(&request, self.by()).await.expect("force_release failed").answer
    }

    async fn send_revoke(&self, at: &LockName) -> Revoked {
        let request = RevokeRequest::new(at.clone());
        self.revoke(&request, self.by()).await.expect("revoke failed").answer
    }

    /// Adds or refreshes a queue entry at the first busy name, and checks its position.
    async fn queue(&self, request: &AcquireRequest, position: u32) -> Queued {
        match self.send_acquire(request).await {
            Acquired::Queued(queued) => {
                assert_eq!(queued.position, position, "position of {}: {queued:?}", request.token);
                queued
            }
            other => panic!("{} was not queued: {other:?}", request.token),
        }
    }

    /// Polls as a waiter, and returns the grant that was handed to it.
    async fn fetch(&self, request: &AcquireRequest) -> Grant {
        match self.send_acquire(request).await {
            Acquired::Granted(grant) => {
                assert_eq!(
                    grant.novelty,
                    Novelty::Repeated,
                    "{} was not handed off",
                    request.names
                );
                grant
            }
            other => panic!("{} was not handed off: {other:?}", request.names),
        }
    }

    async fn holder(&self, at: &LockName) -> Holder {
        match self.inspection(at).await {
            Inspection::Held(holder) => holder,
            other => panic!("{at} is not held: {other:?}"),
        }
    }

    /// Checks the holder of a name, and returns how long the lease has left.
    async fn assert_held_by(&self, at: &LockName, token: Token) -> Duration {
        let holder = self.holder(at).await;
        assert_eq!(holder.proof, Some(Proof::from(token)), "{at} is held by another token");
        holder.remaining.expect("the lease must have an expiry")
    }

    async fn assert_free(&self, at: &LockName) {
        let seen = self.inspection(at).await;
        assert!(matches!(seen, Inspection::Free { .. }), "{at} is not free: {seen:?}");
    }
}

impl<S: Store> StoreExt for S {}

/// Returns the grant's fencing token, and panics if it has none.
#[track_caller]
pub(super) fn fenced(grant: &Grant) -> FencingToken {
    match grant.fence {
        Fence::Token(fencing_token) => fencing_token,
        other => panic!("the grant has no fencing token: {other:?}"),
    }
}

/// Checks that a request failed with `Unsupported` and was not executed.
#[track_caller]
pub(super) fn assert_unsupported<A: std::fmt::Debug>(result: Result<A, StoreError>) {
    assert_error(result, StoreErrorKind::Unsupported);
}

/// Checks that a request failed with `kind` and was not executed.
#[track_caller]
pub(super) fn assert_error<A: std::fmt::Debug>(
    result: Result<A, StoreError>,
    kind: StoreErrorKind,
) {
    match result {
        Ok(reply) => panic!("expected an error of the kind {kind:?}, not {reply:?}"),
        Err(error) => {
            assert_eq!((error.kind(), error.outcome()), (kind, Outcome::NotDone), "{error}");
            assert!(!error.to_string().is_empty(), "an error must have a message");
        }
    }
}

/// Returns the reply's value, and panics on a store error.
#[track_caller]
pub(super) fn unwrap_reply<A>(result: StoreResult<A>) -> A {
    result.expect("the request failed").answer
}

/// Polls a future once and drops it, to simulate cancellation.
pub(super) async fn poll_once<F: Future>(future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => Poll::Ready(None),
    })
    .await
}

/// Runs futures concurrently until all complete.
pub(super) async fn join_all<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut running: Vec<_> =
        futures.into_iter().map(|future| (Box::pin(future), None::<F::Output>)).collect();
    poll_fn(|context| {
        for (future, output) in running.iter_mut().filter(|(_, output)| output.is_none()) {
            if let Poll::Ready(ended) = future.as_mut().poll(context) {
                *output = Some(ended);
            }
        }
        if running.iter().all(|(_, output)| output.is_some()) {
            return Poll::Ready(());
        }
        Poll::Pending
    })
    .await;
    running.into_iter().filter_map(|(_, output)| output).collect()
}

/// Runs `work` on a new runtime on another thread, and waits for that runtime to shut down.
pub(super) async fn on_another_runtime<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    rt::blocking(move || rt::block_on(work)).await.expect("the task panicked")
}
