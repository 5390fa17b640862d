//! Variants of `run` that return the work's result even if the lock was lost.

use super::{
    AcrossHeld, AcrossSlots, Composite, CompositeHeld, Mutex, PermitHeld, ReadHeld, Reentrant,
    RwLock, Semaphore,
};
use crate::guard::Held;

macro_rules! recoverable {
    ($lock:ident: $run:ident($held:ty $(, $arg:ident: $type:ty)?) as $name:ident) => {
        impl $lock {
            #[doc = concat!("Works like [`Self::", stringify!($run), "`], but keeps the result of")]
            /// work that finished before the lock was found to be lost.
            ///
            /// # Errors
            ///
            /// Fails in the same cases. The error has the work's result, if there is one, so that
            /// the caller can verify or undo the work instead of repeating it.
            ///
            /// # Cancel safety
            ///
            /// Dropping the future drops the work or its result. The lock then ends as for
            /// [`Mutex::run`](crate::Mutex::run).
            pub async fn $name<F, Fut, T>(
                &self,
                $($arg: $type,)?
                work: F,
            ) -> Result<T, $crate::types::RunError<T>>
            where
                F: FnOnce($held) -> Fut,
                Fut: Future<Output = T>,
            {
                let mut output = None;
                let slot = &mut output;
                let work = move |held| async move { *slot = Some(work(held).await) };
                let result = self.$run($($arg,)? work).await;
                $crate::types::RunError::join(result, output)
            }
        }
    };
}
pub(crate) use recoverable;

recoverable!(Mutex: run(Held) as run_recoverable);
recoverable!(Reentrant: run(Held) as run_recoverable);
recoverable!(AcrossSlots: run(AcrossHeld) as run_recoverable);
recoverable!(Composite: run(CompositeHeld) as run_recoverable);
recoverable!(RwLock: run_read(ReadHeld) as run_read_recoverable);
recoverable!(RwLock: run_write(Held) as run_write_recoverable);
recoverable!(Semaphore: run(PermitHeld) as run_recoverable);
recoverable!(Semaphore: run_many(PermitHeld, permits: u32) as run_many_recoverable);
