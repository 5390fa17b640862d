//! Keeps waiters away from a crowded server, which leaves room for holders.
//!
//! A client that has never held a lock starts a pause when it gets one of the server's last
//! connections, or is refused one. Meanwhile, its waiters get their last busy reply again, or an
//! error after a refusal. The pause doubles from 1 s to 4 s, plus up to as long again at random. It
//! starts at 1 s again once 4 s have passed after a pause without another.

use std::{collections::HashMap, time::Duration};

use fencelock_core::{Busy, Moment, Token};
use fencelock_store::rt;

/// A waiter stays away for a doubling time within these bounds, plus up to as long again. Each
/// attempt briefly takes one of the spare connections.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(4);
/// A request with no more time than this is probably the last of its wait.
const LAST_CHANCE: Duration = Duration::from_millis(300);

/// What becomes of a waiter's request.
pub(crate) enum Admission {
    Send,
    /// The wait is about to end, so ask the server. The last reply stands if there is no time for that.
    LastChance(Busy),
    /// The client has left the server voluntarily, and its last reply stands.
    Replay(Busy),
    /// The server has recently refused a connection.
    Refused,
}

#[derive(Default)]
pub(crate) struct Backoff {
    pause: Duration,
    until: Moment,
    is_refused: bool,
    /// The last reply to each waiter, and the end of the pause that followed it.
    replies: HashMap<Token, (Busy, Moment)>,
    /// Limits a client whose every request has a short timeout.
    next_last_chance: Moment,
}

impl Backoff {
    /// Starts a pause, after the server refused a connection or the client gave one up.
    pub(crate) fn pause(&mut self, is_refused: bool) {
        let now = rt::monotonic_now();
        let is_repeated = now.saturating_since(self.until) < MAX_PAUSE;
        self.pause =
            if is_repeated { (self.pause * 2).clamp(MIN_PAUSE, MAX_PAUSE) } else { MIN_PAUSE };

        let jitter = rt::jitter(self.pause);
        self.until = now.saturating_add(self.pause + jitter);
        self.is_refused = is_refused;
        self.replies.retain(|_, (_, until)| now < *until);
    }

    /// Remembers a reply for the rest of the pause, if there is one.
    pub(crate) fn note_busy(&mut self, token: Token, busy: &Busy) {
        if rt::monotonic_now() < self.until {
            self.replies.insert(token, (busy.clone(), self.until));
        }
    }

    /// Decides about a request that has `left` until its deadline.
    pub(crate) fn admit(&mut self, token: Token, left: Duration) -> Admission {
        let now = rt::monotonic_now();
        if self.is_refused && now < self.until {
            return Admission::Refused;
        }

        let busy = match self.replies.get(&token) {
            Some((busy, until)) if now < *until => busy,
            _ => return Admission::Send,
        };

        let gets_last_chance = left <= LAST_CHANCE && now >= self.next_last_chance;
        if !gets_last_chance {
            return Admission::Replay(busy.clone());
        }

        self.next_last_chance = now.saturating_add(MIN_PAUSE);
        Admission::LastChance(busy.clone())
    }
}
