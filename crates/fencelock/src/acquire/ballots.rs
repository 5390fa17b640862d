//! Waits on a quorum, where nodes send wakeups but do not hand over the lock.
//!
//! ```text
//!   ballot --lost--> sleep --wakeup or timer--> random delay --> next ballot
//!     |              (queued at each busy node)                  (fresh token; the old
//!     +--won--> guard                                             entries are removed)
//! ```
//!
//! When the lock becomes free, each node notifies its first waiter without granting it. Notified
//! waiters and newcomers then compete in ballots. Wakeups are only hints: a timer fires when the
//! blocking lease should expire, or at the queue heartbeat if that is sooner. A waiter that cannot
//! subscribe polls.
//!
//! An entry's lifetime follows the round trip before its request, and the timer follows the one
//! after it. If the quorum suddenly becomes very slow, the entry can therefore expire first. The
//! waiter then misses its wakeup and sleeps for up to the holder's TTL, while others take the lock.
//!
//! # Colliding ballots
//!
//! A *ballot* is one attempt to get the lock from a majority. A waiter that no majority has woken
//! delays its next ballot at random, within two typical round trips. That range doubles each time,
//! up to 16 round trips, and a wakeup by a majority resets it.
//!
//! # Yielding to other clients
//!
//! If the client's last grant of a name followed a busy reply, or others were waiting, each call
//! for that name pauses for two to four typical round trips before its first ballot. The pause
//! takes at most a quarter of the remaining wait, and at most one configured request timeout. A
//! grant without contention or a cancellation during the pause ends the yielding, but idle time
//! does not.
//!
//! See the tests `releasing_client_lets_the_next_waiter_go_first` and
//! `cancelled_calls_do_not_yield_to_other_clients_of_a_quorum_forever`.

use std::{sync::Arc, time::Duration};

use fencelock_core::{Busy, EnqueueRequest, Moment};
use fencelock_store::rt::{self, jitter};

use super::{
    attempt::PendingAcquire,
    result::AttemptResult,
    retake,
    retry::{self, AFTER_LEASE_END, Next, ONE_TICK, POLL_INTERVAL, Pace, Strategy, ballot_window},
    wait_state::WaitState,
};
use crate::{
    engine::{Context, Registration, wake_winner},
    guard::Guard,
    lease::{Mailbox, PendingWakeups},
    types::Error,
};

/// On a distant quorum, ballots are this many round trips apart, or they would keep colliding.
const POLL_ROUND_TRIPS: u32 = 128;
/// A waiter is woken by the first node, and again once a majority has chosen it, which rules out a
/// majority for any other waiter.
const MAJORITY_WAKEUPS: u32 = 2;

/// Retries until the lock is granted or the wait limit expires.
pub(super) async fn lock(wait: &mut WaitState<'_>) -> Result<Guard, Error> {
    let context = wait.context;
    if context.contested.wanted(wait.plan.names()).is_some() {
        let begin = yield_until(wait);
        let yielding = Yielding(wait);
        context.clock.sleep_until(begin).await;
        std::mem::forget(yielding);
    }

    retry::lock(wait, Ballots::default(), &context.settings.retry).await
}

/// Returns until when a call for a contested name lets other clients go first.
fn yield_until(wait: &WaitState<'_>) -> Moment {
    let context = wait.context;
    let window = ballot_window(context, 0);
    let now = context.clock.now();

    // Spend at most a quarter of the wait on this. The round trip may also date from a stall.
    let time_left = wait.deadline.time_left(now);
    let longest = (time_left / 4).min(context.settings.request_timeout);
    let pause = window + jitter(window);
    now.saturating_add(pause.min(longest))
}

/// A call that lets other clients go first. If it is cancelled, the next call does not pause, or
/// callers with a short timeout would never send a request again.
struct Yielding<'a, 'b>(&'a WaitState<'b>);

impl Drop for Yielding<'_, '_> {
    fn drop(&mut self) {
        let WaitState { context, plan, .. } = *self.0;
        if !context.is_forked() {
            context.contested.note(plan.names(), None);
        }
    }
}

fn poll_interval(context: &Context) -> Duration {
    POLL_INTERVAL.max(context.round_trip.typical().saturating_mul(POLL_ROUND_TRIPS))
}

/// The ballots of one wait.
#[derive(Default)]
struct Ballots {
    /// Whether to subscribe, which starts after the first busy reply.
    listens: bool,
    /// The entries that the last ballot left.
    entries: Option<QueueEntries>,
    /// The number of consecutive ballots without a majority wakeup.
    lost: u32,
}

/// The entries of a lost ballot at the busy nodes. Dropping this withdraws them.
struct QueueEntries {
    pending: PendingAcquire,
    mailbox: Arc<Mailbox>,
    _registration: Option<Registration>,
}

impl Strategy for Ballots {
    async fn attempt(&mut self, wait: &mut WaitState<'_>) -> Result<AttemptResult, Error> {
        let WaitState { context, plan, .. } = *wait;
        context.check_open()?;
        context.keeper.start()?;
        let subscriber = match context.subscriptions.live() {
            None if self.listens => wait.subscribe().await,
            live => live,
        };

        let mailbox = Arc::<Mailbox>::default();
        let registration = context.owners.register(plan.names(), plan.mode(), &mailbox);
        let mut pending = PendingAcquire::new(context, plan);
        pending.set_barging(true);
        if pending.listen(subscriber, &mailbox) {
            // A dead waiter absorbs wakeups until its entry expires.
            let live = poll_interval(context).saturating_mul(3);
            pending.request_enqueue(EnqueueRequest::new(plan.ttl(), live), 0);
        }
        wait.listen_at(&mailbox);

        let tried = pending.ask(wait).await?;
        if let AttemptResult::Granted(guard) = &tried {
            let is_contended = wait.contention.was_refused() || guard.cell().local.is_contended();
            context.contested.note(plan.names(), is_contended.then_some(()));
        }

        // Withdraw the old entries only now, so that their wakeups count until the new request is
        // sent. A node passes later wakeups to its next waiter.
        let old = match &tried {
            AttemptResult::Queued(..) => {
                self.entries.replace(QueueEntries { pending, mailbox, _registration: registration })
            }
            _ => self.entries.take(),
        };
        if let Some(old) = old {
            old.pending.leave();
        }
        Ok(tried)
    }

    async fn pause(
        &mut self,
        wait: &mut WaitState<'_>,
        busy: &Busy,
        is_queued: bool,
        pace: &mut Pace<'_>,
    ) -> Result<Next, Error> {
        if let Some(guard) = retake::if_carried(wait, busy).await? {
            return Ok(Next::Granted(guard));
        }

        wait.check_can_wait()?;
        if is_queued {
            let WaitState { context, plan, .. } = *wait;
            wake_winner(context, plan.names(), plan.mode(), wait.deadline.end()).await;
            let goes_on = self.sleep(wait, busy).await;
            return Ok(Next::attempt_if(goes_on));
        }

        // Subscribing pays off only now that the caller has to wait.
        if !self.listens {
            self.listens = true;
            return Ok(Next::Attempt);
        }

        let goes_on = pace.sleep(busy).await;
        Ok(Next::attempt_if(goes_on))
    }
}

impl Ballots {
    /// Sleeps until the next attempt. Returns `false` if the wait has ended.
    async fn sleep(&mut self, wait: &WaitState<'_>, busy: &Busy) -> bool {
        let Some(entries) = &self.entries else { return true };
        let poll_at = next_poll(wait, busy);
        let mut wakeups = entries.wait_for_wakeups(wait, poll_at).await;

        if wakeups < MAJORITY_WAKEUPS {
            // Other waiters were woken too, or have the same timer.
            let mut window = ballot_window(wait.context, self.lost);
            if wakeups == 0 {
                window = window.max(AFTER_LEASE_END);
            }
            let begin = wait.context.clock.now().saturating_add(jitter(window));
            wakeups += entries.wait_for_wakeups(wait, begin).await;
        }

        self.lost = if wakeups < MAJORITY_WAKEUPS { self.lost.saturating_add(1) } else { 0 };
        !wait.is_over()
    }
}

/// Returns when to hold the next ballot if no wakeup arrives.
fn next_poll(wait: &WaitState<'_>, busy: &Busy) -> Moment {
    let usual = poll_interval(wait.context);
    let mut interval = retake::interval(wait.plan, usual - jitter(usual / 4));
    if let Some(lease_left) = busy.holder.remaining {
        interval = interval.min(lease_left.saturating_add(ONE_TICK));
    }

    let clock = &wait.context.clock;
    let poll_at = clock.now().saturating_add(interval);
    poll_at.min(wait.next_check(clock.now()))
}

impl QueueEntries {
    /// Waits for wakeups until `until` and returns their number.
    async fn wait_for_wakeups(&self, wait: &WaitState<'_>, until: Moment) -> u32 {
        let clock = &wait.context.clock;
        let mut poll_at = wait.deadline.cap(until);
        loop {
            let PendingWakeups { retry, turns, next, .. } = self.mailbox.take();
            if retry {
                // A broken subscription counts as one wakeup.
                return turns.max(1);
            }
            if clock.now() >= poll_at {
                return turns;
            }

            if let Some(lease_end) = next {
                poll_at = poll_at.min(lease_end.saturating_add(ONE_TICK));
            }
            rt::first(self.mailbox.notified(), clock.sleep_until(poll_at)).await;
        }
    }
}
