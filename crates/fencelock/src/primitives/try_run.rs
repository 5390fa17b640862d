//! Scoped work that is skipped if the lock is busy.

use super::{Mutex, run_span::RunSpan};
use crate::{
    guard::{Held, scope},
    types::{BusyView, Error},
};

/// The result of [`Mutex::try_run`] and similar methods, which skip their work if the lock is busy.
///
/// A failure is never reported as a busy lock.
///
/// This enum is deliberately exhaustive: callers must handle every outcome.
#[derive(Debug)]
#[must_use]
#[allow(clippy::large_enum_variant)] // Callers match on it immediately.
pub enum Attempt<T> {
    /// The work finished under the lock, with this output.
    Granted(T),
    /// Another holder has the lock, so the work was not called.
    Busy(BusyView),
}

impl<T> Attempt<T> {
    /// Returns the work's output, or `None` if the lock was busy.
    pub fn granted(self) -> Option<T> {
        match self {
            Self::Granted(output) => Some(output),
            Self::Busy(_) => None,
        }
    }

    /// Converts the error of a single attempt. A failure stays an error.
    pub(crate) fn refused(error: Error) -> Result<Self, Error> {
        match error.busy() {
            Some(busy) => Ok(Self::Busy(busy.clone())),
            None => Err(error),
        }
    }
}

impl Mutex {
    /// Runs `work` under the lock if the lock is free, and skips it otherwise. The [`Attempt`]
    /// says whether `work` ran.
    ///
    /// This makes one attempt, like [`Mutex::try_lock`], and then continues like [`Mutex::run`].
    /// Use it for a job that is scheduled on several machines. Set [`min_hold`](Mutex::min_hold)
    /// too, so that a machine with a late clock does not repeat a job that has already finished.
    /// [`Guard::release_now`](crate::Guard::release_now) bypasses it, for a job that should be
    /// retried after a failure.
    ///
    /// An interval timer starts with its process, so the machines do not fire together. With such a
    /// timer, set `min_hold` to nine tenths of the period. If that exceeds a day or a quorum's
    /// maximum TTL, which is 60 s by default, run the timer on a leader instead.
    ///
    /// If a schedule fires more often than machines can be late, put the scheduled time in the
    /// lock's name. Take that time from the schedule, not from the clock, so that all machines use
    /// the same name. A slow job can then overlap the next one. If it must not, use one name and a
    /// `min_hold` shorter than the interval.
    ///
    /// | Result | Meaning |
    /// |---|---|
    /// | `Ok(Attempt::Granted(output))` | `work` finished under the lock. |
    /// | `Ok(Attempt::Busy(busy))` | Another holder has the lock, so `work` was not called. |
    /// | `Err(error)` | The attempt failed, or the lock was lost. |
    ///
    /// # Errors
    ///
    /// Same as [`Mutex::run`], except that a busy lock returns [`Attempt::Busy`]. An unreachable
    /// store is an error, because the job may not have run anywhere.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Mutex::run`].
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use fencelock::Attempt;
    ///
    /// # async fn send_reports() -> usize { 3 }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), fencelock::Error> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// let job = locks.mutex("nightly-report").min_hold(Duration::from_secs(60));
    /// match job.try_run(|_held| send_reports()).await? {
    ///     Attempt::Granted(sent) => println!("sent {sent} reports"),
    ///     Attempt::Busy(_) => println!("skipped: another machine has the job"),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn try_run<F, Fut, T>(&self, work: F) -> Result<Attempt<T>, Error>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future<Output = T>,
    {
        let running = RunSpan::begin(self);
        let lock_and_work = async {
            let guard = match self.try_lock().await {
                Ok(guard) => guard,
                Err(error) => return Attempt::refused(error),
            };
            running.granted(guard.own_fence());
            scope::run(guard, work).await.map(Attempt::Granted)
        };

        let result = running.span().within(lock_and_work).await;
        running.tried(result)
    }
}
