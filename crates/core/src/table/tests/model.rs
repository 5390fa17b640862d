//! A naive model that keeps every lease granted for each name, and replies based on the latest. It
//! has no records, states or retention period.

use std::{collections::BTreeMap, string::String, vec::Vec};

use proptest::prelude::*;

use super::{
    operations::{Operation, Reply, Step, cases, format_steps, steps},
    support::*,
};
use crate::{
    Exchanged, Forced, Healed, NotHeld, Novelty, Raised, Refusal, Released, Renewed, Retain,
    Shortened,
};

/// A lease that was granted at some time.
struct PastLease {
    token: Token,
    end: u64,
    released: bool,
}

#[derive(Default)]
struct History {
    leases: BTreeMap<LockName, Vec<PastLease>>,
    now: u64,
}

impl History {
    fn last(&self, at: &LockName) -> Option<&PastLease> {
        self.leases.get(at)?.last()
    }

    fn live(&self, at: &LockName) -> Option<&PastLease> {
        self.last(at).filter(|lease| !lease.released && lease.end > self.now)
    }

    fn all_live_for(&self, names: &Names, token: Token) -> bool {
        names.iter().all(|at| self.live(at).is_some_and(|lease| lease.token == token))
    }

    fn any_known(&self, names: &Names, token: Token) -> bool {
        names.iter().any(|at| self.last(at).is_some_and(|lease| lease.token == token))
    }

    fn not_held_reason(&self, names: &Names, token: Token) -> Option<NotHeld> {
        let missing = |at: &&LockName| self.live(at).is_none_or(|lease| lease.token != token);
        names.iter().find(missing).map(|at| match self.last(at) {
            None => NotHeld::Absent,
            Some(lease) if lease.token != token => NotHeld::Taken,
            Some(lease) if lease.released => NotHeld::Released,
            Some(_) => NotHeld::Expired,
        })
    }

    fn grant(&mut self, names: &Names, token: Token, span: Duration) {
        let end = self.after(span);
        for at in names {
            let lease = PastLease { token, end, released: false };
            self.leases.entry(at.clone()).or_default().push(lease);
        }
    }

    fn after(&self, span: Duration) -> u64 {
        self.now + u64::try_from(span.as_micros()).expect("a short ttl")
    }

    fn each_last(&mut self, names: &Names, change: impl Fn(&mut PastLease)) {
        for at in names {
            if let Some(lease) = self.leases.get_mut(at).and_then(|list| list.last_mut()) {
                change(lease);
            }
        }
    }

    /// Applies a step, and returns the expected reply without fencing tokens.
    fn apply(&mut self, step: &Step, now: StoreNow) -> Option<String> {
        self.now = now.lease.as_micros();
        let (names, token, span) = (&step.names, step.token, step.ttl.as_duration());
        let too_far = |offset: &Option<i64>| offset.is_some_and(|offset| offset > 10_000_000);
        Some(match &step.operation {
            Operation::Acquire { floor, proposed, deadline } => {
                let late = deadline.is_some_and(|offset| offset < 0);
                if self.all_live_for(names, token) {
                    "again".into()
                } else if self.any_known(names, token) {
                    format!("{:?}", Refusal::TokenRetired)
                } else if late {
                    format!("{:?}", Refusal::DeadlinePassed)
                } else if let Some(at) = names.iter().find(|at| self.live(at).is_some()) {
                    format!("busy {at}")
                } else if too_far(floor) || too_far(proposed) {
                    format!("{:?}", Refusal::FenceAhead)
                } else {
                    self.grant(names, token, span);
                    "granted".into()
                }
            }
            Operation::Renew => self.move_expiry(names, token, span, u64::max),
            Operation::Shorten => self.move_expiry(names, token, span, u64::min),
            Operation::Release => self.release(names, token),
            Operation::Exchange { to } => {
                if self.all_live_for(names, *to) {
                    return Some("again".into());
                }
                if self.any_known(names, *to) {
                    return Some(format!("{:?}", Refusal::TokenRetired));
                }
                if let Some(why) = self.not_held_reason(names, token) {
                    return Some(format!("{why:?}"));
                }
                let end = self.after(span);
                for at in names {
                    let list = self.leases.get_mut(at).expect("the lease is live");
                    let end = list.last().map_or(end, |lease| lease.end.max(end));
                    list.push(PastLease { token: *to, end, released: false });
                }
                "granted".into()
            }
            Operation::Force => {
                let at = names.first();
                if self.live(at).is_none() {
                    return Some("free".into());
                }
                let now = self.now;
                self.each_last(&Names::one(at.clone()), |lease| lease.end = now);
                "removed".into()
            }
            Operation::Heal(offset) => {
                let released = |at: &LockName| {
                    self.last(at).is_some_and(|lease| lease.released && lease.token == token)
                };
                let others =
                    |at: &&LockName| self.live(at).is_some_and(|lease| lease.token != token);
                if names.iter().any(released) {
                    format!("{:?}", Refusal::TokenRetired)
                } else if let Some(at) = names.iter().find(others) {
                    format!("busy {at}")
                } else if too_far(offset) {
                    format!("{:?}", Refusal::FenceAhead)
                } else {
                    for at in names {
                        if self.live(at).is_none() {
                            self.grant(&Names::one(at.clone()), token, span);
                        }
                    }
                    "healed".into()
                }
            }
            // The invariant tests cover fencing tokens.
            Operation::Raise(_) => {
                return self.not_held_reason(names, token).map(|why| format!("{why:?}"));
            }
            Operation::Plant | Operation::Delete => return None,
        })
    }

    fn move_expiry(
        &mut self,
        names: &Names,
        token: Token,
        span: Duration,
        pick: impl Fn(u64, u64) -> u64,
    ) -> String {
        if let Some(why) = self.not_held_reason(names, token) {
            return format!("{why:?}");
        }
        let end = self.after(span);
        self.each_last(names, |lease| lease.end = pick(lease.end, end));
        let left = |at| self.last(at).map_or(0, |lease| lease.end - self.now);
        // For a set, a renewal reports the minimum remaining time and a shorten the maximum.
        let least = names.iter().map(left).min().unwrap_or(0);
        let most = names.iter().map(left).max().unwrap_or(0);
        let remaining = if pick(0, 1) == 1 { least } else { most };
        format!("{remaining} us")
    }

    fn release(&mut self, names: &Names, token: Token) -> String {
        let mut worst = 0;
        for at in names {
            let severity = match self.last(at) {
                None => 1,
                Some(lease) if lease.token != token => 2,
                Some(lease) if lease.released || lease.end > self.now => 0,
                Some(_) => 1,
            };
            worst = worst.max(severity);
            if self.live(at).is_some_and(|lease| lease.token == token) {
                self.each_last(&Names::one(at.clone()), |lease| lease.released = true);
            }
        }
        ["held", "expired", "taken"][worst].into()
    }
}

/// Converts the table's reply to the model's format.
fn format_reply(reply: &Reply) -> Option<String> {
    let grant = |grant: &Grant| match grant.novelty {
        Novelty::Fresh => "granted",
        Novelty::Repeated => "again",
    };
    Some(match reply {
        Reply::Acquired(Acquired::Granted(given)) | Reply::Exchanged(Exchanged::Granted(given)) => {
            grant(given).into()
        }
        Reply::Acquired(Acquired::Busy(busy)) | Reply::Healed(Healed::Busy(busy)) => {
            format!("busy {}", busy.name)
        }
        Reply::Acquired(Acquired::Refused(why))
        | Reply::Exchanged(Exchanged::Refused(why))
        | Reply::Healed(Healed::Refused(why)) => format!("{why:?}"),
        Reply::Renewed(Renewed::NotHeld(why))
        | Reply::Shortened(Shortened::NotHeld(why))
        | Reply::Exchanged(Exchanged::NotHeld(why))
        | Reply::Raised(Raised::NotHeld(why)) => format!("{why:?}"),
        Reply::Renewed(Renewed::Extended { remaining, .. })
        | Reply::Shortened(Shortened::Shortened { remaining }) => {
            format!("{} us", remaining.as_micros())
        }
        Reply::Released(released) => match released {
            Released::Withdrawn => "withdrawn".into(),
            Released::Held => "held".into(),
            Released::Expired => "expired".into(),
            Released::Taken => "taken".into(),
        },
        Reply::Healed(Healed::Healed) => "healed".into(),
        Reply::Forced(Forced::Removed(_)) => "removed".into(),
        Reply::Forced(Forced::WasFree) => "free".into(),
        Reply::Raised(_) => return None,
        other => format!("{other:?}"),
    })
}

proptest! {
    #![proptest_config(cases())]

    #[test]
    fn table_matches_the_model(mut steps in steps(false)) {
        let (mut table, mut history) = (table(), History::default());
        let mut micros = 1_000_000_000;
        for index in 0..steps.len() {
            steps[index].retain = Retain::MAX;
            let step = &steps[index];
            micros += u64::try_from(step.pause.as_micros()).expect("a pause of seconds");
            let expected = history.apply(step, at(micros));
            let reply = step.apply(&mut table, at(micros));
            prop_assert_eq!(
                format_reply(&reply), expected, "{} after {}",
                describe(index, &reply), format_steps(&steps, index)
            );
        }
    }
}
