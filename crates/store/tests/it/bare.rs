//! Runs the conformance suite and the differential test on a store with minimal capabilities, which
//! covers the cases' fallback paths.

use std::{fmt, sync::Arc, time::Duration};

use fencelock_store::{
    BoxFuture, Capabilities, Clock, Conditional, ConditionalRequest, ManualClock, MemoryStore,
    Reply, Store, StoreError, StoreResult, Subscription, WakeupSink,
    conformance::{Harness, Timing, differential},
    conformance_suite,
    core::{
        AcquireRequest, Acquired, DowngradeRequest, Downgraded, ExchangeRequest, Exchanged, Fence,
        ForceReleaseRequest, Forced, ForeignKind, HealRequest, Healed, Holder, InspectRequest,
        Inspection, LimitSet, ListRequest, LockName, Metadata, Moment, Names, Page,
        RaiseFenceRequest, Raised, ReleaseRequest, Released, RenewRequest, Renewed, RevokeRequest,
        Revoked, SetLimitRequest, ShortenRequest, Shortened, StoreNow,
    },
    doctor::{DiagnoseRequest, Diagnosis},
    rt,
};

/// A memory store without retired tokens, fencing tokens, metadata or store time.
#[derive(Clone, Debug)]
struct Bare(MemoryStore);

impl Bare {
    /// Refuses requests that need a missing capability, and deletes ended leases.
    fn prepare(&self, names: &Names, fencing: bool, deadline: bool) -> Result<(), StoreError> {
        if fencing || deadline || names.len() > self.capabilities().max_names {
            return Err(StoreError::unsupported("a bare store does not support this request"));
        }
        let now = self.0.store_now();
        self.0.with_table(|table| {
            for name in names {
                if table.record(name).is_some_and(|record| !record.is_live(now)) {
                    table.delete(name);
                }
            }
        });
        Ok(())
    }
}

fn bare<A>(reply: Reply<A>, strip: impl FnOnce(&mut A)) -> Reply<A> {
    let mut bare = Reply::new(reply.answer).with_incarnation(reply.incarnation);
    strip(&mut bare.answer);
    bare
}

fn strip_holder(holder: &mut Holder) {
    (holder.fencing_token, holder.last_fence) = (None, None);
    holder.metadata = Metadata::default();
}

fn strip_inspection(seen: &mut Inspection) {
    match seen {
        Inspection::Held(holder) => strip_holder(holder),
        Inspection::Free { fencing_token } => *fencing_token = None,
        _ => {}
    }
}

impl fmt::Display for Bare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "bare({})", self.0)
    }
}

impl Store for Bare {
    fn capabilities(&self) -> Capabilities {
        let mut bare = Capabilities::minimal("bare");
        bare.max_names = 3;
        bare
    }

    fn clock(&self) -> Clock {
        self.0.clock()
    }

    fn connect(&self, by: Moment) -> BoxFuture<'_, StoreResult<()>> {
        Box::pin(async move { Ok(bare(self.0.connect(by).await?, |()| {})) })
    }

    fn acquire<'a>(
        &'a self,
        request: &'a AcquireRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Acquired>> {
        Box::pin(async move {
            let fencing =
                request.floor.or(request.proposed).is_some() || !request.mode.is_exclusive();
            self.prepare(&request.names, fencing, request.deadline.is_some())?;
            // A store without wait queues ignores these fields.
            let mut request = request.clone();
            (request.place, request.listener, request.reserve) = (None, None, 0);
            (request.barging, request.unattended) = (false, false);
            let reply = self.0.acquire(&request, by).await?;
            Ok(bare(reply, |response| match response {
                Acquired::Granted(grant) => grant.fence = Fence::None,
                Acquired::Busy(busy) => strip_holder(&mut busy.holder),
                _ => {}
            }))
        })
    }

    fn renew<'a>(
        &'a self,
        batch: &'a [RenewRequest],
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Vec<Renewed>>> {
        Box::pin(async move {
            let mut batch = batch.to_vec();
            for request in &mut batch {
                self.prepare(&request.names, false, false)?;
                (request.listener, request.reserve, request.unattended) = (None, 0, false);
            }
            Ok(bare(self.0.renew(&batch, by).await?, |replies| {
                for reply in replies {
                    if let Renewed::Extended { last_fence, .. } = reply {
                        *last_fence = None;
                    }
                }
            }))
        })
    }

    fn shorten<'a>(
        &'a self,
        request: &'a ShortenRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Shortened>> {
        Box::pin(async move {
            self.prepare(&request.names, false, false)?;
            Ok(bare(self.0.shorten(request, by).await?, |_| {}))
        })
    }

    fn release<'a>(
        &'a self,
        request: &'a ReleaseRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Released>> {
        Box::pin(async move {
            self.prepare(&request.names, false, false)?;
            Ok(bare(self.0.release(request, by).await?, |_| {}))
        })
    }

    fn exchange_token<'a>(
        &'a self,
        request: &'a ExchangeRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Exchanged>> {
        Box::pin(async move {
            let (fencing, deadline) = (request.floor.is_some(), request.deadline.is_some());
            self.prepare(&request.names, fencing, deadline)?;
            let reply = self.0.exchange_token(request, by).await?;
            Ok(bare(reply, |response| {
                if let Exchanged::Granted(grant) = response {
                    grant.fence = Fence::None;
                }
            }))
        })
    }

    fn downgrade<'a>(
        &'a self,
        request: &'a DowngradeRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Downgraded>> {
        let _ = (request, by);
        Box::pin(async { Err(StoreError::unsupported("a bare store")) })
    }

    fn set_limit<'a>(
        &'a self,
        request: &'a SetLimitRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<LimitSet>> {
        let _ = (request, by);
        Box::pin(async { Err(StoreError::unsupported("a bare store")) })
    }

    fn raise_fence<'a>(
        &'a self,
        request: &'a RaiseFenceRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Raised>> {
        Box::pin(async move {
            self.prepare(&request.names, true, false)?;
            self.0.raise_fence(request, by).await
        })
    }

    fn heal<'a>(
        &'a self,
        request: &'a HealRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Healed>> {
        Box::pin(async move {
            let (fencing, deadline) = (request.fencing_token.is_some(), request.deadline.is_some());
            self.prepare(&request.names, fencing, deadline)?;
            let reply = self.0.heal(request, by).await?;
            Ok(bare(reply, |response| {
                if let Healed::Busy(busy) = response {
                    strip_holder(&mut busy.holder);
                }
            }))
        })
    }

    fn inspect<'a>(
        &'a self,
        request: &'a InspectRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Inspection>> {
        Box::pin(async move { Ok(bare(self.0.inspect(request, by).await?, strip_inspection)) })
    }

    fn list<'a>(
        &'a self,
        request: &'a ListRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Page>> {
        Box::pin(async move {
            let reply = self.0.list(request, by).await?;
            Ok(bare(reply, |page| {
                page.locks.iter_mut().for_each(|(_, seen)| strip_inspection(seen));
            }))
        })
    }

    fn force_release<'a>(
        &'a self,
        request: &'a ForceReleaseRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Forced>> {
        Box::pin(async move {
            self.prepare(&Names::one(request.name.clone()), false, false)?;
            let reply = self.0.force_release(request, by).await?;
            Ok(bare(reply, |response| {
                if let Forced::Removed(holder) = response {
                    strip_holder(holder);
                }
            }))
        })
    }

    fn revoke<'a>(
        &'a self,
        request: &'a RevokeRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Revoked>> {
        let _ = (request, by);
        Box::pin(async { Err(StoreError::unsupported("a bare store cannot revoke")) })
    }

    fn if_held<'a>(
        &'a self,
        _: &'a ConditionalRequest,
        _: Moment,
    ) -> BoxFuture<'a, StoreResult<Conditional>> {
        Box::pin(async { Err(StoreError::unsupported("a bare store has no conditional actions")) })
    }

    fn diagnose<'a>(
        &'a self,
        request: &'a DiagnoseRequest,
        by: Moment,
    ) -> BoxFuture<'a, Diagnosis> {
        self.0.diagnose(request, by)
    }

    fn listen(
        &self,
        _: Arc<dyn WakeupSink>,
        _: Moment,
    ) -> BoxFuture<'_, Result<Subscription, StoreError>> {
        Box::pin(async { Err(StoreError::unsupported("a bare store has no wakeups")) })
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.0.close()
    }
}

struct BareHarness;

impl Harness for BareHarness {
    type Store = Bare;

    fn timing(&self) -> Timing {
        Timing::MANUAL
    }

    async fn fresh(&self) -> Bare {
        Bare(MemoryStore::manual(ManualClock::new()))
    }

    async fn another(&self, store: &Bare) -> Bare {
        Bare(store.0.new_client())
    }

    async fn advance(&self, store: &Bare, by: Duration) {
        let Clock::Manual(clock) = store.clock() else { panic!("expected a manual clock") };
        clock.advance(by);
    }

    async fn time(&self, store: &Bare) -> StoreNow {
        store.0.store_now()
    }

    // The store holds only records, so the suite also runs without foreign values.
    async fn plant_foreign(&self, _: &Bare, _: &LockName) -> bool {
        false
    }

    async fn read_foreign(&self, _: &Bare, _: &LockName) -> Option<Vec<u8>> {
        None
    }
}

conformance_suite!(BareHarness, lacks: [
    fencing, writes_fences, metadata, remembers_tokens, store_time, queue, revoke, conditional,
    wakeups, shared, downgrade, owned, permits, latch, barrier, all_modes, foreign,
]);

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(64))]

    #[test]
    fn bare_store_matches_the_table(
        operations in proptest::prop_oneof![
            differential::operations(), differential::shared_operations()
        ]
    ) {
        let result = rt::block_on(async {
            let store = BareHarness.fresh().await;
            differential::run(&BareHarness, &store, &operations).await
        });
        proptest::prop_assert_eq!(result, Ok(operations.len()));
    }

    #[test]
    fn a_late_reply_ends_the_sequence_and_is_not_counted(operations in differential::operations()) {
        let result = rt::block_on(async {
            differential::run(&StallingHarness::default(), &BareHarness.fresh().await, &operations).await
        });
        proptest::prop_assert_eq!(result, Ok(0));
    }
}

/// A harness on which the reply to the first operation is half a second late.
#[derive(Default)]
struct StallingHarness {
    clock_reads: std::cell::Cell<u32>,
}

impl Harness for StallingHarness {
    type Store = Bare;

    fn timing(&self) -> Timing {
        Timing::MANUAL
    }

    async fn fresh(&self) -> Bare {
        BareHarness.fresh().await
    }

    async fn another(&self, store: &Bare) -> Bare {
        BareHarness.another(store).await
    }

    async fn advance(&self, store: &Bare, by: Duration) {
        BareHarness.advance(store, by).await;
    }

    async fn time(&self, store: &Bare) -> StoreNow {
        // The first three reads are for the set-up, the pause and the request.
        if self.clock_reads.replace(self.clock_reads.get() + 1) == 3 {
            self.advance(store, Duration::from_millis(500)).await;
        }
        BareHarness.time(store).await
    }

    async fn plant_foreign(&self, _: &Bare, _: &LockName) -> bool {
        false
    }

    async fn read_foreign(&self, _: &Bare, _: &LockName) -> Option<Vec<u8>> {
        None
    }
}

/// A harness that makes the store appear to violate its contract.
struct BrokenHarness;

impl Harness for BrokenHarness {
    type Store = Bare;

    fn timing(&self) -> Timing {
        Timing::MANUAL
    }

    async fn fresh(&self) -> Bare {
        BareHarness.fresh().await
    }

    async fn another(&self, store: &Bare) -> Bare {
        BareHarness.another(store).await
    }

    // Advancing by half the requested time makes leases appear to last too long.
    async fn advance(&self, store: &Bare, by: Duration) {
        BareHarness.advance(store, by / 2).await;
    }

    async fn time(&self, store: &Bare) -> StoreNow {
        BareHarness.time(store).await
    }

    async fn plant_foreign(&self, store: &Bare, name: &LockName) -> bool {
        store.0.with_table(|table| table.insert_foreign(name.clone(), ForeignKind::String));
        true
    }

    async fn read_foreign(&self, _: &Bare, _: &LockName) -> Option<Vec<u8>> {
        Some(rt::fresh_token().reveal().into_bytes())
    }
}

#[test]
#[should_panic(expected = "is not free")]
fn suite_detects_leases_that_last_too_long() {
    use fencelock_store::conformance::acquire as cases;
    rt::block_on(cases::lease_expires_exactly_at_its_end(&BrokenHarness));
}

#[test]
#[should_panic(expected = "a foreign value was changed")]
fn suite_detects_a_changed_foreign_value() {
    rt::block_on(fencelock_store::conformance::foreign::release_returns_taken(&BrokenHarness));
}
