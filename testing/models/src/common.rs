//! The network, identifiers and state encoding that the models share.

use std::time::Duration;

use fencelock_core::{
    FencingToken, ListenerId, LockName, Record, RecordState, StoreNow, StoreTime, Token,
};

/// The messages in flight between a client and the store.
#[derive(Clone, Debug)]
pub(crate) struct Connection<Request, Reply, Wakeup> {
    pub(crate) request: Option<Request>,
    /// The latest duplicated or abandoned request, which may execute at any time.
    pub(crate) late: Option<Request>,
    pub(crate) reply: Option<Reply>,
    pub(crate) wakeup: Option<Wakeup>,
}

impl<Request, Reply, Wakeup> Connection<Request, Reply, Wakeup> {
    pub(crate) const IDLE: Self = Self { request: None, late: None, reply: None, wakeup: None };

    pub(crate) fn is_busy(&self) -> bool {
        self.request.is_some() || self.reply.is_some()
    }

    pub(crate) fn send(&mut self, request: Request) {
        self.abandon_request();
        self.request = Some(request);
    }

    /// Discards the reply to the current request. An unexecuted request becomes `late`.
    pub(crate) fn abandon_request(&mut self) {
        self.late = self.request.take().or(self.late.take());
        self.reply = None;
    }
}

pub(crate) fn name() -> LockName {
    LockName::new("k").expect("a name within the limits")
}

/// Returns the store's time with a frozen wall clock, which makes fencing tokens a plain counter.
pub(crate) fn store_now(lease: StoreTime) -> StoreNow {
    StoreNow { lease, wall: StoreTime::from_micros(1) }
}

pub(crate) fn listener(client: usize) -> ListenerId {
    ListenerId::from_u64(u64::try_from(client).unwrap_or(u64::MAX))
}

pub(crate) fn token(client: usize, attempt: u8) -> Token {
    let mut bytes = [0; Token::BYTES];
    (bytes[0], bytes[1]) = (u8::try_from(client + 1).unwrap_or(u8::MAX), attempt);
    Token::from_bytes(bytes)
}

pub(crate) fn encode_token(token: Token) -> u64 {
    let bytes = token.as_bytes();
    u64::from(bytes[0]) * 256 + u64::from(bytes[1])
}

/// Encodes a record, except for its shares, with its expiry relative to `now`.
pub(crate) fn encode_record(record: &Record, now: StoreTime) -> [u64; 4] {
    let is_free = record.state == RecordState::Free;
    let left = if is_free { 0 } else { micros(record.end.saturating_since(now)) };
    let fence = record.fencing_token.map_or(0, FencingToken::as_u64);
    [record.state as u64, record.token.map_or(0, encode_token), fence, left]
}

pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
