//! Estimates the server's time from earlier replies.

use std::time::Duration;

use fencelock_core::{Moment, StoreTime};

/// NTP changes the rate of a clock by at most one part in this many.
const SLEW: u32 = 2_000;
/// The allowance for scheduling delays.
pub(super) const JITTER: Duration = Duration::from_millis(20);

/// The server's time in the most useful reply so far, and when that arrived.
#[derive(Default)]
pub(crate) struct ServerClock(Option<(StoreTime, Moment)>);

impl ServerClock {
    pub(crate) fn note(&mut self, time: StoreTime, received: Moment) {
        // A reply that was delayed on its way, or a clock that has stepped back, shows less.
        if let Some((earliest, _)) = self.range(received, Duration::ZERO)
            && time < earliest
            && earliest.saturating_since(time) < JITTER
        {
            return;
        }

        self.0 = Some((time, received));
    }

    pub(crate) fn forget(&mut self) {
        self.0 = None;
    }

    /// Returns the earliest time at which a statement sent `now` should run, and how much later it
    /// may be. An old reply gives no estimate, because a lease would be cut short by its drift.
    pub(crate) fn range(&self, now: Moment, round_trip: Duration) -> Option<(StoreTime, Duration)> {
        let (time, received) = self.0?;
        let elapsed = now.saturating_since(received);
        let drift = elapsed / SLEW;
        if drift > JITTER {
            return None;
        }

        let earliest = time.saturating_add(elapsed - drift);
        let slack = JITTER + round_trip * 2 + drift * 2;
        Some((earliest, slack))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_reply_gives_no_estimate() {
        let mut clock = ServerClock::default();
        clock.note(StoreTime::default(), Moment::START);
        let after = |seconds| Moment::START.saturating_add(Duration::from_secs(seconds));
        assert!(clock.range(after(40), Duration::ZERO).is_some());
        assert!(clock.range(after(41), Duration::ZERO).is_none());
    }
}
