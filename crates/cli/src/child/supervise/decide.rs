//! Decides what a signal does to the command. `forward.rs` carries out the decision.
//!
//! | Signal      | Situation                                       | Action      |
//! |-------------|-------------------------------------------------|-------------|
//! | any         | it is a copy of the previous signal             | ignore      |
//! | CONT        |                                                 | continue    |
//! | TSTP        |                                                 | suspend     |
//! | TERM        | it is the first request to end                  | terminate   |
//! | TERM or INT | the command manages its own workers             | deliver     |
//! | TERM or INT | it is the second request to end                 | kill        |
//! | any other   |                                                 | deliver     |
//!
//! Each TERM is a request to end. An INT is one only after a TERM or during a stop, because many
//! programs treat `^C` as a request to cancel one step.

use std::time::Duration;

use rustix::process::Signal;

/// A signal that arrives by several routes within this time is forwarded once.
const DUPLICATE_WITHIN: Duration = Duration::from_secs(2);

/// The process that a signal was sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Receiver {
    Wrapper,
    Reaper,
}

/// One arrival of a signal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) signal: Signal,
    pub(super) receiver: Receiver,
    /// The time since the start of the monotonic clock.
    pub(super) at: Duration,
}

/// The state of the supervisor, as far as it affects the decision.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Situation {
    /// Whether signals go to the command alone, which manages its own workers.
    pub(super) spares_group: bool,
    /// Whether a stop has begun and a KILL is scheduled.
    pub(super) is_stopping: bool,
    /// Whether this process runs under another `run`, whose TERM can arrive by several routes.
    pub(super) is_nested: bool,
}

/// What to do with a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Ignore,
    /// Resume the command, if the lease is still valid.
    Continue,
    /// Pass TSTP on, and stop when the command does.
    Suspend,
    /// Pass the signal on.
    Deliver,
    /// Send TERM to the processes that have not had it (see `terminate.rs`).
    Terminate,
    Kill,
}

/// The signals that have been forwarded so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct History {
    last: Option<Arrival>,
    /// Counts each TERM, and each INT that arrives while the command is being stopped.
    pub(super) end_requests: u32,
    /// Whether TERM, INT or QUIT was forwarded. HUP is separate because it may only reload.
    pub(super) end_requested: bool,
    pub(super) hung_up: bool,
}

impl History {
    /// Applies the table in the module documentation, and returns the history after `arrival`.
    pub(super) fn after(mut self, arrival: Arrival, situation: Situation) -> (Self, Action) {
        if self.last.is_some_and(|last| arrival.is_copy_of(last, situation)) {
            return (self, Action::Ignore);
        }

        let signal = arrival.signal;
        // CONT is harmless to repeat, and systemd sends it right after TERM.
        if signal != Signal::CONT {
            self.last = Some(arrival);
        }

        self.end_requested |= matches!(signal, Signal::TERM | Signal::INT | Signal::QUIT);
        self.hung_up |= signal == Signal::HUP;

        let action = match signal {
            Signal::CONT => Action::Continue,
            Signal::TSTP => Action::Suspend,
            Signal::TERM if self.end_requests == 0 => {
                self.end_requests = 1;
                Action::Terminate
            }
            // A repeated signal means whatever the command defines, so it does not kill.
            Signal::TERM | Signal::INT if situation.spares_group => Action::Deliver,
            Signal::TERM | Signal::INT => self.escalate(situation),
            _ => Action::Deliver,
        };
        (self, action)
    }

    /// Counts a TERM or INT that arrives while the command is ending. The second request kills it.
    fn escalate(&mut self, situation: Situation) -> Action {
        let is_ending = situation.is_stopping || self.end_requests > 0;
        if is_ending {
            self.end_requests += 1;
        }

        if self.end_requests > 1 { Action::Kill } else { Action::Deliver }
    }
}

impl Arrival {
    /// A service manager signals every process at once. That must not count as a second TERM.
    fn is_copy_of(self, last: Self, situation: Situation) -> bool {
        let is_nested_term = situation.is_nested && self.signal == Signal::TERM;
        let has_other_route = self.receiver != last.receiver || is_nested_term;
        let follows_closely = self.at.saturating_sub(last.at) < DUPLICATE_WITHIN;
        self.signal == last.signal && has_other_route && follows_closely
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{Continue, Deliver, Ignore, Kill, Suspend, Terminate};
    use super::Receiver::{Reaper, Wrapper};
    use super::*;

    const TERM: Signal = Signal::TERM;
    const INT: Signal = Signal::INT;
    const HUP: Signal = Signal::HUP;
    const QUIT: Signal = Signal::QUIT;
    const CONT: Signal = Signal::CONT;

    const RUNNING: Situation =
        Situation { spares_group: false, is_stopping: false, is_nested: false };
    const STOPPING: Situation = Situation { is_stopping: true, ..RUNNING };
    const SPARING: Situation = Situation { spares_group: true, ..RUNNING };
    const NESTED: Situation = Situation { is_nested: true, ..RUNNING };

    /// Applies signals that arrive at the given receivers and milliseconds.
    fn apply(
        situation: Situation,
        arrivals: impl IntoIterator<Item = (Signal, Receiver, u64)>,
    ) -> (History, Vec<Action>) {
        let (mut history, mut actions) = (History::default(), Vec::new());
        for (signal, receiver, millis) in arrivals {
            let arrival = Arrival { signal, receiver, at: Duration::from_millis(millis) };
            let (next, action) = history.after(arrival, situation);
            history = next;
            actions.push(action);
        }
        (history, actions)
    }

    fn to_wrapper(situation: Situation, signals: &[Signal]) -> (History, Vec<Action>) {
        apply(situation, signals.iter().map(|&signal| (signal, Wrapper, 0)))
    }

    #[test]
    fn action_depends_on_the_situation_and_earlier_signals() {
        let table: [(_, &[_], &[_]); 12] = [
            (RUNNING, &[TERM, TERM], &[Terminate, Kill]),
            (RUNNING, &[TERM, INT], &[Terminate, Kill]),
            (RUNNING, &[INT, INT, INT, TERM], &[Deliver, Deliver, Deliver, Terminate]),
            (RUNNING, &[TERM, QUIT, HUP], &[Terminate, Deliver, Deliver]),
            (RUNNING, &[Signal::USR1, Signal::WINCH], &[Deliver, Deliver]),
            (RUNNING, &[Signal::TSTP, CONT, CONT], &[Suspend, Continue, Continue]),
            (STOPPING, &[TERM, TERM], &[Terminate, Kill]),
            (STOPPING, &[INT, INT], &[Deliver, Kill]),
            (STOPPING, &[INT, TERM], &[Deliver, Kill]),
            (SPARING, &[TERM, TERM, INT], &[Terminate, Deliver, Deliver]),
            (SPARING, &[Signal::TSTP, CONT], &[Suspend, Continue]),
            (NESTED, &[TERM, TERM, INT, INT], &[Terminate, Ignore, Kill, Kill]),
        ];
        for (situation, signals, expected) in table {
            assert_eq!(to_wrapper(situation, signals).1, expected, "{signals:?} in {situation:?}");
        }
    }

    #[test]
    fn copy_by_another_route_is_ignored_for_two_seconds() {
        let table: [(_, &[_], &[_]); 7] = [
            (RUNNING, &[(TERM, Wrapper, 0), (TERM, Reaper, 1_999)], &[Terminate, Ignore]),
            (RUNNING, &[(TERM, Wrapper, 0), (TERM, Reaper, 2_000)], &[Terminate, Kill]),
            (RUNNING, &[(HUP, Reaper, 0), (HUP, Wrapper, 0)], &[Deliver, Ignore]),
            (RUNNING, &[(TERM, Wrapper, 0), (INT, Reaper, 0)], &[Terminate, Kill]),
            (RUNNING, &[(CONT, Wrapper, 0), (CONT, Reaper, 0)], &[Continue, Continue]),
            (
                RUNNING,
                &[(TERM, Wrapper, 0), (CONT, Wrapper, 0), (TERM, Reaper, 0)],
                &[Terminate, Continue, Ignore],
            ),
            (
                NESTED,
                &[(TERM, Wrapper, 0), (TERM, Wrapper, 1_500), (TERM, Wrapper, 2_000)],
                &[Terminate, Ignore, Kill],
            ),
        ];
        for (situation, arrivals, expected) in table {
            let (_, actions) = apply(situation, arrivals.iter().copied());
            assert_eq!(actions, expected, "{arrivals:?} in {situation:?}");
        }
    }

    #[test]
    fn history_records_what_was_asked_of_the_command() {
        // The columns are `end_requests`, `end_requested` and `hung_up`.
        let table: [(_, &[_], _); 8] = [
            (RUNNING, &[TERM], (1, true, false)),
            (RUNNING, &[INT], (0, true, false)),
            (RUNNING, &[QUIT], (0, true, false)),
            (RUNNING, &[HUP], (0, false, true)),
            (RUNNING, &[CONT], (0, false, false)),
            (STOPPING, &[INT], (1, true, false)),
            (SPARING, &[INT], (0, true, false)),
            (SPARING, &[TERM, TERM], (1, true, false)),
        ];
        for (situation, signals, expected) in table {
            let (history, _) = to_wrapper(situation, signals);
            let recorded = (history.end_requests, history.end_requested, history.hung_up);
            assert_eq!(recorded, expected, "{signals:?} in {situation:?}");
        }
    }
}
