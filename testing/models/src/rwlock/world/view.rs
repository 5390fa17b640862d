//! Encodes the relevant state as numbers, so that states that differ only in absolute time are
//! equal.

use std::time::Duration;

use fencelock_core::{Acquired, Downgraded, StoreTime, Wakeup};

use super::{Connection, World};
use crate::{
    common::{encode_record, encode_token, micros},
    rwlock::client::{Client, Phase, Reply},
};

impl World {
    /// Encodes the relevant state. Times are relative to the present, and clamped once they are too
    /// old to matter.
    pub(super) fn view(&self) -> Vec<u64> {
        let mut view = Vec::with_capacity(24 * self.clients.len());
        let flags = [self.went_back, self.came_back, self.left_out, self.refused_late];
        view.extend(flags.map(u64::from));
        view.extend([self.losses, self.crashes, self.idle_ticks].map(u64::from));
        view.extend([self.last_writer, self.last_started]);
        view.extend(self.released.iter().copied().map(u64::from));
        self.view_table(&mut view);
        for (client, connection) in self.clients.iter().zip(&self.connections) {
            view.push(u64::MAX);
            self.view_client(&mut view, client);
            self.view_wire(&mut view, connection);
        }
        view
    }

    fn view_table(&self, view: &mut Vec<u64>) {
        let left = |end: StoreTime| micros(end.saturating_since(self.now));
        if let Some(record) = self.table.record(&self.name) {
            view.extend(encode_record(record, self.now));
            if let Some(holders) = &record.crowd {
                for share in &holders.shares {
                    let fence = share.fencing_token.map_or(0, |token| token.as_u64());
                    view.extend([encode_token(share.token), fence, left(share.end)]);
                }
                view.push(u64::MAX - 1);
                view.extend(holders.spent.iter().copied().map(encode_token));
            }
        }
        view.push(u64::MAX - 2);
        for place in self.table.wait_queue(&self.name) {
            let age = self.now.saturating_since(place.seen);
            view.extend([encode_token(place.token), micros(age.min(place.live + Client::TICK))]);
        }
    }

    fn view_client(&self, view: &mut Vec<u64>, client: &Client) {
        let until = |end: StoreTime| micros(end.saturating_since(self.now));
        let since = |start: StoreTime| micros(self.now.saturating_since(start).min(LONG_AGO));
        view.extend(match client.phase {
            Phase::Idle => [0, 0],
            Phase::Waiting => [1, 0],
            Phase::Holding { deadline, reads } => [2 + u64::from(reads), until(deadline)],
            Phase::Between { deadline } => [4, until(deadline)],
            Phase::Leaving => [5, 0],
            Phase::Done => [6, 0],
            Phase::Dead => [7, 0],
        });
        view.push(u64::from(client.started_by_message));
        if client.is_over() {
            return;
        }
        if let Some((operation, sent)) = client.pending {
            view.extend([1, operation as u64, since(sent)]);
        }
        if let Some((seen, sent)) = client.place {
            view.extend([2, since(seen), since(sent)]);
        }
        if let Some(timer) = client.timer {
            view.extend([3, until(timer)]);
        }
    }

    fn view_wire(&self, view: &mut Vec<u64>, connection: &Connection) {
        let since = |start: StoreTime| micros(self.now.saturating_since(start).min(LONG_AGO));
        if let Some(operation) = connection.request {
            view.extend([11, operation as u64]);
        }
        if let Some(operation) = connection.late {
            view.extend([12, operation as u64]);
        }
        if let Some(reply) = &connection.reply {
            view.push(13);
            view_reply(view, reply, since);
        }
        match connection.wakeup {
            Some(Wakeup::Granted(hand_off)) => {
                let fence = hand_off.fencing_token.map_or(0, |token| token.as_u64());
                view.extend([14, fence, since(hand_off.seen), since(hand_off.at)]);
            }
            // All other wakeups have the same effect: they trigger a poll.
            Some(_) => view.push(15),
            None => {}
        }
    }
}

fn view_reply(view: &mut Vec<u64>, reply: &Reply, since: impl Fn(StoreTime) -> u64) {
    match reply {
        Reply::Acquired(Acquired::Granted(grant), _) => {
            let fence = grant.fence.token().map_or(0, |token| token.as_u64());
            view.extend([1, fence, micros(grant.remaining)]);
        }
        Reply::Acquired(Acquired::Queued(queued), at) => {
            let left = queued.busy.holder.remaining.map_or(0, micros);
            view.extend([2, left, since(*at)]);
        }
        Reply::Acquired(..) => view.push(3),
        Reply::Downgraded(Downgraded::Shared { .. }) => view.push(4),
        Reply::Downgraded(_) => view.push(5),
        Reply::Released(_) => view.push(6),
    }
}

/// Ages are clamped to this, because all older leases and queue entries have expired.
const LONG_AGO: Duration = Duration::from_secs(10);
