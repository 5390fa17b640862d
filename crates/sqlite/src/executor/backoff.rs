//! Backs off while the file is busy, without blocking a thread.
//!
//! Attempts come in bursts, and the pause between bursts doubles from 0.1 ms. It is at most 5 ms,
//! or 2 ms for a holder's request and 1 ms for a renewal. A request that succeeds resets it.
//!
//! See the test `busy_file_is_retried_until_the_deadline`.

use std::time::Duration;

use fencelock_store::{rt, transactional::Call};

/// The pauses between attempts while the file is busy.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    tries: u32,
}

impl Backoff {
    pub(crate) const SHORTEST: Duration = Duration::from_micros(100);
    const MAX_DOUBLINGS: u32 = 6;

    /// Yields or sleeps after a failed attempt.
    ///
    /// A transaction takes tens of microseconds, so retries come in bursts. Infrequent retries can
    /// miss every gap between other transactions, so holders retry in longer bursts and more often.
    pub(crate) async fn wait(&mut self, call: &Call) {
        let (burst, longest) = match call {
            Call::Renew(_) => (16, Duration::from_millis(1)),
            _ if call.is_from_holder() => (8, Duration::from_millis(2)),
            _ => (4, Duration::from_millis(5)),
        };

        self.tries = self.tries.saturating_add(1);
        if !self.tries.is_multiple_of(burst) {
            std::thread::yield_now();
            return;
        }

        let earlier_pauses = self.tries / burst - 1;
        let doublings = earlier_pauses.min(Self::MAX_DOUBLINGS);
        let factor = 2_u32.pow(doublings);
        let span = Self::SHORTEST.saturating_mul(factor).min(longest);
        // Sleep for 50 to 100% of the delay, so that contenders spread out.
        let jittered = span / 2 + rt::jitter(span / 2);
        rt::sleep(jittered).await;
    }
}
