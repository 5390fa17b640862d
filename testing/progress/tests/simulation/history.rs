//! Records the calls of a run, and checks exclusion and token order as they are granted.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    call::{Access, Holds, Request},
    checks::{Check, Violation},
};

#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) request: Request,
    pub(crate) started: Duration,
    /// When and how the wait ended.
    pub(crate) result: Option<(Duration, Outcome)>,
    /// When the hold ended, and whether it was still valid.
    pub(crate) ended: Option<(Duration, bool)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The number of earlier grants.
    Granted(usize),
    Busy,
    Cancelled,
    Failed(String),
}

impl Call {
    pub(crate) fn granted_at(&self) -> Option<Duration> {
        self.grant().map(|(at, _)| at)
    }

    /// Returns the time and number of the grant.
    pub(crate) fn grant(&self) -> Option<(Duration, usize)> {
        match self.result {
            Some((at, Outcome::Granted(number))) => Some((at, number)),
            _ => None,
        }
    }
}

#[derive(Default)]
pub(crate) struct History {
    pub(crate) calls: Vec<Call>,
    pub(crate) violations: Vec<Violation>,
    grants: usize,
    /// The guards of each call that holds its lock.
    holds: BTreeMap<usize, Holds>,
    holders: BTreeMap<String, Vec<usize>>,
    fencing_tokens: BTreeMap<String, u64>,
}

impl History {
    /// Records the start of a call and returns its index.
    pub(crate) fn start(&mut self, request: Request, now: Duration) -> usize {
        let number = self.calls.len();
        self.calls.push(Call { request, started: now, result: None, ended: None });
        number
    }

    pub(crate) fn grant(&mut self, call: usize, holds: Holds, now: Duration) {
        self.calls[call].result = Some((now, Outcome::Granted(self.grants)));
        self.grants += 1;
        let token =
            holds.first().and_then(|hold| hold.fencing_token()).filter(|_| holds.len() == 1);
        self.holds.insert(call, holds);
        let Request { names, access, .. } = self.calls[call].request.clone();
        if access == Access::Meet || !self.is_valid(call) {
            return;
        }
        for name in names {
            let others = self.holders.get(&name).into_iter().flatten();
            let others: Vec<_> = others.filter(|other| self.is_valid(**other)).collect();
            let is_shared = others.iter().all(|other| self.calls[**other].request.access == access);
            let room = match access {
                Access::Exclusive => 1,
                Access::Permit(limit) => limit as usize,
                _ => usize::MAX,
            };
            if !is_shared || others.len() >= room {
                let what = format!("call {call} got {name} at {now:?}, beside {others:?}");
                self.violations.push((Check::Exclusion, what));
            }
            if token.is_some_and(|it| self.fencing_tokens.insert(name.clone(), it) >= token) {
                let what = format!("call {call} got an old fencing token for {name}");
                self.violations.push((Check::Exclusion, what));
            }
            self.holders.entry(name).or_default().push(call);
        }
    }

    fn is_valid(&self, call: usize) -> bool {
        self.holds.get(&call).is_some_and(|holds| holds.iter().all(|hold| hold.is_valid()))
    }

    /// Records the end of a hold and returns its guards.
    pub(crate) fn end(&mut self, call: usize, now: Duration) -> Holds {
        self.calls[call].ended = Some((now, self.is_valid(call)));
        for name in &self.calls[call].request.names {
            if let Some(holders) = self.holders.get_mut(name) {
                holders.retain(|holder| *holder != call);
            }
        }
        self.holds.remove(&call).unwrap_or_default()
    }
}
