//! A stream of leader changes.
//!
//! ```text
//!   poll --> unchanged? --no--> item
//!    ^            | yes           |
//!    +-- sleep for the interval, or until just after the lease ends --+
//! ```
//!
//! Stores notify only queued waiters, so an observer polls, with one request for one record each
//! time. It remembers only the last item, so a slow consumer skips intermediate states.

use std::{
    fmt,
    future::{Future, poll_fn},
    pin::Pin,
    task::{Context, Poll, ready},
    time::{Duration, SystemTime},
};

use fencelock_core::{FencingToken, Kind, LockName, Moment, Names};
use fencelock_store::rt;
use futures_core::Stream;

use super::Election;
use crate::{
    client::Client,
    types::{Error, ErrorKind, HolderView, Inspection, RetryAdvice},
};

/// The leader of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The term number, which is the leader's fencing token. `None` if the dialect has none.
    pub term: Option<FencingToken>,
    /// The information that the leader published. It is untrusted; see
    /// [`display_safe`](crate::admin::display_safe).
    pub info: String,
    /// When the term began, by the store's clock.
    pub since: Option<SystemTime>,
    /// The holder's details at the time of the poll.
    pub holder: HolderView,
}

/// The state of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[allow(clippy::large_enum_variant)] // An observer has one of them at a time.
pub enum Observed {
    /// The election has a leader.
    Leader(Leader),
    /// The election has no leader.
    Vacant,
}

/// A stream of leader changes, starting with the current state.
///
/// The stream queries the store every second (see [`Observation::poll_interval`]), minus up to one eighth
/// for jitter. It also queries just after the leader's lease ends, but never twice within 40 ms. A
/// change therefore appears within one interval, and a shorter term may be missed. No requests are
/// sent while the stream is not polled.
///
/// If the leader cannot be determined, the stream yields an error, once per run of the same kind.
/// The delay then doubles up to ten seconds, or the interval if that is longer. The first state
/// after an error is always yielded, even if unchanged. The stream ends after a permanent error,
/// such as an invalid name or a closed client.
///
/// Terms appear in increasing order as long as the store loses no records. On a quorum, a term
/// appears only once a majority of the nodes confirm it. If they still do not after a few more
/// queries, the stream yields a `NoQuorum` error.
///
/// # Examples
///
/// ```
/// use fencelock::election::Observed;
///
/// # async fn example() -> Result<(), fencelock::Error> {
/// // "memory:" is private to this client. Give every machine one URL, such as "redis://host/".
/// let locks = fencelock::connect("memory:").await?;
/// let election = locks.election("scheduler");
/// let leadership = election.campaign("10.0.0.7:8080").await?;
/// let mut leaders = election.observe();
/// while let Some(observed) = leaders.next().await {
///     match observed {
///         Ok(Observed::Leader(leader)) => assert_eq!(leader.info, "10.0.0.7:8080"),
///         Ok(_) => println!("no leader"),
///         Err(error) => println!("leader unknown: {error}"),
///     }
/// #   break;
/// }
/// # drop(leadership);
/// # Ok(()) }
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
/// ```
#[must_use = "a stream does nothing until it is polled"]
pub struct Observation {
    state: State,
}

enum State {
    Idle(Poller),
    Polling(Pin<Box<dyn Future<Output = (Poller, Item)> + Send>>),
    Ended,
}

type Item = Result<Observed, Error>;

impl Observation {
    pub(super) fn new(client: Client, names: &Result<Names, String>) -> Self {
        let name = match names {
            Ok(names) => Ok(names.first().clone()),
            Err(what) => Err(what.clone()),
        };
        let poller = Poller {
            client,
            name,
            interval: POLL_INTERVAL,
            seen: None,
            poll_at: Moment::START,
            failures: 0,
            over: false,
        };
        Self { state: State::Idle(poller) }
    }

    /// Sets the polling interval, clamped to between 50 ms and 24 h. Call this before requesting
    /// the first item.
    pub fn poll_interval(mut self, interval: Duration) -> Self {
        if let State::Idle(poller) = &mut self.state {
            poller.interval = interval.clamp(MIN_INTERVAL, MAX_INTERVAL);
        }
        self
    }

    /// Waits for the next change. Returns `None` when the stream has ended.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The next call resumes a request in progress.
    pub async fn next(&mut self) -> Option<Result<Observed, Error>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for Observation {
    type Item = Item;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        loop {
            match &mut self.state {
                State::Polling(polling) => {
                    let (poller, item) = ready!(polling.as_mut().poll(cx));
                    self.state = if poller.over { State::Ended } else { State::Idle(poller) };
                    return Poll::Ready(Some(item));
                }
                State::Ended => return Poll::Ready(None),
                State::Idle(_) => {
                    if let State::Idle(poller) = std::mem::replace(&mut self.state, State::Ended) {
                        self.state = State::Polling(Box::pin(poller.change()));
                    }
                }
            }
        }
    }
}

impl fmt::Debug for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match &self.state {
            State::Idle(_) => "idle",
            State::Polling(_) => "looking",
            State::Ended => "ended",
        };
        f.debug_tuple("Observation").field(&state).finish()
    }
}

/// The fields that distinguish one item from the next.
#[derive(Debug, PartialEq, Eq)]
enum Snapshot {
    Leader { term: Option<FencingToken>, token_hash: Option<String>, info: String },
    Vacant,
    Failure(ErrorKind),
}

struct Poller {
    client: Client,
    name: Result<LockName, String>,
    interval: Duration,
    seen: Option<Snapshot>,
    poll_at: Moment,
    failures: u32,
    over: bool,
}

impl Poller {
    /// Polls until the state changes.
    async fn change(mut self) -> (Self, Item) {
        loop {
            self.client.clock().sleep_until(self.poll_at).await;
            let item = self.poll_store().await;

            let seen = snapshot(&item);
            if self.seen.as_ref() != Some(&seen) {
                self.seen = Some(seen);
                return (self, item);
            }
        }
    }

    /// Polls once and schedules the next poll.
    async fn poll_store(&mut self) -> Item {
        let name = match self.name.clone() {
            Ok(name) => name,
            Err(what) => {
                self.over = true;
                return Err(Error::config(what));
            }
        };

        let inspection = self.inspect(&name).await;
        let seen = inspection.and_then(|inspection| self.holder_of(name, inspection));
        self.schedule_next_poll(&seen);

        match seen? {
            Some(holder) if is_leader(&holder) => Ok(Observed::Leader(leader(holder))),
            _ => Ok(Observed::Vacant),
        }
    }

    fn holder_of(&self, name: LockName, seen: Inspection) -> Result<Option<HolderView>, Error> {
        match seen {
            Inspection::Held(holder) => Ok(Some(holder)),
            Inspection::Free { .. } => Ok(None),
            Inspection::Foreign(kind) => {
                let what = format!("cannot determine the leader: the key contains {kind}");
                Err(Error::new(ErrorKind::ForeignValue, what)
                    .with_names(&Names::one(name))
                    .with_store(&self.client.context().display))
            }
        }
    }

    /// Sets the time of the next poll, and ends the observation after a final error.
    fn schedule_next_poll(&mut self, seen: &Result<Option<HolderView>, Error>) {
        match seen {
            Ok(holder) => {
                self.failures = 0;
                let lease_end = holder.as_ref().and_then(|holder| holder.remaining);
                self.poll_after(self.interval, lease_end);
            }
            Err(error) => {
                self.over = is_final(error);
                self.failures = self.failures.saturating_add(1);
                let pause = failure_pause(self.interval, self.failures);
                self.poll_after(pause, None);
            }
        }
    }

    fn poll_after(&mut self, pause: Duration, lease_end: Option<Duration>) {
        let delay = next_poll_delay(pause, lease_end, rt::chance());
        self.poll_at = self.client.clock().now().saturating_add(delay);
    }

    /// Inspects the lock, allowing time for a new leader to write its term to a quorum's nodes.
    async fn inspect(&self, name: &LockName) -> Result<Inspection, Error> {
        let clock = self.client.clock();
        for attempt in 0..TERM_ATTEMPTS {
            let attempt_at = clock.now().saturating_add(SHORTEST_PAUSE * attempt);
            clock.sleep_until(attempt_at).await;

            let (seen, is_unconfirmed) = self.client.inspect_token(name.clone()).await?;
            if !is_unconfirmed {
                return Ok(seen);
            }
        }

        let what = "cannot determine the leader: no majority of the nodes confirms its term";
        Err(Error::new(ErrorKind::NoQuorum, what)
            .with_lock(&Names::one(name.clone()), &self.client.context().display))
    }
}

fn is_leader(holder: &HolderView) -> bool {
    let is_exclusive = holder.kind == Kind::Lock && holder.sharing.is_none();
    // A quorum whose nodes disagree on the holder reports no token, and has no leader.
    is_exclusive && holder.token_hash.is_some()
}

fn leader(holder: HolderView) -> Leader {
    Leader {
        term: holder.fencing_token,
        info: holder.metadata.get(Election::INFO_KEY).cloned().unwrap_or_default(),
        since: holder.since,
        holder,
    }
}

fn snapshot(item: &Item) -> Snapshot {
    match item {
        Ok(Observed::Leader(Leader { term, info, holder, .. })) => Snapshot::Leader {
            term: *term,
            token_hash: holder.token_hash.clone(),
            info: info.clone(),
        },
        Ok(Observed::Vacant) => Snapshot::Vacant,
        Err(error) => Snapshot::Failure(error.kind()),
    }
}

/// Returns `true` if no later poll can succeed. Permissions and foreign values can be fixed while
/// the stream runs.
fn is_final(error: &Error) -> bool {
    let is_fixable = matches!(error.kind(), ErrorKind::Denied | ErrorKind::ForeignValue);
    error.retry() == RetryAdvice::Never && !is_fixable
}

/// Doubles the delay with each consecutive failure.
fn failure_pause(interval: Duration, failures: u32) -> Duration {
    let doublings = failures.saturating_sub(1);
    let factor = 2_u32.saturating_pow(doublings);
    let longest = LONGEST_FAILURE_PAUSE.max(interval);
    interval.saturating_mul(factor).min(longest)
}

/// Returns `pause` minus jitter, or a delay until just after the lease ends if that is shorter.
fn next_poll_delay(pause: Duration, lease_end: Option<Duration>, chance: u32) -> Duration {
    let jitter = rt::jitter_with(pause / 8, chance);
    let mut delay = pause.saturating_sub(jitter);

    if let Some(left) = lease_end {
        let margin = AFTER_LEASE_END.saturating_add(rt::jitter_with(AFTER_LEASE_END, chance));
        delay = delay.min(left.saturating_add(margin));
    }

    delay.max(SHORTEST_PAUSE)
}

/// Prompt enough for a router that follows the leader, at one request per observer per second.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// More than twenty polls per second would amount to a busy loop.
const MIN_INTERVAL: Duration = Duration::from_millis(50);
const MAX_INTERVAL: Duration = Duration::from_secs(24 * 3_600);
/// A floor that no reply can lower. It is below the minimum interval minus jitter.
const SHORTEST_PAUSE: Duration = Duration::from_millis(40);
/// The first waiter retries at the expiry, and becomes leader one round trip later.
const AFTER_LEASE_END: Duration = Duration::from_millis(10);
/// The attempts span 400 ms, which covers the round trip of a raise.
const TERM_ATTEMPTS: u32 = 5;
/// Limits the load from observers during an outage.
const LONGEST_FAILURE_PAUSE: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    const fn millis(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn poll_delay_follows_the_interval_or_lease_end() {
        assert_eq!(next_poll_delay(millis(800), None, 0), millis(800));
        assert_eq!(next_poll_delay(millis(800), None, u32::MAX), millis(700));
        assert_eq!(next_poll_delay(millis(800), Some(millis(300)), 0), millis(310));
        assert_eq!(next_poll_delay(millis(800), Some(millis(300)), u32::MAX), millis(320));
        assert_eq!(next_poll_delay(millis(800), Some(millis(790)), 0), millis(800));
        assert_eq!(next_poll_delay(millis(800), Some(Duration::ZERO), 0), SHORTEST_PAUSE);
        assert_eq!(next_poll_delay(millis(40), None, u32::MAX), SHORTEST_PAUSE);
        assert_eq!(
            next_poll_delay(MAX_INTERVAL, Some(Duration::MAX), 7),
            next_poll_delay(MAX_INTERVAL, None, 7)
        );
    }

    #[test]
    fn pauses_after_failures_double_up_to_a_limit() {
        let pauses: Vec<u64> = [1, 2, 3, 4, 5, u32::MAX]
            .map(|failures| failure_pause(POLL_INTERVAL, failures).as_secs())
            .to_vec();
        assert_eq!(pauses, [1, 2, 4, 8, 10, 10]);
        assert_eq!(failure_pause(millis(60_000), 9), millis(60_000));
    }
}
