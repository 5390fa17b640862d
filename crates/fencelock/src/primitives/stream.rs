//! Runs a stream under a lock, which is acquired on the first poll and held between items.
//!
//! ```text
//!   polls of the consumer   |wait.... item | item |  (busy elsewhere)  | item | end |
//!   the lock                        |================ held ==================|
//! ```
//!
//! The stream is a single [`run`](Mutex::run) whose work polls the inner stream and passes each
//! item to the consumer through a slot. It inherits the handling of loss, nesting, panics and
//! release from `run`.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::{Arc, Mutex as Locked},
    task::{Context, Poll, ready},
};

use fencelock_core::LeaseState;
use fencelock_store::rt::IgnorePoison as _;
use futures_core::Stream;

use super::{AcrossHeld, AcrossSlots, Mutex};
use crate::{guard::Held, types::Error};

impl Mutex {
    /// Returns a stream that acquires the lock, yields the items of `work`, and releases the lock
    /// at the end.
    ///
    /// The lock is acquired on the first poll and stays held between polls, so drop the stream if
    /// you stop early. Items are forwarded as they are; to stop at the first `Err`, use
    /// [`Mutex::run_try_stream`].
    ///
    /// `work` is called once the lock is held, so create the stream there to protect its set-up.
    /// Renewal continues while the consumer processes an item, and the release completes before the
    /// consumer receives `None`.
    ///
    /// Locking the same name from the inner stream fails with `AlreadyHeld`. Locking it from the
    /// consumer is not detected and deadlocks.
    ///
    /// # Errors
    ///
    /// The last item is an error if [`Mutex::lock`] fails. It is `Lost` if the lock is lost before
    /// the stream ends or the release finds another holder. On loss, the inner stream is dropped
    /// first, and any item it was producing is discarded.
    ///
    /// # Panics
    ///
    /// A panic in `work` or the inner stream propagates, releases the lock and ends the stream.
    ///
    /// # Cancel safety
    ///
    /// Polling can stop at any time. Dropping the stream before its end drops the inner stream, and
    /// keeps the lock for its [`hold_after_cancel`](Self::hold_after_cancel).
    ///
    /// # Examples
    ///
    /// ```
    /// use futures_util::{StreamExt as _, stream};
    ///
    /// # async fn example() -> Result<(), fencelock::Error> {
    /// let locks = fencelock::connect("memory:").await?;
    /// let lock = locks.mutex("import:customers");
    /// let mut pages = lock.run_stream(|held| {
    ///     stream::iter(1..=3).map(move |page| (page, held.fencing_token()))
    /// });
    /// while let Some(item) = pages.next().await {
    ///     let (page, fencing_token) = item?;
    ///     println!("page {page}, written with {fencing_token:?}");
    /// }
    /// # Ok(()) }
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
    /// ```
    pub fn run_stream<F, S>(
        &self,
        work: F,
    ) -> impl Stream<Item = Result<S::Item, Error>> + Unpin + use<F, S>
    where
        F: FnOnce(Held) -> S,
        S: Stream,
    {
        let mutex = self.clone();
        items(work, |fill| async move { mutex.run(|held| fill.with(held)).await })
    }

    /// Works like [`Mutex::run_stream`], but ends at the inner stream's first `Err`.
    ///
    /// The inner stream is dropped and the lock is released before that error is yielded.
    ///
    /// # Errors
    ///
    /// Same as [`Mutex::run_stream`], converted to the stream's error type. If the stream fails and
    /// the lock was also lost, the stream's error is followed by `Lost`.
    ///
    /// # Panics
    ///
    /// Same as [`Mutex::run_stream`].
    ///
    /// # Cancel safety
    ///
    /// Same as [`Mutex::run_stream`].
    ///
    /// # Examples
    ///
    /// ```
    /// use std::error::Error;
    ///
    /// use futures_util::{StreamExt as _, stream};
    ///
    /// # async fn example() -> Result<(), fencelock::Error> {
    /// let locks = fencelock::connect("memory:").await?;
    /// let lock = locks.mutex("import:customers");
    /// let rows = ["1", "two", "3"];
    /// let parsed = |row: &str| row.parse::<u32>().map_err(Box::<dyn Error>::from);
    /// let numbers = lock.run_try_stream(|_held| stream::iter(rows).map(parsed));
    /// let numbers: Vec<_> = numbers.collect().await;
    /// assert!(matches!(numbers[..], [Ok(1), Err(_)]), "the stream ends at the second row");
    /// # Ok(()) }
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
    /// ```
    pub fn run_try_stream<F, S, T, E>(
        &self,
        work: F,
    ) -> impl Stream<Item = Result<T, E>> + Unpin + use<F, S, T, E>
    where
        F: FnOnce(Held) -> S,
        S: Stream<Item = Result<T, E>>,
        E: From<Error>,
    {
        let mutex = self.clone();
        results(work, |fill| async move { mutex.run(|held| fill.with(held)).await })
    }
}

/// Generates the stream variants of a primitive's `run` method.
macro_rules! streams {
    (
        $lock:ident: $run:ident($held:ident $(, $arg:ident: $type:ty)?)
            as $stream:ident, $try_stream:ident
    ) => {
        impl $lock {
            #[doc = concat!("Works like [`", stringify!($lock), "::", stringify!($run), "`], but holds the lock until a stream ends. See")]
            /// [`Mutex::run_stream`](crate::Mutex::run_stream).
            ///
            /// # Errors
            #[doc = concat!("Same as [`", stringify!($lock), "::", stringify!($run), "`], yielded as the last item.")]
            ///
            /// # Panics
            /// Same as [`Mutex::run_stream`](crate::Mutex::run_stream).
            ///
            /// # Cancel safety
            /// Same as [`Mutex::run_stream`](crate::Mutex::run_stream).
            pub fn $stream<F, S>(
                &self,
                $($arg: $type,)?
                work: F,
            ) -> impl futures_core::Stream<Item = Result<S::Item, crate::types::Error>> + Unpin + use<F, S>
            where
                F: FnOnce($held) -> S,
                S: futures_core::Stream,
            {
                let lock = self.clone();
                crate::primitives::stream::items(work, move |fill| async move {
                    lock.$run($($arg,)? |held| fill.with(held)).await
                })
            }

            #[doc = concat!("Works like [`", stringify!($lock), "::", stringify!($stream), "`], but ends at the first `Err`. See")]
            /// [`Mutex::run_try_stream`](crate::Mutex::run_try_stream).
            ///
            /// # Errors
            /// Same as [`Mutex::run_try_stream`](crate::Mutex::run_try_stream).
            ///
            /// # Panics
            /// Same as [`Mutex::run_stream`](crate::Mutex::run_stream).
            ///
            /// # Cancel safety
            /// Same as [`Mutex::run_stream`](crate::Mutex::run_stream).
            pub fn $try_stream<F, S, T, E>(
                &self,
                $($arg: $type,)?
                work: F,
            ) -> impl futures_core::Stream<Item = Result<T, E>> + Unpin + use<F, S, T, E>
            where
                F: FnOnce($held) -> S,
                S: futures_core::Stream<Item = Result<T, E>>,
                E: From<crate::types::Error>,
            {
                let lock = self.clone();
                crate::primitives::stream::results(work, move |fill| async move {
                    lock.$run($($arg,)? |held| fill.with(held)).await
                })
            }
        }
    };
}

pub(crate) use streams;

streams!(AcrossSlots: run(AcrossHeld) as run_stream, run_try_stream);

/// A scoped view that a stream can check for loss.
pub(crate) trait Loss: Clone {
    fn is_lost(&self) -> bool;
}

impl Loss for Held {
    fn is_lost(&self) -> bool {
        matches!(self.state(), LeaseState::Lost(_))
    }
}

/// Turns a `run` into a stream of its work's items.
pub(crate) fn items<F, T, Fut>(
    work: F,
    run: impl FnOnce(Fill<F, T>) -> Fut,
) -> impl Stream<Item = Result<T, Error>> + Unpin
where
    Fut: Future<Output = Result<(), Error>>,
{
    Streamed::new(|slot| run(Fill { slot, work, is_last: |_| false }))
}

/// Works like [`items`], but ends at the first `Err`.
pub(crate) fn results<F, T, E, Fut>(
    work: F,
    run: impl FnOnce(Fill<F, Result<T, E>>) -> Fut,
) -> impl Stream<Item = Result<T, E>> + Unpin
where
    Fut: Future<Output = Result<(), Error>>,
    E: From<Error>,
{
    Flat(Streamed::new(|slot| run(Fill { slot, work, is_last: Result::is_err })))
}

/// The work for a `run`: create the inner stream and forward its items.
pub(crate) struct Fill<F, T> {
    slot: Slot<T>,
    work: F,
    is_last: fn(&T) -> bool,
}

impl<F, T> Fill<F, T> {
    /// Creates the stream. Call this inside `run`.
    pub(crate) fn with<H, S>(self, held: H) -> impl Future<Output = ()>
    where
        H: Loss,
        F: FnOnce(H) -> S,
        S: Stream<Item = T>,
    {
        let stream = (self.work)(held.clone());
        self.slot.fill(stream, move || held.is_lost(), self.is_last)
    }
}

/// The stream that the consumer sees: a `run`, and the slot that its work fills.
struct Streamed<Fut, T> {
    /// `None` when finished, and also during a poll, so that a panic ends the stream.
    run: Option<Pin<Box<Fut>>>,
    slot: Slot<T>,
    /// An error to yield after the last item.
    final_error: Option<Error>,
}

impl<Fut, T> Streamed<Fut, T>
where
    Fut: Future<Output = Result<(), Error>>,
{
    fn new(run: impl FnOnce(Slot<T>) -> Fut) -> Self {
        let slot = Slot(Arc::new(Locked::new(None)));
        let run = Box::pin(run(slot.clone()));
        Self { run: Some(run), slot, final_error: None }
    }
}

impl<Fut, T> Stream for Streamed<Fut, T>
where
    Fut: Future<Output = Result<(), Error>>,
{
    type Item = Result<T, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let Some(mut run) = this.run.take() else {
            return Poll::Ready(this.final_error.take().map(Err));
        };

        let Poll::Ready(ended) = run.as_mut().poll(cx) else {
            this.run = Some(run);
            return match this.slot.take() {
                Some(item) => Poll::Ready(Some(Ok(item))),
                None => Poll::Pending,
            };
        };

        // Yield a final item before any error from the release.
        let error = ended.err();
        if let Some(item) = this.slot.take() {
            this.final_error = error;
            return Poll::Ready(Some(Ok(item)));
        }
        Poll::Ready(error.map(Err))
    }
}

/// Merges lock errors into the stream's own error type.
struct Flat<S>(S);

impl<S, T, E> Stream for Flat<S>
where
    S: Stream<Item = Result<Result<T, E>, Error>> + Unpin,
    E: From<Error>,
{
    type Item = Result<T, E>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let item = match ready!(Pin::new(&mut self.0).poll_next(cx)) {
            Some(Ok(item)) => Some(item),
            Some(Err(error)) => Some(Err(error.into())),
            None => None,
        };
        Poll::Ready(item)
    }
}

/// Carries at most one item from the work to the consumer, within a single poll.
struct Slot<T>(Arc<Locked<Option<T>>>);

impl<T> Slot<T> {
    /// Polls the stream until it ends, the lock is lost or a final item arrives.
    async fn fill<S: Stream<Item = T>>(
        self,
        stream: S,
        is_lost: impl Fn() -> bool,
        is_last: fn(&T) -> bool,
    ) {
        let mut stream = pin!(stream);
        while let Some(item) = poll_fn(|cx| stream.as_mut().poll_next(cx)).await {
            let is_last = is_last(&item);
            // Discard an item produced after the loss, which `run` reports.
            if !is_last && is_lost() {
                return;
            }

            self.put(item);
            if is_last {
                return;
            }

            // No waker is needed: the consumer takes the item in this poll, and its next poll
            // resumes here.
            poll_fn(|_| if self.is_empty() { Poll::Ready(()) } else { Poll::Pending }).await;
        }
    }

    fn put(&self, item: T) {
        let before = self.0.lock().ignore_poison().replace(item);
        debug_assert!(before.is_none(), "the previous item was not consumed");
    }

    fn take(&self) -> Option<T> {
        self.0.lock().ignore_poison().take()
    }

    fn is_empty(&self) -> bool {
        self.0.lock().ignore_poison().is_none()
    }
}

impl<T> Clone for Slot<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}
