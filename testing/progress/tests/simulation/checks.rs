//! Judges the history of a run.
//!
//! A *strict* check must hold for every seed. The others have tight bounds on time, order or cost,
//! which a rare coincidence of timers can exceed, so they are *counted*: `testing/nightly` limits the
//! number of seeds that fail them. They find faults that only slow the client down.
//!
//! No check excuses a call because of its client's requests or replies. However, a round trip in a
//! bound includes the longest backlog that a server had. A client that floods its server therefore
//! widens those bounds, so `Cost`, `Runaway` and the yardstick must detect the flood.

mod cost;
mod leases;
mod rules;
mod tests;
mod wait_limit;

use std::{collections::BTreeMap, ops::Range, time::Duration};

pub(crate) use self::cost::longest_clean_up;
use crate::{
    history::{Call, Outcome},
    run::{Outcomes, run},
    scenario::{
        Arrivals, BRIEF_WAIT, Disturbance, Lock, Names, Patience, Scenario, Service, StoreKind,
        Timeline, ms,
    },
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Check {
    /// The run itself does not panic.
    Panic,
    /// Valid holders never conflict, and fencing tokens rise.
    Exclusion,
    /// No lease is lost while the store answers in time for its renewal.
    Leases,
    /// At the end, every lock is free or was reported by `try_close`.
    Leak,
    /// Some call is granted after the disturbance, if any had a chance.
    Standstill,
    /// Every call returns once the load has stopped, or its client is closed.
    Hang,
    /// The clients do not send without end.
    Runaway,
    /// A call ends within four round trips and four request timeouts of its limit.
    Ceiling,
    /// A wait on one nearby server keeps to the usual 100 ms, even in a stall or an outage.
    NearbyWait,
    /// The last period has about as many grants as the one before the disturbance.
    Recovery,
    /// While calls wait and nothing is held, a grant comes within a bounded time.
    Livelock,
    /// Where an order is promised, no call is overtaken more than it allows.
    Starvation,
    /// No call waits for a name that nobody holds, or behind later calls of the other group.
    Lockout,
    /// A wait ends within 100 ms or four round trips of its limit, and a try within two timeouts.
    WaitLimit,
    /// A waiting call returns soon after its client is closed.
    Closing,
    /// A healthy store causes no error, and a name that nobody else uses is not busy.
    Answers,
    /// Each call causes few requests, and an idle client soon falls silent.
    Cost,
}

impl Check {
    pub(crate) const fn is_strict(self) -> bool {
        match self {
            Self::Panic
            | Self::Exclusion
            | Self::Leases
            | Self::Leak
            | Self::Standstill
            | Self::Hang
            | Self::Runaway
            | Self::Ceiling
            | Self::NearbyWait => true,
            Self::Recovery
            | Self::Livelock
            | Self::Starvation
            | Self::Lockout
            | Self::WaitLimit
            | Self::Closing
            | Self::Answers
            | Self::Cost => false,
        }
    }
}

pub(crate) type Violation = (Check, String);

struct Judge<'a> {
    scenario: &'a Scenario,
    groups: Vec<Scenario>,
    timeline: Timeline,
    outcomes: &'a Outcomes,
    calls: &'a [Call],
    /// The times before and after the disturbance.
    calm: [Range<Duration>; 2],
    /// The periods at the end of each.
    periods: [Range<Duration>; 2],
}

pub(crate) fn judge(scenario: &Scenario, outcomes: &Outcomes) -> Vec<Violation> {
    let timeline = scenario.timeline();
    let (disturbed, end) = (timeline.disturbed, outcomes.stopped);
    let judge = Judge {
        scenario,
        groups: scenario.groups(),
        timeline,
        outcomes,
        calls: &outcomes.history.calls,
        // The latency of a slow store starts with a step from zero.
        calm: [timeline.period / 2..disturbed, timeline.calm..end],
        periods: [disturbed, end].map(|end| end.saturating_sub(timeline.period)..end),
    };
    let found = [
        (Check::Leases, judge.leases()),
        (Check::Standstill, judge.standstill()),
        (Check::Runaway, judge.endless_clean_up()),
        (Check::Ceiling, judge.ceiling()),
        (Check::NearbyWait, judge.nearby_wait()),
        (Check::Recovery, judge.recovery()),
        (Check::Livelock, judge.livelock()),
        (Check::Starvation, judge.order().or_else(|| judge.overtaking())),
        (Check::Lockout, judge.idle_name().or_else(|| judge.lost_place())),
        (Check::WaitLimit, judge.wait_limit()),
        (Check::Closing, judge.closing()),
        (Check::Answers, judge.answers()),
        (Check::Cost, judge.cost().or_else(|| judge.clean_up())),
    ];
    let found = found.into_iter().filter_map(|(check, what)| Some((check, what?)));
    outcomes.history.violations.iter().cloned().chain(found).collect()
}

impl Judge<'_> {
    fn grants_in(&self, period: &Range<Duration>) -> usize {
        self.calls.iter().filter_map(Call::granted_at).filter(|at| period.contains(at)).count()
    }

    /// Returns the grants in the last period of the same seed without its disturbance.
    fn undisturbed_grants(&self) -> usize {
        let calm = run(&Scenario { disturbance: Disturbance::None, ..self.scenario.clone() });
        let grants = calm.history.calls.iter().filter_map(Call::granted_at);
        grants.filter(|at| self.periods[1].contains(at)).count()
    }

    fn is_burst(&self) -> bool {
        matches!(self.scenario.arrivals, Arrivals::Burst { .. })
    }

    /// Returns `true` if the store is too slow for the default timeout of a single attempt.
    fn defeats_single_attempts(&self) -> bool {
        matches!(self.scenario.patience, Patience::OneAttempt | Patience::Wait(BRIEF_WAIT))
            && self.scenario.is_beyond_first_timeout()
    }

    /// Returns `true` if callers that may not be skipped ask for more than the queue can serve, and
    /// then leave it.
    fn cancels_its_turns(&self) -> bool {
        let is_skippable = match (self.scenario.lock, self.scenario.patience) {
            (Lock::Enqueued, _) => false,
            (Lock::StrictMutex | Lock::Election, Patience::Timeout(_)) => !self.has_queue(),
            _ => true,
        };
        let limit = match self.scenario.patience {
            Patience::Timeout(limit) | Patience::Wait(limit) => limit,
            Patience::OneAttempt => Duration::ZERO,
            Patience::Unlimited => return false,
        };
        let is_overloaded = match self.scenario.arrivals {
            Arrivals::Loop { tasks, .. } => self.scenario.cost() * tasks > limit,
            arrivals => matches!(arrivals, Arrivals::Excess { .. }),
        };
        is_overloaded && !is_skippable
    }

    fn standstill(&self) -> Option<String> {
        let calm = &self.calm[1];
        let is_waiting = |call: &&Call| call.result.as_ref().is_none_or(|it| it.0 > calm.start);
        let waiting =
            self.calls.iter().filter(|it| it.started < self.periods[1].start).filter(is_waiting);
        // The store has also granted a lock that reached its caller too late.
        let is_granted = self.grants_in(calm) > 0
            || self.outcomes.releases.iter().any(|it| calm.contains(&it.1));
        (waiting.count() >= 3 && !is_granted && !self.defeats_single_attempts())
            .then(|| format!("no grant in {calm:?}"))
    }

    fn recovery(&self) -> Option<String> {
        if self.cancels_its_turns() {
            return None;
        }
        let [before, after] = [0, 1].map(|index| self.grants_in(&self.periods[index]));
        // Looping tasks all start at once, and then keep to their pace.
        let before = match self.scenario.arrivals {
            Arrivals::Loop { tasks, pace } => {
                let period = self.timeline.period;
                let paced = (period * tasks).as_micros() / pace.as_micros().max(1);
                before.min(usize::try_from(paced).unwrap_or(usize::MAX))
            }
            _ => before,
        };
        // The margin covers the chance in a small number of arrivals.
        let is_below = |usual: usize| after + 2 * usual.isqrt() + 1 < usual * 3 / 4;
        // Looping tasks or an overloaded lock can settle into a slower rhythm without a disturbance.
        let least = match self.scenario.arrivals {
            Arrivals::Loop { .. } => before / 3,
            Arrivals::Excess { .. } => before / 2,
            _ => before,
        };
        let is_low = is_below(before) && is_below(self.undisturbed_grants().max(least));
        // That would excuse a slow load which is no longer served at all.
        let has_ended = |call: &&Call| {
            self.periods[1].contains(&call.started)
                && call.result.as_ref().is_some_and(|(at, _)| self.periods[1].contains(at))
        };
        let ended = self.calls.iter().filter(has_ended).count();
        let is_low = is_low || after == 0 && before.min(ended) >= 3;
        is_low.then(|| format!("{before} grants in a period before, and {after} after"))
    }

    fn livelock(&self) -> Option<String> {
        let scenario = self.scenario;
        if self.defeats_single_attempts() {
            return None;
        }
        let is_own = scenario.names != Names::Private
            && self.calls.iter().all(|call| call.request.names.len() == 1);
        // The change in the numbers of waiting and holding calls, for each contended resource.
        let mut changes = BTreeMap::<&str, Vec<(Duration, i32, i32)>>::new();
        for call in self.calls {
            let changes =
                changes.entry(if is_own { &call.request.names[0] } else { "all" }).or_default();
            changes.push((call.started, 1, 0));
            changes.extend(call.result.as_ref().map(|(at, _)| (*at, -1, 0)));
            changes.extend(call.granted_at().map(|at| (at, 0, 1)));
            changes.extend(call.ended.map(|(at, _)| (at, 0, -1)));
        }
        // Under overload, a client needs one timeout to infer it, and one for the earlier calls to end.
        let inference = match (scenario.arrivals, scenario.patience) {
            (Arrivals::Excess { .. }, Patience::Timeout(limit)) => limit * 2,
            _ => Duration::ZERO,
        };
        // Every strict waiter polls for itself, so the first can be behind a poll of each other one.
        let is_polling = scenario.store == StoreKind::PolledQueue
            && matches!(scenario.lock, Lock::StrictMutex | Lock::Election)
            && scenario.clients > 1;
        let poll = match scenario.names {
            Names::Shared(names) if is_polling && self.is_burst() => {
                scenario.service_time().mul_f64(names as f64)
            }
            _ => Duration::ZERO,
        };
        let bound = ms(1_500) + scenario.request_time() * 20 + inference;
        for (name, mut changes) in changes {
            // In order of arrival, each such grant can reach its caller too late.
            // The store must still keep granting.
            if self.cancels_its_turns() {
                let own = self.outcomes.releases.iter().filter(|it| name == "all" || it.0 == name);
                changes.extend(own.flat_map(|&(_, at)| [(at, 0, 1), (at, 0, -1)]));
            }
            changes.push((self.outcomes.stopped, 0, 1));
            changes.sort_by_key(|&(at, waiting, holding)| (at, -waiting, -holding));
            let (mut waiting, mut holding, mut idle_since) = (0, 0, None);
            for (at, more_waiting, more_holding) in changes {
                // Each set in a name's queue may need a round trip to find another name reserved.
                let queued = match (scenario.lock, scenario.names) {
                    (Lock::Sets(_), Names::Shared(names))
                        if self.is_burst() && self.has_queue() =>
                    {
                        f64::from(waiting) / names as f64
                    }
                    _ => 0.0,
                };
                let bound = bound.max(scenario.request_time().mul_f64(queued))
                    + poll.mul_f64(f64::from(waiting));
                let is_long = |calm: &Range<Duration>, since: Duration| {
                    let idle = at.min(calm.end).saturating_sub(since.max(calm.start));
                    idle > bound
                };
                if let Some(since) = idle_since
                    && self.calm.iter().any(|calm| is_long(calm, since))
                {
                    return Some(format!("{name} was free and wanted from {since:?} to {at:?}"));
                }
                (waiting, holding) = (waiting + more_waiting, holding + more_holding);
                idle_since = (waiting > 0 && holding == 0).then(|| idle_since.unwrap_or(at));
            }
        }
        None
    }

    fn has_queue(&self) -> bool {
        self.scenario.has_queue() && self.scenario.patience != Patience::OneAttempt
    }

    /// Iterates over the calls that start and end while the store is healthy.
    fn calm_calls(&self) -> impl Iterator<Item = &Call> {
        self.calls.iter().filter(|call| {
            let end = call.result.as_ref().map_or(call.started, |(at, _)| *at);
            self.calm.iter().any(|calm| calm.contains(&call.started) && calm.contains(&end))
        })
    }

    /// Checks that a mutex serves the tasks of each client in order.
    fn order(&self) -> Option<String> {
        let is_ordered = matches!(self.scenario.lock, Lock::Mutex | Lock::StrictMutex);
        let is_judged = |call: &&Call| is_ordered && self.has_queue() && call.request.group == 0;
        // The earlier calls of each client for each name, in the order of their grants.
        let mut queues = BTreeMap::<_, Vec<&Call>>::new();
        self.calm_calls().filter(is_judged).filter(|call| call.grant().is_some()).find_map(|call| {
            let queue = queues.entry((call.request.client, &call.request.names)).or_default();
            let place = queue.partition_point(|it| it.grant() < call.grant());
            queue.insert(place, call);

            let overtaken = queue.get(place + 1)?;
            Some(format!("{call:?} overtook {overtaken:?}"))
        })
    }

    /// Checks that each looping task gets its turn before the others have had very many.
    fn overtaking(&self) -> Option<String> {
        let Arrivals::Loop { tasks, .. } = self.scenario.arrivals else { return None };
        let turns = match self.scenario.lock {
            _ if !self.has_queue() || self.scenario.names == Names::Private => return None,
            Lock::BargingMutex | Lock::Registry | Lock::Sets(_) => return None,
            // A client passes its lease on many times in one turn.
            Lock::Mutex | Lock::AllOf | Lock::Nested => 100,
            _ => 15,
        };
        let calls = || self.calls.iter().filter(|call| call.request.group == 0);
        let mut grants: Vec<_> = calls().filter(|call| call.grant().is_some()).collect();
        grants.sort_by_key(|call| call.grant());
        calls().find_map(|call| {
            let from = call.started.max(self.calm[1].start);
            let to = call.result.as_ref().map_or(self.outcomes.stopped, |(at, _)| *at);
            let first = grants.partition_point(|other| other.granted_at() <= Some(from));
            let later = grants[first..].iter().take_while(|other| other.granted_at() < Some(to));
            let conflicts = |other: &&&Call| {
                other.request.names.iter().any(|name| call.request.names.contains(name))
            };
            let count = later.filter(conflicts).count();
            (count > turns * tasks as usize).then(|| format!("{count} grants overtook {call:?}"))
        })
    }

    fn closing(&self) -> Option<String> {
        if !self.scenario.closes {
            return None;
        }

        // A call can first finish its pause, which lasts up to 2 s, or 16 round trips on a quorum.
        let closed = self.outcomes.stopped;
        let latest = closed + ms(2_000) + self.round_trip() * 20;
        let late = self.calls.iter().find(|call| self.wait_of(call).end > latest)?;
        Some(format!("{late:?} went on after its client was closed at {closed:?}"))
    }

    fn answers(&self) -> Option<String> {
        if self.defeats_single_attempts() || self.is_burst() {
            return None;
        }
        let is_private = self.scenario.names == Names::Private;
        let is_wrong = |call: &&Call| match call.result {
            Some((_, Outcome::Failed(_))) => true,
            Some((_, Outcome::Busy | Outcome::Cancelled)) => is_private,
            _ => false,
        };
        // Looping tasks can ask for more than a slow server can do.
        let is_loaded = matches!(self.scenario.link.service, Service::OneByOne(it) if it > ms(1))
            && matches!(self.scenario.arrivals, Arrivals::Loop { tasks, .. } if tasks > 8);
        let last =
            self.calm_calls().filter(|call| !is_loaded && self.periods[1].contains(&call.started));
        last.into_iter().find(is_wrong).map(|call| format!("{call:?}"))
    }
}
