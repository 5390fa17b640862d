//! Combines the reports of several Sentinels into one decision. Does no I/O.

use std::time::Duration;

use fencelock_core::Moment;

use crate::error::Failure;

/// A host and a port.
pub(super) type Address = (String, u16);

/// How far a Sentinel has got with a failover that it leads. Later phases compare greater.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// No promotion is pending.
    Stable,
    /// A replica is about to be selected. Writes to the primary may be lost from now on.
    Selecting,
    /// This replica was selected. It can be used as soon as it reports the primary role, which is
    /// about a second before the Sentinel announces it.
    Promoting(Address),
}

/// One Sentinel's state of the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Report {
    /// The configuration epoch, or 0 if the Sentinel does not disclose it.
    pub(super) epoch: u64,
    pub(super) primary: Address,
    pub(super) phase: Phase,
}

/// One watched Sentinel.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) address: Address,
    added: Moment,
    /// The latest report and when it arrived.
    report: Option<(Report, Moment)>,
    /// When it last named a different primary than before.
    switched: Moment,
    /// The latest failure and its time. Cleared by the next report.
    pub(super) failure: Option<(Failure, Moment)>,
}

/// What all Sentinels have reported.
#[derive(Debug, Default)]
pub(super) struct View {
    pub(super) members: Vec<Member>,
    /// The server to use. `None` before the first report and while a replica is being selected.
    pub(super) primary: Option<Address>,
    /// Whether `primary` is a replica that is yet to be promoted.
    pub(super) is_promoting: bool,
    /// How long the fastest Sentinel took to report. The others get that much longer.
    latency: Option<Duration>,
}

impl View {
    /// How long a connection waits for a Sentinel's first report when others have replied. Only the
    /// leader knows of a running failover, so every Sentinel matters.
    const FIRST_REPORT: Duration = Duration::from_millis(400);
    const LATENCY_MAX: Duration = Duration::from_secs(2);
    /// How long the report of an unreachable Sentinel counts. The others need time to learn of its
    /// failover, but a Sentinel that died halfway must not block the client forever.
    const REPORT_TTL: Duration = Duration::from_secs(10);

    /// Adds a Sentinel. Returns `false` if it is already a member.
    pub(super) fn add(&mut self, address: &Address, now: Moment) -> bool {
        if self.member(address).is_some() {
            return false;
        }

        self.members.push(Member {
            address: address.clone(),
            added: now,
            report: None,
            switched: Moment::START,
            failure: None,
        });
        true
    }

    /// Records a Sentinel's report.
    pub(super) fn report(&mut self, from: &Address, report: Report, now: Moment) {
        let Some(member) = self.member(from) else { return };
        if member.report.as_ref().is_some_and(|(old, _)| old.primary != report.primary) {
            member.switched = now;
        }
        member.report = Some((report, now));

        let took = now.saturating_since(member.added).min(Self::LATENCY_MAX);
        let has_failed = member.failure.take().is_some();
        if self.latency.is_none() {
            self.latency = Some(if has_failed { Duration::ZERO } else { took });
        }

        self.decide();
    }

    /// Records that a Sentinel could not be queried.
    pub(super) fn fail(&mut self, from: &Address, failure: Failure, now: Moment) {
        let Some(member) = self.member(from) else { return };
        if let Some((_, reported_at)) = member.report
            && now.saturating_since(reported_at) >= Self::REPORT_TTL
        {
            member.report = None;
        }
        member.failure = Some((failure, now));
        self.decide();
    }

    /// Removes a Sentinel that has not reported for a long time. Returns `true` if it did.
    pub(super) fn remove_if_gone(&mut self, address: &Address, now: Moment) -> bool {
        let Some(member) = self.member(address) else { return false };

        let is_gone =
            member.report.is_none() && now.saturating_since(member.added) >= Self::REPORT_TTL;
        if is_gone {
            self.members.retain(|member| member.address != *address);
        }
        is_gone
    }

    /// Returns whether a Sentinel is reachable and all others have had time to reply.
    pub(super) fn is_complete(&self, now: Moment) -> bool {
        let patience = Self::FIRST_REPORT + self.latency.unwrap_or_default();

        let mut has_report = false;
        for member in self.members.iter().filter(|member| member.failure.is_none()) {
            if member.report.is_some() {
                has_report = true;
            } else if now.saturating_since(member.added) < patience {
                return false;
            }
        }
        has_report
    }

    /// Follows the newest configuration. Keeps the previous decision if there are no reports.
    fn decide(&mut self) {
        // `max_by_key` picks the last of equals, so `rev` lets the first Sentinel win a tie.
        // Everything after the phase only matters if the Sentinels hide their epochs.
        let newest = self.reports().rev().max_by_key(|&(report, switched)| {
            let votes = self.reports().filter(|(other, _)| other.primary == report.primary).count();
            (report.epoch, &report.phase, switched, votes)
        });
        let Some((report, _)) = newest else { return };

        let is_promoting = matches!(report.phase, Phase::Promoting(_));
        self.primary = match &report.phase {
            Phase::Stable => Some(report.primary.clone()),
            Phase::Selecting => None,
            Phase::Promoting(replica) => Some(replica.clone()),
        };
        self.is_promoting = is_promoting;
    }

    /// Returns each report, with the time at which its Sentinel last named another primary.
    fn reports(&self) -> impl DoubleEndedIterator<Item = (&Report, Moment)> {
        self.members.iter().filter_map(|member| {
            let (report, _) = member.report.as_ref()?;
            Some((report, member.switched))
        })
    }

    fn member(&mut self, address: &Address) -> Option<&mut Member> {
        self.members.iter_mut().find(|member| member.address == *address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error;

    const OLD: u16 = 10;
    const NEW: u16 = 11;
    const NOW: Moment = Moment::from_nanos(1);

    fn at(port: u16) -> Address {
        ("host".to_owned(), port)
    }

    fn report(view: &mut View, from: u16, epoch: u64, primary: u16, phase: Phase) -> Option<u16> {
        view.add(&at(from), NOW);
        view.report(&at(from), Report { epoch, primary: at(primary), phase }, NOW);
        view.primary.as_ref().map(|(_, port)| *port)
    }

    #[test]
    fn leader_outranks_sentinels_that_lag() {
        for new_epoch in [0, 1] {
            let view = &mut View::default();
            assert_eq!(report(view, 1, 0, OLD, Phase::Stable), Some(OLD));
            assert_eq!(report(view, 2, 0, OLD, Phase::Selecting), None);
            assert_eq!(report(view, 3, 0, OLD, Phase::Stable), None);
            assert_eq!(report(view, 2, 0, OLD, Phase::Promoting(at(NEW))), Some(NEW));
            assert_eq!(report(view, 2, new_epoch, NEW, Phase::Stable), Some(NEW));
            assert_eq!(report(view, 1, 0, OLD, Phase::Stable), Some(NEW));
        }
    }

    #[test]
    fn aborted_failover_returns_to_the_old_primary() {
        let view = &mut View::default();
        assert_eq!(report(view, 1, 0, OLD, Phase::Selecting), None);
        assert_eq!(report(view, 1, 0, OLD, Phase::Stable), Some(OLD));
    }

    #[test]
    fn dead_leader_blocks_only_until_its_report_expires() {
        let view = &mut View::default();
        report(view, 1, 0, OLD, Phase::Stable);
        report(view, 2, 0, OLD, Phase::Selecting);
        view.fail(&at(2), error::unreachable("", ""), NOW);
        assert_eq!(view.primary, None);
        view.fail(&at(2), error::unreachable("", ""), NOW.saturating_add(View::REPORT_TTL));
        assert_eq!(view.primary, Some(at(OLD)));
    }

    #[test]
    fn silent_sentinel_is_awaited_briefly() {
        let view = &mut View::default();
        view.add(&at(2), NOW);
        report(view, 1, 0, OLD, Phase::Stable);
        assert!(!view.is_complete(NOW));
        assert!(view.is_complete(NOW.saturating_add(View::FIRST_REPORT)));
    }
}
