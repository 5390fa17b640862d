//! The fixed-size messages between wrapper, watchdog and the child before its exec.
//!
//! ```text
//!   0        4        8                16
//!   | tag    | detail | value          |      little endian
//! ```
//!
//! Each message is one small write to a non-blocking stream socket. A partial message counts as a
//! closed connection. The child uses this between fork and exec, so nothing may allocate or panic.

use std::io;
use std::os::fd::AsFd;

use rustix::io::Errno;

use super::clock::{Clock, Deadline};

/// One encoded message.
type Packet = [u8; 16];

/// A message of the watchdog protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// Child to watchdog: its pid, which is also its group id, and the pid of its parent.
    Hello { pid: i32, parent: i32 },
    /// Watchdog to child: this pid is registered, so the child may exec.
    Watched(i32),
    /// Wrapper to watchdog: kill the group at this instant (`None`: only on end of file).
    KillAt(Option<Deadline>),
    /// Wrapper to watchdog: the command has ended; exit, or wait for the next one.
    Disarm,
    /// Watchdog to wrapper: ready for the next command.
    Idle,
    /// Watchdog to wrapper: the deadline has come and the group is being killed.
    Killing,
}

impl Message {
    /// Sends the message without waiting.
    pub(super) fn send(self, socket: impl AsFd) -> io::Result<()> {
        let packet = self.encode();
        let written = rustix::io::write(socket, &packet)?;
        if written == packet.len() { Ok(()) } else { Err(Errno::PIPE.into()) }
    }

    /// Receives a message if one is waiting. Fails if the connection is closed.
    pub(super) fn receive(socket: impl AsFd) -> io::Result<Option<Message>> {
        let mut packet: Packet = [0; 16];
        let length = match rustix::io::read(socket, &mut packet) {
            Ok(length) => length,
            Err(Errno::AGAIN) => return Ok(None),
            Err(error) => return Err(error.into()),
        };

        let message = packet.get(..length).and_then(Self::decode).ok_or(Errno::PIPE)?;
        Ok(Some(message))
    }

    fn encode(self) -> Packet {
        let (tag, detail, value) = match self {
            Message::Hello { pid, parent } => {
                (HELLO, parent.cast_unsigned(), u64::try_from(pid).unwrap_or(0))
            }
            Message::Watched(pid) => (WATCHED, 0, u64::try_from(pid).unwrap_or(0)),
            Message::KillAt(None) => (KILL_AT, 0, 0),
            Message::KillAt(Some(deadline)) => {
                let clock = match deadline.clock() {
                    Clock::Boottime => BOOTTIME,
                    Clock::Monotonic => MONOTONIC,
                };
                (KILL_AT, clock, deadline.at_ns())
            }
            Message::Disarm => (DISARM, 0, 0),
            Message::Idle => (IDLE, 0, 0),
            Message::Killing => (KILLING, 0, 0),
        };

        let mut packet = [0; 16];
        let (header, value_bytes) = packet.split_at_mut(8);
        let (tag_bytes, detail_bytes) = header.split_at_mut(4);
        tag_bytes.copy_from_slice(&u32::to_le_bytes(tag));
        detail_bytes.copy_from_slice(&u32::to_le_bytes(detail));
        value_bytes.copy_from_slice(&u64::to_le_bytes(value));
        packet
    }

    /// Returns `None` for anything that [`Message::encode`] does not produce.
    fn decode(bytes: &[u8]) -> Option<Message> {
        let packet = Packet::try_from(bytes).ok()?;
        let [t0, t1, t2, t3, d0, d1, d2, d3, value @ ..] = packet;
        let tag = u32::from_le_bytes([t0, t1, t2, t3]);
        let detail = u32::from_le_bytes([d0, d1, d2, d3]);
        let value = u64::from_le_bytes(value);

        match (tag, detail) {
            (HELLO, parent) => {
                let pid = i32::try_from(value).ok()?;
                let parent = i32::try_from(parent).ok()?;
                Some(Message::Hello { pid, parent })
            }
            (WATCHED, 0) => i32::try_from(value).ok().map(Message::Watched),
            (KILL_AT, 0) => Some(Message::KillAt(None)),
            (KILL_AT, BOOTTIME) => {
                Some(Message::KillAt(Some(Deadline::new(Clock::Boottime, value))))
            }
            (KILL_AT, MONOTONIC) => {
                Some(Message::KillAt(Some(Deadline::new(Clock::Monotonic, value))))
            }
            (DISARM, 0) => Some(Message::Disarm),
            (IDLE, 0) => Some(Message::Idle),
            (KILLING, 0) => Some(Message::Killing),
            _ => None,
        }
    }
}

// "fl" and a number, so that a stray byte stream is not taken for a message.
const HELLO: u32 = 0x666c_0001;
const WATCHED: u32 = 0x666c_0002;
const KILL_AT: u32 = 0x666c_0003;
const DISARM: u32 = 0x666c_0004;
const KILLING: u32 = 0x666c_0005;
const IDLE: u32 = 0x666c_0006;
const BOOTTIME: u32 = 1;
const MONOTONIC: u32 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip() {
        for message in [
            Message::Hello { pid: 4_194_304, parent: 7 },
            Message::Watched(1),
            Message::KillAt(None),
            Message::KillAt(Some(Deadline::new(Clock::Boottime, u64::MAX))),
            Message::KillAt(Some(Deadline::new(Clock::Monotonic, 1))),
            Message::Disarm,
            Message::Idle,
            Message::Killing,
        ] {
            assert_eq!(Message::decode(&message.encode()), Some(message));
        }
    }

    #[test]
    fn invalid_packets_are_rejected() {
        let mut packet = Message::KillAt(None).encode();
        assert_eq!(Message::decode(&packet[..15]), None);
        assert_eq!(Message::decode(&[]), None);
        assert_eq!(Message::decode(&[0; 16]), None);
        packet[4] = 3;
        assert_eq!(Message::decode(&packet), None);
    }
}
