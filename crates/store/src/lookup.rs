//! Fetches a value from a slow or unreliable source, and remembers the last good result.
//!
//! Concurrent callers share one fetch. It runs on its own thread, so that a blocked application
//! runtime cannot keep the keeper from reconnecting.

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fencelock_core::Moment;

use crate::{
    BoxFuture,
    fork::PerProcess,
    rt::{self, IgnorePoison, sync::watch},
};

/// How long a fetch may run before callers fall back to the last good value. This leaves time to
/// connect within a quorum's node timeout.
const PATIENCE: Duration = Duration::from_millis(100);

/// How long after a slow first fetch a timeout is still attributed to it.
const CATCH_UP: Duration = Duration::from_secs(1);

/// A value that is fetched on demand.
pub struct Lookup<T> {
    source: Box<dyn Fn() -> BoxFuture<'static, Result<T, String>> + Send + Sync>,
    timeout: Duration,
    /// A forked child must not wait for its parent's fetch.
    state: PerProcess<Mutex<State<T>>>,
}

struct State<T> {
    last_good: Option<T>,
    latest: Option<Fetch<T>>,
    /// When the first good value arrived, if its fetch was slow.
    slow_start_ended: Option<Moment>,
}

impl<T> Default for State<T> {
    fn default() -> Self {
        Self { last_good: None, latest: None, slow_start_ended: None }
    }
}

#[derive(Clone)]
struct Fetch<T> {
    deadline: Moment,
    is_first: bool,
    result: watch::Receiver<Option<Result<T, String>>>,
}

impl<T> Fetch<T> {
    fn is_running(&self) -> bool {
        self.result.borrow().is_none()
            && self.result.has_changed().is_ok()
            && rt::boottime_now() < self.deadline
    }
}

/// The result of [`Lookup::get`].
#[derive(Debug, PartialEq, Eq)]
pub enum Found<T> {
    /// The result of a fetch that has just ended.
    Fresh(T),
    /// The last good value, because the fetch failed or is still running.
    Stale(T),
}

impl<T: Clone + Send + Sync + 'static> Lookup<T> {
    /// Creates a lookup that gives each call of `source` at most `timeout`.
    pub fn new(
        timeout: Duration,
        source: impl Fn() -> BoxFuture<'static, Result<T, String>> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { source: Box::new(source), timeout, state: PerProcess::new() })
    }

    /// Returns the result of the last successful fetch.
    pub fn last_good(&self) -> Option<T> {
        self.state().last_good.clone()
    }

    /// Returns whether the very first fetch is running.
    pub fn is_starting(&self) -> bool {
        self.state().latest.as_ref().is_some_and(|fetch| fetch.is_first && fetch.is_running())
    }

    /// Returns whether a slow first fetch has only just ended, leaving little time to connect.
    pub fn has_just_started(&self) -> bool {
        let ended = self.state().slow_start_ended;
        ended.is_some_and(|ended| rt::boottime_now().saturating_since(ended) < CATCH_UP)
    }

    /// Starts the very first fetch without waiting for it. A failure is left for the next caller.
    pub fn start(self: &Arc<Self>) {
        if self.state().latest.is_none() {
            let _retried_later = self.join();
        }
    }

    /// Fetches the value, falling back to the last good one if that is slow or fails.
    pub async fn get(self: &Arc<Self>) -> Result<Found<T>, String> {
        let Some(last) = self.last_good() else { return self.fresh().await.map(Found::Fresh) };

        match rt::timeout(PATIENCE, self.fresh()).await {
            Some(Ok(fresh)) => Ok(Found::Fresh(fresh)),
            Some(Err(_)) | None => Ok(Found::Stale(last)),
        }
    }

    /// Waits for the running fetch, or for a new one. Cancellation does not stop the fetch.
    pub async fn fresh(self: &Arc<Self>) -> Result<T, String> {
        let mut fetch = self.join()?;
        let left = fetch.deadline.saturating_since(rt::boottime_now());
        let Some(waited) = rt::timeout(left, fetch.result.wait_for(Option::is_some)).await else {
            return Err(self.timed_out());
        };

        match waited.as_deref() {
            Ok(Some(result)) => result.clone(),
            _ => Err("it panicked".into()),
        }
    }

    fn join(self: &Arc<Self>) -> Result<Fetch<T>, String> {
        let mut state = self.state();
        if let Some(fetch) = &state.latest
            && fetch.is_running()
        {
            return Ok(fetch.clone());
        }

        let (sender, result) = watch::channel(None);
        let start = rt::boottime_now();
        let deadline = start.saturating_add(self.timeout);
        let this = Arc::clone(self);
        let run = async move {
            let result = match rt::timeout(this.timeout, (this.source)()).await {
                // A source that blocks can overrun its limit, and must not replace a newer value.
                Some(result) if rt::boottime_now() < deadline => result,
                _ => Err(this.timed_out()),
            };
            if let Ok(value) = &result {
                this.remember(value, start);
            }
            sender.send_replace(Some(result));
        };
        rt::spawn_thread("fencelock-lookup", || Box::pin(run))
            .map_err(|error| error.to_string())?;

        let fetch = Fetch { deadline, is_first: state.latest.is_none(), result };
        state.latest = Some(fetch.clone());
        Ok(fetch)
    }

    /// Records the value of a successful fetch that began at `start`.
    fn remember(&self, value: &T, start: Moment) {
        let mut state = self.state();
        let now = rt::boottime_now();

        let is_first = state.last_good.is_none();
        state.last_good = Some(value.clone());
        if is_first && now.saturating_since(start) > PATIENCE {
            state.slow_start_ended = Some(now);
        }
    }

    fn timed_out(&self) -> String {
        format!("timed out after {:?}", self.timeout)
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.get().lock().ignore_poison()
    }
}

impl<T> fmt::Debug for Lookup<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lookup").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test]
    async fn last_good_value_covers_a_pending_or_failing_fetch() {
        let (results, queue) = rt::sync::mpsc::unbounded_channel();
        let queue = Arc::new(rt::sync::Mutex::new(queue));
        let lookup = Lookup::new(Duration::from_secs(60), move || {
            let queue = Arc::clone(&queue);
            Box::pin(async move { queue.lock().await.recv().await.unwrap_or(Err("down".into())) })
        });
        for value in [1, 2] {
            let mut fresh = pin!(lookup.fresh());
            assert!(rt::once(fresh.as_mut()).await.is_none());
            assert_eq!(lookup.is_starting(), value == 1);
            results.send(Ok(value)).expect("the queue is open");
            assert_eq!(fresh.await, Ok(value));
            assert_eq!(lookup.get().await, Ok(Found::Stale(value)));
        }
        drop(results);
        assert_eq!(lookup.fresh().await, Err("down".into()));
        assert_eq!(lookup.get().await, Ok(Found::Stale(2)));
    }

    #[tokio::test]
    async fn fetch_has_its_own_limit() {
        let lookup =
            Lookup::<u8>::new(Duration::from_millis(5), || Box::pin(std::future::pending()));
        assert_eq!(lookup.get().await, Err("timed out after 5ms".into()));
        assert!(!lookup.is_starting());
    }
}
