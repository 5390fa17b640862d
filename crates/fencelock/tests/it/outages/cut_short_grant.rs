//! Tests a busy reply after a grant whose acknowledgement and withdrawal both ran out of time.

use std::{fmt, sync::Arc};

use fencelock::{
    Client, Error, ErrorKind,
    config::RetryStrategy,
    store::{BoxFuture, Clock, Outcome, Store, StoreError, StoreErrorKind, StoreResult},
    testing::{Fault, Operation},
};
use fencelock_core::{Acquired, Moment};
use fencelock_store::{Capabilities, FaultyStore, MemoryStore, Subscription, WakeupSink};

use super::own_grant::{DOWN, outcome};
use crate::support::{Simulation, secs};

const CUT_SHORT: Fault = Fault::Fail(StoreErrorKind::NotAcknowledged);

/// Gives each injected `NotAcknowledged` an unknown outcome, as if its withdrawal had got no reply.
#[derive(Debug)]
struct Hurried {
    store: FaultyStore<MemoryStore>,
    keeps_grants: bool,
}

impl Hurried {
    async fn cut_short(
        &self,
        acquire: BoxFuture<'_, StoreResult<Acquired>>,
    ) -> StoreResult<Acquired> {
        let error = match acquire.await {
            Err(error) if error.kind() == StoreErrorKind::NotAcknowledged => error,
            other => return other,
        };

        let error = error.with_outcome(Outcome::Unknown);
        Err(if self.keeps_grants { error.grant_kept() } else { error })
    }
}

macro_rules! forward {
    ($this:ident.acquire $arguments:tt) => {
        Box::pin($this.cut_short($this.store.acquire $arguments))
    };
    ($this:ident.$method:ident $arguments:tt) => {
        $this.store.$method $arguments
    };
}

impl Store for Hurried {
    fn capabilities(&self) -> Capabilities {
        self.store.capabilities()
    }

    fn clock(&self) -> Clock {
        self.store.clock()
    }

    fencelock_store::forward_requests!(forward);

    fn listen(
        &self,
        sink: Arc<dyn WakeupSink>,
        by: Moment,
    ) -> BoxFuture<'_, Result<Subscription, StoreError>> {
        self.store.listen(sink, by)
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.store.close()
    }
}

impl fmt::Display for Hurried {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "hurried({})", self.store)
    }
}

/// Returns the error of a call like `--cron`'s, which meets `faults` and then a busy lock.
async fn error_after(faults: &[Fault], keeps_grants: bool) -> Error {
    let sim = Simulation::new();
    sim.hold_as_other("job");
    for fault in faults {
        sim.faulty.inject(Operation::Acquire, fault.clone());
    }

    let store = Hurried { store: sim.faulty.clone(), keeps_grants };
    let client = Client::with_store(Arc::new(store));
    let skipping = client.mutex("job").wait(secs(20)).retry(RetryStrategy::None);
    outcome(&sim, skipping).await.unwrap_err()
}

#[tokio::test]
async fn one_is_excused() {
    let error = error_after(&[CUT_SHORT], false).await;

    assert!(error.is_wait_expired(), "{error}");
}

#[tokio::test]
async fn earlier_failure_leaves_the_excuse() {
    let error = error_after(&[DOWN, CUT_SHORT], false).await;

    assert!(error.is_wait_expired(), "{error}");
}

#[tokio::test]
async fn later_failure_ends_the_excuse() {
    for later in [DOWN, Fault::LostRequest, CUT_SHORT] {
        let error = error_after(&[CUT_SHORT, later.clone()], false).await;

        assert_eq!(error.kind(), ErrorKind::NotAcknowledged, "{later:?}: {error}");
    }
}

#[tokio::test]
async fn grant_that_was_not_withdrawn_is_not_excused() {
    let error = error_after(&[CUT_SHORT], true).await;

    assert_eq!(error.kind(), ErrorKind::NotAcknowledged, "{error}");
}
