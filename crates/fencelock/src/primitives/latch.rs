//! A countdown latch, which stays open until its record expires.
//!
//! ```text
//!   count_down    1      2      3 = count
//!   wait          .......|......|-> all waiters proceed; later callers do not wait
//!   leases        |------ TTL, extended by each step --------------------| expired
//! ```
//!
//! Each step is a lease without a guard or renewal. It outlives the worker that made it and ends
//! only with the latch's TTL.

use std::{fmt, time::Duration};

use fencelock_core::{
    Binding, ForeignKind, Kind, LimitSet, Mode, Moment, RetryStrategy, SetLimitRequest, Token,
};
use fencelock_store::rt;
use sha2::{Digest as _, Sha256};

use super::{Mutex, macros::options};
use crate::types::{Error, Inspection, limits};

/// A countdown latch, which opens after a fixed number of steps.
///
/// Use it to wait for several workers to finish. Waiters hold no lock and block no other client.
///
/// # Expiry
///
/// Steps expire one [`ttl`](Latch::ttl), an hour by default, after the most recent step. The latch
/// then resets to closed, so it needs no clean-up. Choose a TTL longer than the gap between two
/// steps, and longer than the time from the last step to the last [`wait`](Latch::wait).
///
/// The store keeps the count for longer (see
/// [`ClientBuilder::retain`](crate::config::ClientBuilder::retain)). Using a different count during that
/// time is an error that reports both values.
///
/// # Limits
///
/// A failover that loses writes can forget a step, which leaves the latch closed. On Redis, add
/// `?replicas=N` to the URL, where N counts every replica.
///
/// # Examples
///
/// ```
/// # async fn example() -> Result<(), fencelock::Error> {
/// let locks = fencelock::connect("memory:").await?;
/// let ready = locks.latch("ready", 2);
/// ready.count_down_as("loader-1").await?;
/// ready.count_down_as("loader-1").await?; // The same step.
/// assert_eq!(ready.remaining().await?, 1);
/// ready.count_down_as("loader-2").await?;
/// ready.wait().await?;
/// # Ok(()) }
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone)]
#[must_use = "a latch does nothing until you call `count_down` or `wait`"]
pub struct Latch {
    base: Mutex,
    count: u32,
}

options!(Latch: common, wait_limit);

impl Latch {
    /// The maximum number of steps, equal to the limit on shared holders of one name.
    pub const MAX_COUNT: u32 = Mode::MAX_PARTIES;

    /// The default TTL, one hour. It covers most jobs and lets the name be reused reasonably soon.
    pub const DEFAULT_TTL: Duration = Duration::from_secs(3_600);

    pub(crate) fn new(base: Mutex, count: u32) -> Self {
        Self { base: base.ttl(Self::DEFAULT_TTL), count }
    }

    /// Closes an open latch and resets its count, like `trySetCount` on Redisson's
    /// `RCountDownLatch`.
    ///
    /// Only the `redisson-latch` dialect needs this; there, a latch is open until it is set up.
    /// Elsewhere the call returns `false` without sending a request.
    ///
    /// Returns `true` if this call closed the latch, and `false`, changing nothing, if it was
    /// already closed. If the request is resent after a connection failure, it may return `false`
    /// even though it closed the latch.
    ///
    /// # Errors
    ///
    /// Returns `Config` if the count is out of range, `ForeignValue` if the name is not a latch, or
    /// the store's error if the request fails. Retrying is safe while the latch is closed.
    ///
    /// # Cancel safety
    ///
    /// A request that was already sent may still take effect.
    pub async fn set_up(&self) -> Result<bool, Error> {
        let mutex = self.mutex(|count| Mode::Opening { count });
        let plan = mutex.plan()?;
        let context = mutex.context();
        if !context.store.capabilities().modes.latch_set_up {
            return Ok(false);
        }

        let name = plan.names().first();
        let display = &context.display;
        let request = SetLimitRequest::new(name.clone(), self.count);
        let by = context.timeouts().single(Moment::NEVER);
        let response = context.call(context.store.set_limit(&request, by)).await;

        let named = |error: Error| error.with_lock(plan.names(), display);
        let reply = response.result.map_err(|error| named(Error::from_non_acquire(error)))?;
        match reply.answer {
            LimitSet::Set { before, .. } => Ok(before.is_none()),
            LimitSet::Foreign(kind) => Err(named(Error::foreign(name, &kind, plan.mode()))),
            _ => Err(named(Error::unexpected_reply())),
        }
    }

    /// Counts one step. This has no effect on an open latch.
    ///
    /// The call never waits for other clients. It waits only for an unresponsive store, up to the
    /// wait limit.
    ///
    /// # Errors
    ///
    /// Same as [`Mutex::lock`], or `Config` if the count is out of range or differs from the stored
    /// count. After `Unknown`, the step may or may not have counted; use [`Latch::count_down_as`]
    /// to make retries safe.
    ///
    /// # Cancel safety
    ///
    /// A step that was already sent may still count. It is not undone, because waiters may have
    /// proceeded.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let ready = locks.latch("ready", 3);
    /// ready.count_down().await?;
    /// assert_eq!(ready.remaining().await?, 2);
    /// # Ok(()) }
    /// ```
    pub async fn count_down(&self) -> Result<(), Error> {
        self.step(rt::fresh_token()).await
    }

    /// Counts a named step. Each name counts once, even if several processes report it.
    ///
    /// # Errors
    ///
    /// Same as [`Latch::count_down`].
    ///
    /// # Cancel safety
    ///
    /// Same as [`Latch::count_down`], but retrying is safe.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let ready = locks.latch("ready", 3);
    /// ready.count_down_as("shard-1").await?;
    /// ready.count_down_as("shard-1").await?;
    /// assert_eq!(ready.remaining().await?, 2);
    /// # Ok(()) }
    /// ```
    pub async fn count_down_as(&self, step: impl AsRef<[u8]>) -> Result<(), Error> {
        let digest =
            Sha256::new_with_prefix(b"fencelock latch step:").chain_update(step).finalize();
        let mut bytes = [0; Token::BYTES];
        bytes.copy_from_slice(&digest[..Token::BYTES]);
        self.step(Token::from_bytes(bytes)).await
    }

    /// Waits until the latch is open.
    ///
    /// # Errors
    ///
    /// Same as [`Mutex::lock`], or `Config` if the count is out of range or differs from the stored
    /// count.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let ready = locks.latch("ready", 1);
    /// tokio::try_join!(ready.wait(), ready.count_down())?;
    /// # Ok(()) }
    /// ```
    pub async fn wait(&self) -> Result<(), Error> {
        let mutex = self.mutex(|count| Mode::Opening { count });
        let plan = mutex.plan()?;
        let guard = mutex.granted(&plan).await?;

        if guard.cell().info.stray.is_none() {
            guard.abandon();
        }
        // Otherwise a late copy may be queued, and dropping the guard withdraws it.
        Ok(())
    }

    /// Reads the number of outstanding steps from the store. Zero means that the latch is open.
    ///
    /// # Errors
    ///
    /// Returns `Config` for an invalid name or count or one that differs from the stored count,
    /// `ForeignValue` if the name is another kind of lock, or the store's error if the request
    /// fails.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn remaining(&self) -> Result<u32, Error> {
        let mutex = self.mutex(|count| Mode::Opening { count });
        let plan = mutex.plan()?;
        let name = plan.names().first();
        let named = |error: Error| error.with_lock(plan.names(), &mutex.context().display);
        let foreign = |kind: &ForeignKind| named(Error::foreign(name, kind, plan.mode()));
        let needs_set_up = mutex.context().store.capabilities().modes.latch_set_up;

        let holder = match mutex.client().inspect(name.clone()).await? {
            Inspection::Held(holder) => holder,
            Inspection::Foreign(kind) => return Err(foreign(&kind)),
            Inspection::Free { .. } if needs_set_up => return Ok(0),
            Inspection::Free { .. } => return Ok(self.count),
        };
        if holder.kind != Kind::Latch {
            let kind = ForeignKind::Kind(holder.kind.as_str().into());
            return Err(foreign(&kind));
        }

        let sharing = holder.sharing.unwrap_or_default();
        if needs_set_up {
            // This dialect does not store the original count.
            let limit = sharing.limit.unwrap_or_default();
            return Ok(limit.saturating_sub(sharing.used));
        }

        if let Some(kept) = sharing.limit
            && kept != self.count
        {
            return Err(named(Error::limit_differs(plan.mode(), kept)));
        }
        Ok(self.count.saturating_sub(sharing.used))
    }

    /// Returns the count that this handle was created with.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }

    async fn step(&self, token: Token) -> Result<(), Error> {
        let mut mutex = self.mutex(|count| Mode::CountDown { count });
        mutex = mutex.unattended().bind(Binding::Unbound);
        if mutex.options.retry.is_none() {
            // A step never waits for other clients, so it does not queue.
            mutex.options.retry = Some(RetryStrategy::default());
        }

        let plan = mutex.plan()?.with_token(token);
        match mutex.granted(&plan).await {
            Ok(guard) => {
                guard.abandon();
                Ok(())
            }
            Err(error) if error.is_unknown() => {
                let hint = "the step may have counted; use `count_down_as` to retry safely";
                Err(error.with_hint(hint))
            }
            Err(error) => Err(error),
        }
    }

    fn mutex(&self, mode: impl FnOnce(u32) -> Mode) -> Mutex {
        self.base.in_mode(limits::checked(mode(self.count)))
    }
}

impl fmt::Debug for Latch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Latch").field("base", &self.base).field("count", &self.count).finish()
    }
}
