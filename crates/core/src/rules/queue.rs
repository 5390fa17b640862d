//! Queueing and hand-off between holders.
//!
//! An ended lease is handed over by the next operation on its name: usually the release, or a
//! waiter's poll if the holder died. That operation issues the fencing token, so tokens follow
//! queue order.

use core::time::Duration;

use crate::{
    AcquireRequest, Acquired, Delivery, FencingToken, HandOff, Kind, Mode, QueueEntry,
    QueueStorage, Queued, Record, RecordState, Refusal, SharedHolders, StoreNow, StoreTime, Token,
    Wakeup,
};

use super::{
    Records, Rules, busy,
    sharing::{self, claim_of, fits, other_limit, share_of, shared_fence},
};

/// The maximum number of dead waiters that one operation skips, to keep it short. The next
/// operation continues from there.
const MAX_PASSED_OVER: u32 = 1_000;

impl Rules {
    /// Hands an available name to the first waiter, unless that is `keep`: the caller, which is
    /// about to be granted it anyway.
    pub(super) fn pass_on(
        &self,
        slot: &mut Option<Record>,
        lines: &mut dyn QueueStorage,
        index: usize,
        keep: Option<Token>,
        now: StoreNow,
    ) {
        if let Some(record) = slot {
            record.refresh(now);
        }

        let mut joined = false;
        for _ in 0..MAX_PASSED_OVER {
            if is_held_alone(slot, now) {
                return;
            }

            let Some(place) = lines.first(index) else { return };
            if place.is_expired(now.lease) {
                lines.remove(index, place.token);
                continue;
            }
            if keep == Some(place.token) {
                return;
            }

            let is_open_latch =
                matches!(place.mode, Mode::Opening { .. }) && fits(slot, &place.mode, now);
            if is_open_latch || other_limit(slot, &place.mode).is_some() {
                // The waiter must poll, because the latch is open or its request is now refused.
                let _ = lines.offer(index, &place, Wakeup::Turn(place.token));
                lines.remove(index, place.token);
                continue;
            }

            if !fits(slot, &place.mode, now) {
                if joined {
                    announce(lines, index, left_for(slot, &place.mode, now), now);
                }
                return;
            }

            if place.barging {
                // A barging waiter gets no hand-off. The lock stays free for the next request.
                let delivery = lines.offer(index, &place, Wakeup::Turn(place.token));
                if delivery == Delivery::Perhaps {
                    return;
                }
                lines.remove(index, place.token);
                continue;
            }

            if place.mode.is_exclusive() {
                let is_done = hand_alone(slot, lines, index, place, now);
                if is_done {
                    return;
                }
            } else {
                match hand_share(slot, lines, index, &place, now) {
                    Handed::Over => joined = true,
                    Handed::ToNobody => {}
                    Handed::NoNumber => return,
                }
            }
        }
    }

    /// Handles a busy name, adding or refreshing a queue entry if the request has one.
    pub(super) fn wait(
        &self,
        records: &mut Records,
        lines: &mut dyn QueueStorage,
        index: usize,
        request: &AcquireRequest,
        now: StoreNow,
    ) -> Acquired {
        let mut busy = busy(records, index, &request.names, now);
        // Without a holder, as on a latch with no steps yet, there is no expiry to report.
        let live = records[index].as_ref().is_some_and(|record| record.is_live(now));
        busy.holder.remaining =
            if live { Some(left_for(&records[index], &request.mode, now)) } else { None };

        let Some(enqueue) = request.place else {
            busy.holder.waiting = lines.len(index);
            return Acquired::Busy(busy);
        };

        if !self.allows([request.floor, None], now) {
            return Acquired::Refused(Refusal::FenceAhead);
        }
        let known = lines.has(index, request.token);
        let length = lines.len(index);
        if !known && length >= self.max_waiting {
            return Acquired::Refused(Refusal::QueueFull);
        }

        let place = QueueEntry {
            token: request.token,
            is_set: records.len() > 1,
            listener: request.listener,
            seen: now.lease,
            live: enqueue.live,
            claim: enqueue.claim.min(request.ttl),
            retain: request.retain,
            metadata: request.metadata.clone(),
            binding: request.binding.clone(),
            floor: request.floor,
            reserve: if records.len() > 1 { 0 } else { request.reserve },
            barging: request.barging,
            mode: request.mode.clone(),
        };
        if place.is_set {
            let keeps = enqueue.keeps_reservations && !request.barging;
            self.move_set(records, lines, index, &place, keeps, now);
        }
        let position = lines.put(index, place);

        // Notify the holder of the first waiter, since it may be passing the lease locally.
        if length == 0
            && let Some(record) = &records[index]
            && let (Some(listener), Some(token)) = (record.listener, record.token)
        {
            lines.tell(listener, Wakeup::Waiting(token));
        }

        busy.holder.waiting = lines.len(index);
        Acquired::Queued(Queued::new(busy, position))
    }

    /// Removes a set's other queue entries when it waits at `index`, and gives up its reservations.
    /// If the set `keeps` them and comes from another name, it reserves all earlier names instead.
    fn move_set(
        &self,
        records: &mut Records,
        lines: &mut dyn QueueStorage,
        index: usize,
        place: &QueueEntry,
        keeps: bool,
        now: StoreNow,
    ) {
        let token = place.token;
        let reserves_earlier = keeps && comes_from_another_name(records, lines, index, token, now);

        for (other, slot) in records.iter_mut().enumerate() {
            if other == index {
                continue;
            }

            let mut has_left = lines.remove(other, token);
            if reserves_earlier && other < index {
                let is_live = slot.as_ref().is_some_and(|record| record.is_live(now));
                if !is_live {
                    let previous = slot.as_ref().and_then(|record| record.fencing_token);
                    *slot = Some(handed(place.clone(), previous, None, previous, now));
                    announce(lines, other, place.claim.as_duration(), now);
                }
                continue;
            }

            if let Some(record) = slot
                && record.is_reserved_for(token, now)
            {
                // Clear the token so that it is not retired. The set will retry with it.
                record.state = RecordState::Free;
                record.token = Some(Token::from_bytes([0; Token::BYTES]));
                has_left = true;
            }
            if has_left {
                // The set may have been at the head of the queue for an expired lease.
                self.pass_on(slot, lines, other, None, now);
            }
        }
    }
}

/// Returns whether a set has a reservation or a queue entry at a name other than `index`.
fn comes_from_another_name(
    records: &Records,
    lines: &mut dyn QueueStorage,
    index: usize,
    token: Token,
    now: StoreNow,
) -> bool {
    for (other, slot) in records.iter().enumerate() {
        if other == index {
            continue;
        }

        let is_reserved = slot.as_ref().is_some_and(|record| record.is_reserved_for(token, now));
        if is_reserved || lines.has(other, token) {
            return true;
        }
    }
    false
}

/// Returns whether the name is held exclusively or reserved.
fn is_held_alone(slot: &Option<Record>, now: StoreNow) -> bool {
    slot.as_ref().is_some_and(|record| record.is_live(now) && record.state != RecordState::Shared)
}

/// Returns how long a waiter can wait before polling: until the last lease expires for an exclusive
/// waiter, otherwise until the first one does.
fn left_for(slot: &Option<Record>, mode: &Mode, now: StoreNow) -> Duration {
    let Some(record) = slot else { return Duration::ZERO };
    let first_end = record.crowd.as_ref().and_then(SharedHolders::first_end);
    let end = if mode.is_exclusive() { record.end } else { first_end.unwrap_or(record.end) };
    end.saturating_since(now.lease)
}

/// Hands the name exclusively to the first waiter. Returns `true` if no further waiter should be
/// tried, because the hand-off succeeded or fencing tokens are exhausted.
fn hand_alone(
    slot: &mut Option<Record>,
    lines: &mut dyn QueueStorage,
    index: usize,
    place: QueueEntry,
    now: StoreNow,
) -> bool {
    let previous = slot.as_ref().and_then(|record| record.fencing_token);
    let Some((first, last)) = range(&place, previous, now) else { return true };

    let mut hand_off = HandOff::new(place.token, place.seen, now.lease, place.claim.as_duration());
    hand_off.fencing_token = first;
    if last != first {
        hand_off.last_fence = last;
    }
    hand_off.waiting = lines.len(index).saturating_sub(1);

    let wakeup = if place.is_set { Wakeup::Turn(place.token) } else { Wakeup::Granted(hand_off) };
    let told = lines.offer(index, &place, wakeup);
    lines.remove(index, place.token);
    if told == Delivery::Nobody {
        return false;
    }

    let left = place.claim.as_duration();
    *slot = Some(handed(place, previous, first, last, now));
    announce(lines, index, left, now);
    true
}

/// Adds the first waiter to the shared holders.
fn hand_share(
    slot: &mut Option<Record>,
    lines: &mut dyn QueueStorage,
    index: usize,
    place: &QueueEntry,
    now: StoreNow,
) -> Handed {
    let previous = slot.as_ref().and_then(|record| record.fencing_token);
    let same = shared_fence(slot, &place.mode);
    let fence = same.or_else(|| FencingToken::mint(previous, place.floor, now.wall));
    if fence.is_none() {
        return Handed::NoNumber;
    }

    let mut hand_off = HandOff::new(place.token, place.seen, now.lease, claim_of(place));
    hand_off.fencing_token = fence;
    hand_off.waiting = lines.len(index).saturating_sub(1);

    let told = lines.offer(index, place, Wakeup::Granted(hand_off));
    lines.remove(index, place.token);
    if told == Delivery::Nobody {
        return Handed::ToNobody;
    }

    let share = share_of(place, fence, now);
    sharing::add(slot, &place.mode, share, place.retain, now);
    Handed::Over
}

/// The result of handing a share to a waiter.
enum Handed {
    /// The waiter holds the share.
    Over,
    /// The waiter is gone and was skipped.
    ToNobody,
    /// There are no more fencing tokens.
    NoNumber,
}

/// Notifies the first waiter of the current lease's remaining time, so that it polls on expiry.
pub(super) fn announce(lines: &mut dyn QueueStorage, index: usize, left: Duration, now: StoreNow) {
    if let Some(next) = lines.first(index)
        && !next.is_expired(now.lease)
        && let Some(listener) = next.listener
    {
        lines.tell(listener, Wakeup::Next(next.token, left));
    }
}

/// Notifies the first waiter if the expiry moved earlier, because the shared holder with the
/// longest lease released it.
pub(super) fn announce_nearer(
    slot: &Option<Record>,
    lines: &mut dyn QueueStorage,
    index: usize,
    before: Option<StoreTime>,
    now: StoreNow,
) {
    let Some(record) = slot else { return };
    if record.state != RecordState::Shared {
        return;
    }

    let ends_sooner = before.is_some_and(|before| before > record.end);
    if ends_sooner
        && let Some(first) = lines.first(index)
        && first.mode.is_exclusive()
    {
        announce(lines, index, record.end.saturating_since(now.lease), now);
    }
}

/// Returns the first and last fencing tokens of a hand-off, or `None` if they are exhausted. A set
/// gets no new token, because it is granted later.
fn range(
    place: &QueueEntry,
    previous: Option<FencingToken>,
    now: StoreNow,
) -> Option<(Option<FencingToken>, Option<FencingToken>)> {
    if place.is_set {
        return Some((None, previous));
    }

    let first = FencingToken::mint(previous, place.floor, now.wall)?;
    let last = first.checked_add(place.reserve.min(AcquireRequest::MAX_RESERVE))?;
    Some((Some(first), Some(last)))
}

fn handed(
    place: QueueEntry,
    previous: Option<FencingToken>,
    first: Option<FencingToken>,
    last: Option<FencingToken>,
    now: StoreNow,
) -> Record {
    let end = now.lease.saturating_add(place.claim.as_duration());
    let fencing_token = last.or(previous);
    Record {
        kind: Kind::Lock,
        state: if place.is_set { RecordState::Reserved } else { RecordState::Held },
        token: Some(place.token),
        fencing_token,
        fence_by_token: first.is_some(),
        first_fence: first,
        listener: place.listener,
        revoked: false,
        unattended: false,
        end,
        forget_at: Record::forget_time(end, fencing_token, place.retain, now),
        metadata: place.metadata,
        crowd: None,
    }
}
