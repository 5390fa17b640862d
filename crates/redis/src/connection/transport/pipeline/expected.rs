//! The reply that each request must receive. Any other reply closes the connection.

use redis::{PushKind, Value};

use super::bundle::Bundle;
use crate::{
    error::Broken,
    protocol::{command::Command, envelope::Tag},
};

/// What a request accepts as its reply, besides an error.
pub(super) enum Expected {
    /// The result of the script call with this tag.
    Script(Tag),
    /// The results of a batch, under this tag.
    Bundle(Tag, Box<Bundle>),
    /// A value of the type that the command returns.
    Type(fn(&Value) -> bool),
    /// The push message that confirms a change of subscription.
    Confirmation(Box<(PushKind, Vec<u8>)>),
    /// The reply to the `HELLO` that follows a `SUNSUBSCRIBE`.
    ///
    /// The push message cannot serve as the reply here. When the channel's slot moves, the server
    /// sends the same message unprompted, and then also rejects the command.
    Marker { was_rejected: bool },
}

impl Expected {
    pub(super) fn of(request: &Command) -> Self {
        if let Some(tag) = request.tag {
            return Self::Script(tag);
        }

        let mut words = request.words();
        let name = words.next().unwrap_or_default();
        let mut confirmation = |kind| {
            let channel = words.next().unwrap_or_default().to_vec();
            Self::Confirmation(Box::new((kind, channel)))
        };

        match name {
            b"SUBSCRIBE" => confirmation(PushKind::Subscribe),
            b"SSUBSCRIBE" => confirmation(PushKind::SSubscribe),
            b"UNSUBSCRIBE" => confirmation(PushKind::Unsubscribe),
            b"SUNSUBSCRIBE" => Self::Marker { was_rejected: false },
            b"ASKING" => Self::Type(|value| *value == Value::Okay),
            // `SET` is always sent with its `GET` option.
            b"SET" | b"GET" => {
                Self::Type(|value| matches!(value, Value::Nil | Value::BulkString(_)))
            }
            b"PUBLISH" | b"SPUBLISH" | b"WAIT" | b"DELEX" | b"DELIFEQ" => {
                Self::Type(|value| matches!(value, Value::Int(_)))
            }
            b"SCAN" | b"TIME" | b"ROLE" | b"WAITAOF" => {
                Self::Type(|value| matches!(value, Value::Array(_)))
            }
            _ => Self::Type(|_| true),
        }
    }

    /// Checks a reply and returns its result, or `None` if the request expects a further reply.
    pub(super) fn check(&mut self, reply: Value) -> Result<Option<Value>, Broken> {
        let is_expected = match (self, &reply) {
            (Self::Script(tag) | Self::Bundle(tag, _), _) => {
                let value = tag.open(reply).ok_or(Broken::Malformed)?;
                return Ok(Some(value));
            }
            (Self::Marker { was_rejected }, Value::ServerError(error))
                if !*was_rejected && matches!(error.code(), "MOVED" | "ASK" | "CLUSTERDOWN") =>
            {
                *was_rejected = true;
                return Ok(None);
            }
            (Self::Marker { .. }, reply) => matches!(reply, Value::Map(_)),
            (_, Value::ServerError(_)) => true,
            (Self::Type(fits), reply) => fits(reply),
            (Self::Confirmation(_), reply) => matches!(reply, Value::Push { .. }),
        };

        if is_expected { Ok(Some(reply)) } else { Err(Broken::Malformed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_accepts_one_redirection_and_then_only_a_map() {
        let value = |text: &str| redis::parse_redis_value(text.as_bytes()).expect("valid RESP");
        let marker = || Expected::of(&Command::new("SUNSUBSCRIBE"));
        for reply in ["-ERR unknown command\r\n", "-NOPERM no\r\n", "_\r\n", "*1\r\n+g\r\n"] {
            assert_eq!(marker().check(value(reply)), Err(Broken::Malformed), "{reply}");
        }
        let mut marker = marker();
        assert_eq!(marker.check(value("-MOVED 1 host:1\r\n")), Ok(None));
        assert_eq!(marker.check(value("-MOVED 1 host:1\r\n")), Err(Broken::Malformed));
    }
}
