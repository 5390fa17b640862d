//! The second grant of a `run_in_thread` call whose wait for a thread has used up too much of the
//! first.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use fencelock::{Error, RetryAdvice, store::rt, sync::Moment};
use pyo3::prelude::*;

use crate::{
    client::Session,
    error,
    guard::Guard,
    lease::{self, Holding, Lease, Unclaimed},
    nesting::Mode,
    operation::Operation,
    process::Process,
};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A release and a new acquire, which proceed while no Python thread waits for them.
#[pyclass(frozen, module = "fencelock._native")]
pub(crate) struct Replacement {
    operation: Py<Operation>,
    started: Moment,
    ended: Arc<OnceLock<Moment>>,
}

impl Replacement {
    /// Ends `held`, which is marked as unused, and starts to acquire `mutex` in its place.
    pub(crate) fn start(
        held: &Bound<'_, Guard>,
        session: Arc<Session>,
        mutex: fencelock::Mutex,
    ) -> PyResult<Self> {
        let py = held.py();
        let process = Process::current(py);
        let Guard { lease, origin, min_hold_on_error } = held.get();

        let started = rt::boottime_now();
        let ended = Arc::new(OnceLock::new());
        let end = Arc::clone(&ended);
        let key = lease.key.clone();
        let first = FirstGrant::take(lease);
        let replace = async move {
            let granted = first.replace(mutex, key.mode).await;

            // The lease may wait long for its thread, so `close` must already know it.
            let lease = granted.map(|grant| session.lease(process, key, grant));
            if let Ok(lease) = &lease {
                lease.set_unused(true);
            }

            end.get_or_init(rt::boottime_now);
            lease.map(|lease| (session, lease))
        };

        let class = held.get_type().into_any().unbind();
        let origin = origin.clone();
        let min_hold_on_error = *min_hold_on_error;
        let operation = Operation::new(py, replace, move |py, granted| match granted {
            Ok((session, lease)) => session.guard(class.bind(py), lease, origin, min_hold_on_error),
            Err(busy) if busy.is_wait_expired() => Ok(py.None()),
            Err(failure) => Err(error::convert(py, &failure)),
        })?;

        operation.spawn();
        Ok(Self { operation: Py::new(py, operation)?, started, ended })
    }
}

#[pymethods]
impl Replacement {
    /// The seconds that the release and the acquire have taken, so far if they have not ended.
    #[getter]
    fn duration(&self) -> f64 {
        let end = self.ended.get().copied().unwrap_or_else(rt::boottime_now);
        end.saturating_since(self.started).as_secs_f64()
    }

    /// Waits for the new guard. Returns `None` if the lock was busy.
    fn wait(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        Operation::run(self.operation.bind(py))
    }

    /// Releases any grant that `wait` has not returned, and makes a `wait` in progress raise.
    fn cancel(&self) {
        self.operation.get().interrupt();
    }
}

/// A grant under which no work has run. Dropping it releases the lock in the background.
struct FirstGrant {
    holding: Holding,
    valid_until: Moment,
}

impl FirstGrant {
    /// Ends `lease` for its holder.
    fn take(lease: &Lease) -> Self {
        let valid_until = rt::boottime_now().saturating_add(lease.validity_left());
        Self { holding: lease.release(), valid_until }
    }

    /// Releases this grant, and tries `mutex` until the store answers or this grant would have ended.
    ///
    /// A busy lock is an answer. Waiting for it could take every thread from its holder.
    async fn replace(self, mutex: fencelock::Mutex, mode: Mode) -> Result<Unclaimed, Error> {
        // Dropping the grant would leave its release to the keeper, whose connection may first have
        // to be opened. That would double the round trips before the new grant.
        if let Holding::Held(run) = self.holding {
            // No work has relied on this grant, so a loss does no harm.
            let _lost = run.await;
        }

        loop {
            let error = match lease::acquire(mutex.clone(), mode).await {
                Ok(grant) => return Ok(grant),
                Err(error) => error,
            };

            let is_outage = error.retry() == RetryAdvice::Later && !error.is_wait_expired();
            let next_attempt = rt::boottime_now().saturating_add(RETRY_INTERVAL);
            if !is_outage || next_attempt >= self.valid_until {
                return Err(error);
            }

            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
