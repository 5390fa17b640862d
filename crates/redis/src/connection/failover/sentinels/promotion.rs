//! Detects a promotion that can no longer happen. Does no I/O.
//!
//! A Sentinel sends `REPLICAOF NO ONE` once, and then waits for its `failover-timeout`. A silent
//! replica may still execute that command at any moment, so the old primary must not be used. A
//! replica that has answered the Sentinel throughout has rejected the command, for example because
//! of an ACL.

use std::time::Duration;

use fencelock_core::Moment;

/// What one connection has seen of its Sentinel's latest promotion.
#[derive(Debug, Default)]
pub(super) struct Promotion {
    /// When the command was last known to be unsent, or the replica last reported its role. `None`
    /// if this connection has not followed the promotion from its start without a gap.
    heard: Option<Moment>,
    /// When the Sentinel was first seen waiting for the promotion.
    since: Option<Moment>,
}

impl Promotion {
    /// A Sentinel queries the replica once a second, and this client queries the Sentinel as often.
    const SILENCE_MAX: Duration = Duration::from_secs(3);
    /// Outlasts the retransmission of a command that was lost during the longest silence.
    const PATIENCE: Duration = Duration::from_secs(7);

    /// Records that the Sentinel is not waiting for a promotion.
    pub(super) fn idle(&mut self, now: Moment) {
        *self = Self { heard: Some(now), since: None };
    }

    /// Records an event, after which the Sentinel may be waiting for a different promotion.
    pub(super) fn restart(&mut self) {
        self.since = None;
    }

    /// Records that the Sentinel is waiting, and returns whether the replica has refused.
    ///
    /// `info_age` is the time since the replica last told the Sentinel that it is one.
    pub(super) fn is_refused(&mut self, info_age: Option<Duration>, now: Moment) -> bool {
        self.heard = match (self.heard, info_age) {
            (Some(heard), Some(age)) if now.saturating_since(heard) <= Self::SILENCE_MAX => {
                let reported_at = now.saturating_sub(age);
                Some(heard.max(reported_at))
            }
            _ => None,
        };

        let since = *self.since.get_or_insert(now);
        let is_overdue = now.saturating_since(since) >= Self::PATIENCE;
        self.heard.is_some() && is_overdue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls once a second, and returns the first second at which the promotion counts as refused.
    fn refused_at(saw_start: bool, info_age: impl Fn(u64) -> Option<u64>) -> Option<u64> {
        let at = |second| Moment::START.saturating_add(Duration::from_secs(100 + second));
        let mut promotion = Promotion::default();
        if saw_start {
            promotion.idle(at(0));
        }
        (1..60).find(|&now| promotion.is_refused(info_age(now).map(Duration::from_secs), at(now)))
    }

    #[test]
    fn only_a_replica_that_replies_throughout_has_refused() {
        assert_eq!(refused_at(true, |_| Some(1)), Some(8));
        assert_eq!(refused_at(false, |_| Some(1)), None, "the start was missed");
        assert_eq!(refused_at(true, Some), None, "frozen");
        assert_eq!(refused_at(true, |now| Some(if now < 5 { now } else { 0 })), None, "thawed");
        assert_eq!(refused_at(true, |now| (now != 2).then_some(0)), None, "reconnected");
    }
}
