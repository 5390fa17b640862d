//! Blocking clients of the real stores.

use std::time::Duration;

use fencelock::{admin::Inspection, blocking};

use crate::support::{TestStore, secs};

/// Two connected blocking clients of one store, which stand in for two processes.
pub(crate) struct BlockingPair {
    pub(crate) own: blocking::Client,
    pub(crate) other: blocking::Client,
    _store: TestStore,
}

impl BlockingPair {
    /// Creates a pair for each of [`TestStore::all`], with a request timeout for a loaded machine.
    pub(crate) fn all() -> Vec<Self> {
        Self::all_with_timeout(secs(30))
    }

    /// Works like [`Self::all`]. `request_timeout` also bounds how long the keeper tracks an
    /// unanswered request.
    pub(crate) fn all_with_timeout(request_timeout: Duration) -> Vec<Self> {
        let pair = |store: TestStore| {
            let [own, other] = [(); 2].map(|()| {
                let client = blocking::Client::new(store.client_with_timeout(request_timeout));
                client.expect("the driver thread starts")
            });
            // Connecting may take longer than a short request timeout.
            for client in [&own, &other] {
                super::until_blocking("the client connects", || client.connect_now().is_ok());
            }
            Self { own, other, _store: store }
        };
        TestStore::all().into_iter().map(pair).collect()
    }

    pub(crate) fn is_free(&self, name: &str) -> bool {
        matches!(self.other.inspect(name), Ok(Inspection::Free { .. }))
    }

    /// Returns the number of waiters for `name`.
    pub(crate) fn waiting(&self, name: &str) -> u32 {
        match self.other.inspect(name) {
            Ok(Inspection::Held(holder)) => holder.waiting,
            _ => 0,
        }
    }

    /// Acquires a free lock with the other client.
    pub(crate) fn taken_by_other(&self, name: &str) -> blocking::Guard {
        let attempt = on_another_thread(|| self.other.mutex(name).ttl(secs(60)).try_lock());
        attempt.expect("the lock is free")
    }
}

/// Runs `work` on another thread, outside any lock scope. Nesting detection would otherwise treat
/// the two clients of a store as one caller.
pub(crate) fn on_another_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join().expect("the thread does not panic"))
}
