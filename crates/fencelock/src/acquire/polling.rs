//! Waits by polling, for stores without a wait queue and callers that set a retry strategy.

use fencelock_core::{Busy, RetryStrategy};

use super::{
    attempt::attempt,
    result::AttemptResult,
    retry::{self, Next, Pace, Strategy},
    wait_state::WaitState,
};
use crate::{guard::Guard, types::Error};

/// Retries until the lock is granted or the wait limit expires.
pub(super) async fn lock(wait: &mut WaitState<'_>, retry: &RetryStrategy) -> Result<Guard, Error> {
    retry::lock(wait, Polling(retry), retry).await
}

/// Retries failures only. Returns `None` if the lock is busy.
pub(super) async fn lock_if_free(wait: &mut WaitState<'_>) -> Result<Option<Guard>, Error> {
    retry::repeat(wait, Polling(&RetryStrategy::None), &RetryStrategy::None).await
}

struct Polling<'a>(&'a RetryStrategy);

impl Strategy for Polling<'_> {
    async fn attempt(&mut self, wait: &mut WaitState<'_>) -> Result<AttemptResult, Error> {
        attempt(wait).await
    }

    async fn pause(
        &mut self,
        wait: &mut WaitState<'_>,
        busy: &Busy,
        _: bool,
        pace: &mut Pace<'_>,
    ) -> Result<Next, Error> {
        let has_retries = self.0.start().next_delay(0).is_some();
        if has_retries {
            wait.check_can_wait()?;
        }

        let goes_on = pace.sleep(busy).await;
        Ok(Next::attempt_if(goes_on))
    }
}
