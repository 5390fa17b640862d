//! Acquires one or more names, or returns the grant that an earlier copy of the request created.

use super::{Records, Rules, is_held_by, longest, sharing};
use crate::{
    AcquireRequest, Acquired, Fence, FencingToken, Foreign, Grant, Kind, Novelty, QueueStorage,
    Record, RecordState, Refusal, StoreNow, StoreTime, Token,
};

impl Rules {
    /// Acquires all names or none. If requested, joins the queue of the first busy name.
    pub fn acquire(
        &self,
        records: &mut Records,
        lines: &mut dyn QueueStorage,
        request: &AcquireRequest,
        now: StoreNow,
    ) -> Acquired {
        if let Some(mut grant) = repeated(records, request.token, now) {
            grant.waiting = longest(records, lines);
            return Acquired::Granted(grant);
        }

        for (index, slot) in records.iter_mut().enumerate() {
            if let Some(kind) = sharing::other_kind(slot, lines, index, request.mode.kind(), now) {
                let name = request.names.as_slice()[index].clone();
                return Acquired::Foreign(Foreign::new(name, kind));
            }
        }
        if let Some(refusal) = refusal(records, request.token, request.deadline, now) {
            return Acquired::Refused(refusal);
        }

        if !request.mode.is_exclusive() {
            return match records {
                [slot] => self.join(slot, lines, request, now),
                _ => Acquired::Refused(Refusal::CrowdFull),
            };
        }

        if !request.barging {
            for (index, slot) in records.iter_mut().enumerate() {
                self.pass_on(slot, lines, index, Some(request.token), now);
            }
        }
        if let Some(index) = records.iter().position(|slot| blocks(slot, request, now)) {
            return self.wait(records, lines, index, request, now);
        }

        self.grant_all(records, lines, request, now)
    }

    /// Grants every name exclusively. The caller has checked that no holder is in the way.
    fn grant_all(
        &self,
        records: &mut Records,
        lines: &mut dyn QueueStorage,
        request: &AcquireRequest,
        now: StoreNow,
    ) -> Acquired {
        let Some(fence) = self.fence(records, request.floor, request.proposed, now) else {
            return Acquired::Refused(Refusal::FenceAhead);
        };

        let reserve = if records.len() == 1 { request.reserve } else { 0 };
        let reserve = reserve.min(AcquireRequest::MAX_RESERVE);
        let mut last_fence = None;
        if let Some(first) = fence.token() {
            let Some(last) = first.checked_add(reserve) else {
                return Acquired::Refused(Refusal::FenceAhead);
            };
            last_fence = Some(last);
        }

        let end = now.lease.saturating_add(request.ttl.as_duration());
        for (index, slot) in records.iter_mut().enumerate() {
            lines.remove(index, request.token);

            let previous = slot.as_ref().and_then(|record| record.fencing_token);
            let fencing_token = match fence {
                Fence::Token(_) => last_fence,
                // Store the floor too, so that a resent request gets the same fencing token.
                Fence::Behind(_) | Fence::None => previous.max(request.floor),
            };
            *slot = Some(Record {
                kind: Kind::Lock,
                state: RecordState::Held,
                token: Some(request.token),
                fencing_token,
                fence_by_token: matches!(fence, Fence::Token(_)),
                first_fence: fence.token(),
                listener: request.listener,
                revoked: false,
                unattended: request.unattended,
                end,
                forget_at: Record::forget_time(end, fencing_token, request.retain, now),
                metadata: request.metadata.clone(),
                crowd: None,
            });
        }

        let mut grant = Grant::new(fence, request.ttl.as_duration(), Novelty::Fresh);
        if last_fence != fence.token() {
            grant.last_fence = last_fence;
        }
        grant.waiting = longest(records, lines);
        Acquired::Granted(grant)
    }

    /// Returns whether the client's fencing tokens are within the allowed lead over the clock.
    pub(super) fn allows(&self, named: [Option<FencingToken>; 2], now: StoreNow) -> bool {
        named.into_iter().flatten().all(|token| self.fence_limit.allows(token, now.wall))
    }

    /// Returns the fencing token for a new grant, or `None` if the client's values are too far
    /// ahead or fencing tokens are exhausted.
    pub(super) fn fence(
        &self,
        records: &Records,
        floor: Option<FencingToken>,
        proposed: Option<FencingToken>,
        now: StoreNow,
    ) -> Option<Fence> {
        let previous = records.iter().flatten().filter_map(|record| record.fencing_token).max();
        if !self.allows([floor, proposed], now) {
            return None;
        }

        match proposed {
            None => FencingToken::mint(previous, floor, now.wall).map(Fence::Token),
            Some(proposed) => match previous.max(floor) {
                Some(highest) if proposed <= highest => Some(Fence::Behind(highest)),
                _ => Some(Fence::Token(proposed)),
            },
        }
    }
}

/// Returns the grant made by an earlier copy of this request, if it is still live on all names.
///
/// Its fencing token is usable only if this token wrote the same value to every name. Names that
/// were raised or healed separately need a higher one first.
pub(super) fn repeated(records: &Records, token: Token, now: StoreNow) -> Option<Grant> {
    if !records.iter().all(|slot| is_held_by(slot, token, now)) {
        return None;
    }

    if let [Some(record)] = records
        && let Some(share) = record.live_share(token, now)
    {
        let fence = share.fencing_token.map_or(Fence::None, Fence::Token);
        let remaining = share.end.saturating_since(now.lease);
        return Some(Grant::new(fence, remaining, Novelty::Repeated));
    }

    let held = || records.iter().flatten();
    let remaining = held().map(|record| record.end.saturating_since(now.lease)).min()?;

    let highest = held().filter_map(|record| record.fencing_token).max();
    let wrote_highest =
        held().all(|record| record.fence_by_token && record.fencing_token == highest);
    let own = held().find_map(Record::own_fence);
    let fence = match (highest, own) {
        (Some(_), Some(own)) if wrote_highest => Fence::Token(own),
        (Some(highest), _) => Fence::Behind(highest),
        (None, _) => Fence::None,
    };

    let mut grant = Grant::new(fence, remaining, Novelty::Repeated);
    let has_range = wrote_highest && highest != own;
    if has_range {
        grant.last_fence = highest;
    }
    Some(grant)
}

/// Returns the reason to refuse a new grant, if any.
pub(super) fn refusal(
    records: &Records,
    token: Token,
    deadline: Option<StoreTime>,
    now: StoreNow,
) -> Option<Refusal> {
    // A known token that does not hold all names has lost or released some, so this must be a
    // delayed copy of its request.
    if records.iter().flatten().any(|record| knows(record, token, now)) {
        return Some(Refusal::TokenRetired);
    }
    if deadline.is_some_and(|deadline| now.lease > deadline) {
        return Some(Refusal::DeadlinePassed);
    }
    None
}

/// Returns whether the record shows that `token` holds or has held the name.
fn knows(record: &Record, token: Token, now: StoreNow) -> bool {
    let is_spent = record.crowd.as_ref().is_some_and(|crowd| crowd.spent.contains(&token));
    let held_alone = record.token == Some(token) && !record.is_reserved_for(token, now);
    // An expired share's token counts as forgotten, even if the share is not yet removed.
    is_spent || record.live_share(token, now).is_some() || held_alone
}

/// Returns whether another holder of this name is in the way of an exclusive request.
fn blocks(slot: &Option<Record>, request: &AcquireRequest, now: StoreNow) -> bool {
    let Some(record) = slot else { return false };
    record.is_live(now)
        && !record.is_reserved_for(request.token, now)
        && !is_replaced(record, request)
}

/// Returns whether the request takes over this record's exclusive holder.
fn is_replaced(record: &Record, request: &AcquireRequest) -> bool {
    let named = |token: Token| request.replaces.iter().any(|old| old.reveal() == token.to_hex());
    record.state == RecordState::Held && record.token.is_some_and(named)
}
