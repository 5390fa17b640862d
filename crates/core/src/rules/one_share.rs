//! An operator's actions against one shared holder, which leave the others alone.
//!
//! The holder is identified by the number of its grant, which is never issued again.

use super::Rules;
use crate::{FencingToken, QueueStorage, Record, RecordState, Retain, StoreNow, Wakeup};

impl Rules {
    /// Ends the shares with this number and admits waiters. Returns `false` if there are none.
    ///
    /// The tokens are not marked as spent, so their holders see an expiry rather than a release.
    pub fn force_release_share(
        &self,
        slot: &mut Option<Record>,
        lines: &mut dyn QueueStorage,
        number: FencingToken,
        retain: Retain,
        now: StoreNow,
    ) -> bool {
        let has_share =
            |it: &&mut Record| it.live_shares(now).any(|share| share.fencing_token == Some(number));
        let Some(record) = slot.as_mut().filter(has_share) else { return false };
        if let Some(crowd) = &mut record.crowd {
            crowd.shares.retain(|share| share.fencing_token != Some(number));
        }
        record.refresh(now);
        if record.state == RecordState::Free {
            record.forget_at = Record::forget_time(now.lease, record.fencing_token, retain, now);
        }
        self.pass_on(slot, lines, 0, None, now);
        true
    }

    /// Revokes the shares with this number. Returns `None` if there are none, and otherwise whether
    /// any is renewed and will therefore receive the request.
    pub fn revoke_share(
        &self,
        slot: &mut Option<Record>,
        lines: &mut dyn QueueStorage,
        number: FencingToken,
        now: StoreNow,
    ) -> Option<bool> {
        let shares = slot.as_mut()?.crowd.as_mut()?.shares.iter_mut();
        let mut is_attended = None;
        for share in shares.filter(|it| it.end > now.lease && it.fencing_token == Some(number)) {
            is_attended = is_attended.max(Some(!share.unattended));
            if !share.unattended {
                share.revoked = true;
                if let Some(listener) = share.listener {
                    lines.tell(listener, Wakeup::Revoked(share.token));
                }
            }
        }
        is_attended
    }
}
