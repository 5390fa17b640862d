//! Operations on a held lease: renew, shorten, exchange the token, raise the fencing token and
//! heal.

use core::time::Duration;

use super::{Records, Rules, busy, grant, is_held_by, longest, not_held, queue, share, sharing};
use crate::{
    AcquireRequest, Binding, ExchangeRequest, Exchanged, Grant, HealRequest, Healed, Kind, Mode,
    Novelty, QueueStorage, RaiseFenceRequest, Raised, Record, RecordState, Refusal, RenewRequest,
    Renewed, Share, ShortenRequest, Shortened, StoreNow, StoreTime, Token,
};

impl Rules {
    /// Extends a lease. This never shortens a lease or revives an expired one.
    pub fn renew(
        &self,
        records: &mut Records,
        lines: &mut dyn QueueStorage,
        request: &RenewRequest,
        now: StoreNow,
    ) -> Renewed {
        if let Some(why) = not_held(records, request.token, now) {
            return Renewed::NotHeld(why);
        }

        let end = now.lease.saturating_add(request.ttl.as_duration());
        let mut remaining = Duration::MAX;
        let single = records.len() == 1;
        let mut revoked = false;
        let mut last_fence = None;

        for record in records.iter_mut().flatten() {
            if record.state == RecordState::Shared {
                let (left, is_share_revoked) = share::prolong(record, request, end, now);
                revoked |= is_share_revoked;
                remaining = remaining.min(left);
                continue;
            }

            record.end = record.end.max(end);
            let has_own_range = record.fence_by_token && record.first_fence.is_some();
            if single && has_own_range {
                self.widen(record, request.reserve, now);
                if record.fencing_token != record.first_fence {
                    last_fence = record.fencing_token;
                }
            }

            let forget_at =
                Record::forget_time(record.end, record.fencing_token, request.retain, now);
            record.forget_at = record.forget_at.max(forget_at);
            record.listener = request.listener.or(record.listener);
            record.unattended = request.unattended;

            revoked |= record.revoked;
            remaining = remaining.min(record.end.saturating_since(now.lease));
        }

        Renewed::Extended { remaining, last_fence, waiting: longest(records, lines), revoked }
    }

    /// Extends the reserved range of fencing tokens, unless it would end too far ahead of the
    /// clock.
    fn widen(&self, record: &mut Record, reserve: u32, now: StoreNow) {
        let reserve = reserve.min(AcquireRequest::MAX_RESERVE);
        if let Some(last) = record.fencing_token
            && let Some(wider) = last.checked_add(reserve)
            && self.fence_limit.allows(wider, now.wall)
        {
            record.fencing_token = Some(wider);
        }
    }

    /// Shortens a lease. This never extends it.
    pub fn shorten(
        &self,
        records: &mut Records,
        lines: &mut dyn QueueStorage,
        request: &ShortenRequest,
        now: StoreNow,
    ) -> Shortened {
        if let Some(why) = not_held(records, request.token, now) {
            return Shortened::NotHeld(why);
        }

        let end = now.lease.saturating_add(request.ttl.as_duration());
        let mut remaining = Duration::ZERO;
        for (index, record) in records.iter_mut().flatten().enumerate() {
            let left = if record.state == RecordState::Shared {
                share::shorten(record, request.token, end, now)
            } else {
                record.end = record.end.min(end);
                record.forget_at =
                    Record::forget_time(record.end, record.fencing_token, request.retain, now);
                record.end.saturating_since(now.lease)
            };
            remaining = remaining.max(left);

            // The first waiter's timer is still set to the old expiry.
            queue::announce(lines, index, left, now);
        }

        Shortened::Shortened { remaining }
    }

    /// Replaces a lease's token, creating a new grant with a higher fencing token.
    pub fn exchange_token(
        &self,
        records: &mut Records,
        request: &ExchangeRequest,
        now: StoreNow,
    ) -> Exchanged {
        if let Some(grant) = grant::repeated(records, request.to, now) {
            return Exchanged::Granted(grant);
        }
        if let Some(refusal) = grant::refusal(records, request.to, request.deadline, now) {
            return Exchanged::Refused(refusal);
        }
        if let Some(why) = not_held(records, request.from, now) {
            return Exchanged::NotHeld(why);
        }
        let Some(fence) = self.fence(records, request.floor, None, now) else {
            return Exchanged::Refused(Refusal::FenceAhead);
        };

        let end = now.lease.saturating_add(request.ttl.as_duration());
        let mut remaining = Duration::MAX;
        for record in records.iter_mut().flatten() {
            if record.state == RecordState::Shared {
                let left = share::exchange(record, request, fence, end, now);
                remaining = remaining.min(left);
                continue;
            }

            record.token = Some(request.to);
            record.fencing_token = fence.token();
            record.fence_by_token = true;
            record.first_fence = fence.token();
            record.listener = request.listener;
            record.unattended = false;
            record.end = record.end.max(end);
            record.forget_at =
                Record::forget_time(record.end, record.fencing_token, request.retain, now);
            record.metadata = request.metadata.clone();
            remaining = remaining.min(record.end.saturating_since(now.lease));
        }

        Exchanged::Granted(Grant::new(fence, remaining, Novelty::Fresh))
    }

    /// Writes a higher fencing token to a held lease.
    pub fn raise_fence(
        &self,
        records: &mut Records,
        request: &RaiseFenceRequest,
        now: StoreNow,
    ) -> Raised {
        if let Some(why) = not_held(records, request.token, now) {
            return Raised::NotHeld(why);
        }
        if !self.fence_limit.allows(request.fencing_token, now.wall) {
            return Raised::Refused(Refusal::FenceAhead);
        }

        let new = Some(request.fencing_token);
        for record in records.iter().flatten() {
            let by_token = match record.live_share(request.token, now) {
                Some(share) => share.fencing_token == new,
                None => record.fence_by_token,
            };
            let is_repeated = record.fencing_token == new && by_token;
            if let Some(current) = record.fencing_token
                && current >= request.fencing_token
                && !is_repeated
            {
                return Raised::Behind(current);
            }
        }

        for record in records.iter_mut().flatten() {
            if record.state == RecordState::Shared {
                share::raise(record, request);
                continue;
            }

            record.fencing_token = new;
            record.fence_by_token = true;
            record.first_fence = new;
            let fence_instant = StoreTime::from_micros(request.fencing_token.as_u64());
            record.forget_at = record.forget_at.max(fence_instant);
        }
        Raised::Raised
    }

    /// Restores a lease that the caller provably holds elsewhere, unless another holder has it
    /// here.
    pub fn heal(&self, records: &mut Records, request: &HealRequest, now: StoreNow) -> Healed {
        let deadline_passed = request.deadline.is_some_and(|deadline| now.lease > deadline);
        if deadline_passed {
            return Healed::Refused(Refusal::DeadlinePassed);
        }
        if records.iter().flatten().any(|record| was_released(record, request.token)) {
            return Healed::Refused(Refusal::TokenRetired);
        }

        let mode = request.owner.clone().map(Mode::Owned);
        let blocked =
            records.iter().position(|slot| blocks_heal(slot, request.token, mode.as_ref(), now));
        if let Some(index) = blocked {
            return Healed::Busy(busy(records, index, &request.names, now));
        }

        if let Some(token) = request.fencing_token
            && !self.fence_limit.allows(token, now.wall)
        {
            return Healed::Refused(Refusal::FenceAhead);
        }

        for slot in records.iter_mut() {
            if is_held_by(slot, request.token, now) {
                continue;
            }
            match &mode {
                Some(mode) => heal_hold(slot, mode, request, now),
                None => heal_alone(slot, request, now),
            }
        }
        Healed::Healed
    }
}

fn was_released(record: &Record, token: Token) -> bool {
    let released_share = record.crowd.as_ref().is_some_and(|crowd| crowd.spent.contains(&token));
    let released_alone = record.state == RecordState::Free && record.token == Some(token);
    released_share || released_alone
}

/// Returns whether another holder is in the way. `mode` is `None` for an exclusive lease.
fn blocks_heal(slot: &Option<Record>, token: Token, mode: Option<&Mode>, now: StoreNow) -> bool {
    let Some(record) = slot else { return false };
    if !record.is_live(now) {
        return false;
    }

    let is_ours = record.token == Some(token) || record.is_live_for(token, now);
    let can_share = mode.is_some_and(|mode| sharing::fits(slot, mode, now));
    !is_ours && !can_share
}

/// Restores an exclusive lease on one name.
fn heal_alone(slot: &mut Option<Record>, request: &HealRequest, now: StoreNow) {
    let previous = slot.as_ref().and_then(|record| record.fencing_token);
    let fencing_token = previous.max(request.fencing_token);
    let raises_fence = fencing_token != previous;
    let written_before = slot
        .as_ref()
        .is_some_and(|record| record.token == Some(request.token) && record.fence_by_token);
    let end = now.lease.saturating_add(request.ttl.as_duration());

    *slot = Some(Record {
        kind: Kind::Lock,
        state: RecordState::Held,
        token: Some(request.token),
        fencing_token,
        fence_by_token: raises_fence || written_before,
        first_fence: fencing_token,
        listener: None,
        revoked: false,
        unattended: false,
        end,
        forget_at: Record::forget_time(end, fencing_token, request.retain, now),
        metadata: request.metadata.clone(),
        crowd: None,
    });
}

/// Restores one hold of a re-entrant mutex.
fn heal_hold(slot: &mut Option<Record>, mode: &Mode, request: &HealRequest, now: StoreNow) {
    if let Some(record) = slot {
        record.refresh(now);
    }

    let share = Share {
        token: request.token,
        fencing_token: request.fencing_token,
        weight: 1,
        end: now.lease.saturating_add(request.ttl.as_duration()),
        listener: None,
        revoked: false,
        unattended: false,
        metadata: request.metadata.clone(),
        binding: Binding::Unbound,
    };
    sharing::add(slot, mode, share, request.retain, now);
}
