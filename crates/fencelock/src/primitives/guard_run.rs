//! Scoped work under a lock that is already held.

use super::run_span::RunSpan;
use crate::{
    guard::{Guard, Held, scope},
    types::Error,
};

impl Guard {
    /// Runs `work` and releases the lock, as [`Mutex::run`](crate::Mutex::run) does after its grant.
    ///
    /// Use this where a timeout or an HTTP caller can cancel a commit. Wait for the lock in the
    /// caller, and spawn only this call. The wait can then be cancelled, but work that has begun
    /// finishes and owns the lock. Only a loss cancels it, so set
    /// [`max_hold`](crate::Mutex::max_hold) well above your slowest transaction.
    ///
    /// The work can commit after its caller has gone. If callers retry, **store a request ID in the
    /// transaction, and look for it under the lock**.
    ///
    /// With another kind of guard, move the guard into the task, and select on its `lost` method.
    ///
    /// # Errors
    ///
    /// Returns `Lost` if the lock is lost before `work` finishes, or the release finds another
    /// holder. If the lock is already lost, `work` is not called.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Mutex::run`](crate::Mutex::run). A task lets the work finish under these conditions:
    ///
    /// - Timeouts are outside the task.
    /// - The program waits for the task before it calls [`Client::close`](crate::Client::close) or
    ///   ends the runtime. A server's graceful shutdown does not, so use a task tracker. In
    ///   actix-web, spawn on the main runtime, because a worker's runtime ends at shutdown.
    /// - The work needs no enclosing lock, because a cancelled caller's own lock still ends.
    ///
    /// The task inherits no `tracing` span or task-local value, and its result can go unread, so
    /// log errors inside it.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use tokio_util::task::TaskTracker;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let locks = fencelock::connect("memory:").await?;
    /// # async fn pay_and_commit(_held: fencelock::Held) {}
    /// let tasks = TaskTracker::new();
    ///
    /// // In a handler:
    /// let invoice = locks.mutex("invoice:42").wait(Duration::from_secs(5));
    /// let guard = invoice.max_hold(Duration::from_secs(30)).lock().await?;
    /// tasks.spawn(guard.run(pay_and_commit)).await??;
    ///
    /// // Once the server has stopped:
    /// tasks.close();
    /// tasks.wait().await;
    /// locks.close().await;
    /// # Ok(()) }
    /// ```
    pub async fn run<F, Fut, T>(self, work: F) -> Result<T, Error>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future<Output = T>,
    {
        let running = RunSpan::of_guard(&self);
        let result = running.span().within(scope::run(self, work)).await;
        running.ended(result)
    }
}
