//! The proxy's fault settings, its counters, and the decision for each frame.
//!
//! One mutex protects all state, so a decision and its bookkeeping are atomic. The only I/O is
//! closing sockets.

use std::collections::{BTreeMap, VecDeque};
use std::net::{Shutdown, TcpStream};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rustix::net::sockopt::set_socket_linger;

use super::links::Member;
use super::protocol::Protocol;
use crate::resp;

/// Handshake commands, which faults do not target by default.
const HANDSHAKE: [&str; 5] = ["HELLO", "AUTH", "SELECT", "CLIENT", resp::SCRIPT_PROBE];

/// Commands that are answered by pushes (RESP3) or by several replies (RESP2).
const SUBSCRIPTION: [&str; 6] =
    ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE"];

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) upstream: String,
    control: Mutex<Control>,
    changed: Condvar,
}

/// Delay and hold of one direction.
#[derive(Debug, Default)]
pub(super) struct Lane {
    pub(super) delay: Duration,
    pub(super) holding: bool,
    pub(super) held: u64,
}

#[derive(Debug, Default)]
pub(super) struct Control {
    pub(super) protocol: Protocol,
    /// The proxy's place in a network, if it belongs to one.
    pub(super) member: Option<Member>,
    pub(super) requests_lane: Lane,
    pub(super) replies_lane: Lane,
    pub(super) blackhole: bool,
    pub(super) drop_replies: bool,
    pub(super) aim: Vec<String>,
    /// Requests until the cut, that one included; 0 for none.
    pub(super) cut_in: u64,
    /// Requests until a connection goes silent, that one included; 0 for none.
    pub(super) silence_in: u64,
    /// Whether that request still reaches the server.
    pub(super) forwards_last: bool,
    pub(super) has_silenced: bool,
    /// The ports to replace in replies, each with its replacement.
    pub(super) ports: Vec<(String, String)>,
    pub(super) swallow_left: u64,
    pub(super) double_left: u64,
    pub(super) requests: u64,
    pub(super) connections: u64,
    pub(super) live: BTreeMap<u64, Live>,
}

/// An open connection.
#[derive(Debug)]
pub(super) struct Live {
    pub(super) client: TcpStream,
    pub(super) server: TcpStream,
    /// The action for each pending reply, in request order.
    reply_actions: VecDeque<ReplyAction>,
    subscribed: bool,
    /// Whether a request was dropped, after which none is forwarded.
    drops_requests: bool,
    /// Whether a reply was dropped, after which none is delivered.
    drops_replies: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplyAction {
    Deliver,
    /// Discards the first reply to a duplicated request.
    Skip,
    Swallow,
    Cut,
}

/// Which way a frame goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Request,
    Reply,
}

/// What to do with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Forward {
    Once,
    Twice,
    Never,
}

/// What to do with a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Deliver {
    Yes,
    No,
    Cut,
}

impl Shared {
    pub(super) fn new(upstream: &str) -> Self {
        Self { upstream: upstream.to_owned(), control: Mutex::default(), changed: Condvar::new() }
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Control) -> T) -> T {
        let outcome = change(&mut self.lock());
        self.changed.notify_all();
        outcome
    }

    pub(super) fn look<T>(&self, look: impl FnOnce(&Control) -> T) -> T {
        look(&self.lock())
    }

    /// Waits while a frame is delayed or held. Returns `false` if its connection closes meanwhile.
    pub(super) fn wait_turn(
        &self,
        id: u64,
        direction: Direction,
        arrived: Instant,
        name: &str,
    ) -> bool {
        let mut control = self.lock();
        let mut counted = false;
        let open = loop {
            if !control.live.contains_key(&id) {
                break false;
            }
            let concerned = direction == Direction::Reply || control.is_aimed_at(name);
            let lane = control.lane(direction);
            if concerned && lane.holding {
                if !counted {
                    lane.held += 1;
                    counted = true;
                }
                control = self.changed.wait(control).expect("not poisoned");
                continue;
            }
            let left = (arrived + lane.delay).saturating_duration_since(Instant::now());
            if left.is_zero() {
                break true;
            }
            control = self.changed.wait_timeout(control, left).expect("not poisoned").0;
        };
        if counted {
            control.lane(direction).held -= 1;
        }
        open
    }

    fn lock(&self) -> MutexGuard<'_, Control> {
        self.control.lock().expect("no panic under the proxy's lock")
    }
}

impl Control {
    pub(super) fn open(&mut self, id: u64, client: TcpStream, server: TcpStream) {
        let live = Live {
            client,
            server,
            reply_actions: VecDeque::new(),
            subscribed: false,
            drops_requests: false,
            drops_replies: false,
        };
        self.live.insert(id, live);
    }

    pub(super) fn close(&mut self, id: u64) {
        if let Some(live) = self.live.remove(&id) {
            live.close();
        }
    }

    /// Closes a connection so that its client gets a reset instead of the end of the stream.
    pub(super) fn reset(&mut self, id: u64) {
        let Some(live) = self.live.remove(&id) else { return };

        // The kernel sends the reset when the connection's threads have dropped the socket.
        // Shutting down the writing half too would send the end of the stream first.
        let _ = set_socket_linger(&live.client, Some(Duration::ZERO));
        let _ = live.client.shutdown(Shutdown::Read);
        let _ = live.server.shutdown(Shutdown::Both);
    }

    pub(super) fn close_all(&mut self) {
        for live in std::mem::take(&mut self.live).into_values() {
            live.close();
        }
    }

    pub(super) fn heal(&mut self) {
        let held = [self.requests_lane.held, self.replies_lane.held];
        self.requests_lane = Lane { held: held[0], ..Lane::default() };
        self.replies_lane = Lane { held: held[1], ..Lane::default() };
        (self.blackhole, self.drop_replies) = (false, false);
        (self.cut_in, self.silence_in, self.swallow_left, self.double_left) = (0, 0, 0, 0);
        self.aim.clear();
        let lost: Vec<u64> = self
            .live
            .iter()
            .filter(|(_, live)| live.drops_requests || live.drops_replies)
            .map(|(id, _)| *id)
            .collect();
        lost.into_iter().for_each(|id| self.close(id));
    }

    pub(super) fn is_aimed_at(&self, name: &str) -> bool {
        if self.aim.is_empty() {
            !HANDSHAKE.contains(&name)
        } else {
            self.aim.iter().any(|aimed| aimed == name)
        }
    }

    pub(super) fn count_request(&mut self, name: &str) {
        if self.is_aimed_at(name) {
            self.requests += 1;
        }
    }

    /// Decides whether to forward a request, and records the action for its reply.
    pub(super) fn decide_request(&mut self, id: u64, name: &str) -> Forward {
        let aimed = self.is_aimed_at(name);
        let Some(live) = self.live.get_mut(&id) else { return Forward::Never };
        if self.blackhole {
            (live.drops_requests, live.drops_replies) = (true, true);
        }
        if live.drops_requests {
            return Forward::Never;
        }
        if take_one(&mut self.silence_in) && self.silence_in == 0 {
            (live.drops_requests, live.drops_replies, self.has_silenced) = (true, true, true);
            return if self.forwards_last { Forward::Once } else { Forward::Never };
        }
        if self.protocol != Protocol::Resp {
            // Requests and replies do not pair up, so an action applies to the next reply.
            live.reply_actions.clear();
        }
        if SUBSCRIPTION.contains(&name) {
            live.subscribed = true;
            return Forward::Once;
        }
        if !aimed {
            live.reply_actions.push_back(ReplyAction::Deliver);
            return Forward::Once;
        }
        let doubled = take_one(&mut self.double_left);
        if doubled {
            live.reply_actions.push_back(ReplyAction::Skip);
        }
        let cut = self.cut_in == 1;
        self.cut_in = self.cut_in.saturating_sub(1);
        let swallow = take_one(&mut self.swallow_left);
        live.reply_actions.push_back(match (cut, swallow) {
            (true, _) => ReplyAction::Cut,
            (false, true) => ReplyAction::Swallow,
            (false, false) => ReplyAction::Deliver,
        });
        // No request after the cut is forwarded.
        live.drops_requests = cut;
        if doubled { Forward::Twice } else { Forward::Once }
    }

    /// Decides on one reply or push.
    pub(super) fn decide_reply(&mut self, id: u64, frame: &[u8]) -> Deliver {
        let silent = self.blackhole || self.drop_replies;
        let Some(live) = self.live.get_mut(&id) else { return Deliver::No };
        let action = if live.is_push(frame) {
            ReplyAction::Deliver
        } else {
            live.reply_actions.pop_front().unwrap_or(ReplyAction::Deliver)
        };
        live.drops_replies |= silent || action == ReplyAction::Swallow;
        match action {
            ReplyAction::Cut => Deliver::Cut,
            ReplyAction::Skip => Deliver::No,
            ReplyAction::Deliver | ReplyAction::Swallow if live.drops_replies => Deliver::No,
            ReplyAction::Deliver | ReplyAction::Swallow => Deliver::Yes,
        }
    }

    /// Replaces the ports in a reply. A port ends a line, and follows a colon or starts that line.
    pub(super) fn replace_ports(&self, frame: &mut [u8]) {
        if self.ports.is_empty() {
            return;
        }
        for line in frame.split_mut(|byte| *byte == b'\r') {
            let Some(port) = line.rsplit_mut(|byte| matches!(byte, b':' | b'\n')).next() else {
                continue;
            };
            if let Some((_, to)) = self.ports.iter().find(|(from, _)| from.as_bytes() == port) {
                port.copy_from_slice(to.as_bytes());
            }
        }
    }

    /// Returns whether the client should see the server's close, which an outage would hide.
    pub(super) fn shows_end(&self, id: u64) -> bool {
        !self.blackhole
            && !self.drop_replies
            && !self.live.get(&id).is_some_and(|live| live.drops_replies)
    }

    /// Returns whether the server should see the client's close.
    pub(super) fn forwards_end(&self, id: u64) -> bool {
        !self.blackhole && !self.live.get(&id).is_some_and(|live| live.drops_requests)
    }

    fn lane(&mut self, direction: Direction) -> &mut Lane {
        match direction {
            Direction::Request => &mut self.requests_lane,
            Direction::Reply => &mut self.replies_lane,
        }
    }
}

impl Live {
    fn close(&self) {
        // Either side may be closed already.
        let _ = self.client.shutdown(Shutdown::Both);
        let _ = self.server.shutdown(Shutdown::Both);
    }

    fn is_push(&self, frame: &[u8]) -> bool {
        if frame.first() == Some(&b'>') {
            return true;
        }
        // RESP2 has no pushes: a message is an array like any other.
        let first = || resp::bulk_elements(frame).ok()?.into_iter().next();
        self.subscribed
            && frame.first() == Some(&b'*')
            && first()
                .is_some_and(|kind| kind.ends_with(b"subscribe") || kind.ends_with(b"message"))
    }
}

fn take_one(left: &mut u64) -> bool {
    let any = *left > 0;
    *left = left.saturating_sub(1);
    any
}
