//! Subscribes to and parses the wakeup messages published by `line.lua`.

use std::{sync::Arc, time::Duration};

use fencelock_core::{HandOff, Moment, Token, Wakeup};
use fencelock_store::{StoreError, Subscription, WakeupSink};

use crate::{
    connection::Subscriber,
    executor::Executor,
    protocol::reply::{DecodeError, Fields},
};

pub(crate) async fn listen(
    executor: &Executor,
    sink: Arc<dyn WakeupSink>,
    by: Moment,
) -> Result<Subscription, StoreError> {
    let subscriber = Arc::new(WakeupDecoder(sink));
    let (listener, listening) =
        executor.connections.listen(&executor.keys, subscriber, &executor.clock, by).await?;
    Ok(Subscription::new(listener, listening))
}

/// Decodes messages and forwards them to a sink.
struct WakeupDecoder(Arc<dyn WakeupSink>);

impl Subscriber for WakeupDecoder {
    fn on_message(&self, message: &[u8]) {
        match read(message) {
            Ok(wakeups) => {
                for wakeup in wakeups {
                    self.0.wake(wakeup);
                }
            }
            // Any client can publish here, and a wakeup is only a hint.
            Err(invalid) => {
                tracing::debug!(invalid = invalid.0, "ignoring an unrecognised wakeup message");
            }
        }
    }

    fn broken(&self) {
        self.0.broken();
    }
}

/// Decodes the wakeups in a message.
pub(crate) fn read(message: &[u8]) -> Result<Vec<Wakeup>, DecodeError> {
    let mut fields = Fields::of(message);
    let mut wakeups = Vec::with_capacity(2);
    while !fields.is_empty() {
        let letter = fields.letter()?;
        let hex = fields.take(Token::HEX_CHARACTERS)?;
        let token = Token::from_hex(hex)
            .map_err(|_| DecodeError("ignoring a wakeup message with an invalid token"))?;

        let wakeup = match letter {
            b'g' => Wakeup::Granted(hand_off(token, &mut fields)?),
            b't' => Wakeup::Turn(token),
            b'n' => {
                let micros_left = fields.time()?.as_micros();
                Wakeup::Next(token, Duration::from_micros(micros_left))
            }
            b'w' => Wakeup::Waiting(token),
            b'r' => Wakeup::Revoked(token),
            _ => return Err(super::UNKNOWN_CODE),
        };
        wakeups.push(wakeup);
    }
    Ok(wakeups)
}

fn hand_off(token: Token, fields: &mut Fields<'_>) -> Result<HandOff, DecodeError> {
    let seen = fields.time()?;
    let at = fields.time()?;
    let claim = fields.millis()?;

    let mut hand_off = HandOff::new(token, seen, at, claim);
    hand_off.fencing_token = fields.fencing_token()?;
    hand_off.last_fence = fields.fencing_token_other_than(hand_off.fencing_token)?;
    hand_off.waiting = fields.waiting()?;
    Ok(hand_off)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn message_of_two_parts_is_two_wakeups() {
        let (first, second) = (Token::from_bytes([1; 16]), Token::from_bytes([2; 16]));
        let text = |token: Token| token.reveal().to_string();
        let message = format!(
            "g{}{:016}{:016}{:08}{:016}{:016}{:08}n{}{:016}",
            text(first),
            1_000,
            2_000,
            500,
            7,
            9,
            3,
            text(second),
            500_000
        );
        let wakeups = read(message.as_bytes()).expect("well formed");
        let [Wakeup::Granted(hand_off), Wakeup::Next(next, left)] = wakeups[..] else {
            panic!("{wakeups:?}")
        };
        assert_eq!((hand_off.token, next, left), (first, second, Duration::from_millis(500)));
        assert_eq!(hand_off.seen.as_micros(), 1_000);
        assert_eq!(hand_off.at.as_micros(), 2_000);
        assert_eq!(hand_off.claim, Duration::from_millis(500));
        assert_eq!(hand_off.fencing_token.map(|token| token.as_u64()), Some(7));
        assert_eq!(hand_off.last_fence.map(|token| token.as_u64()), Some(9));
        assert_eq!(hand_off.waiting, 3);
        assert!(read(&message.as_bytes()[..message.len() - 1]).is_err(), "a digit is missing");
    }

    proptest! {
        #[test]
        fn no_message_causes_a_panic(message in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = read(&message);
        }
    }
}
