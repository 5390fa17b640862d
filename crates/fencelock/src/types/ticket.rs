//! Tickets, which carry the credentials to adopt, renew or release a detached lease.

#[cfg(feature = "serde")]
mod wire;

use std::{fmt, str::FromStr, sync::Arc};

use fencelock_core::{FencingToken, LockName, Names, Proof, Token, Ttl};

use super::Error;

/// The credentials of a lease that has no guard. Treat it as a secret: it is enough to release the
/// lock.
///
/// `Debug` shows only four characters of the token, while [`Ticket::to_text`] includes all of it.
///
/// The `serde` feature serialises the ticket with its secret. Human-readable formats use a
/// versioned map (`{"version":1,"names":["invoice:42"],"token":..}`), and others use the text form.
/// Unknown versions and fields are rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ticket {
    names: Names,
    token: Token,
    ttl: Ttl,
    fencing_token: Option<FencingToken>,
    /// The stored value, if it does not start with `token`. Present only in version 2.
    pub(crate) value: Option<Arc<Proof>>,
}

impl Ticket {
    pub(crate) fn new(
        names: Names,
        token: Token,
        ttl: Ttl,
        fencing_token: Option<FencingToken>,
    ) -> Self {
        Self { names, token, ttl, fencing_token, value: None }
    }

    /// Returns the format version: 2 for a chosen token in a redislock dialect, otherwise 1.
    ///
    /// A version 2 ticket includes the stored value, and its [token](Ticket::token) alone does not
    /// identify the lease.
    #[must_use]
    pub fn version(&self) -> u32 {
        if self.value.is_some() { 2 } else { 1 }
    }

    /// Returns the lock names.
    #[must_use]
    pub fn names(&self) -> &Names {
        &self.names
    }

    /// Returns the secret token that proves ownership of the lease.
    #[must_use]
    pub fn token(&self) -> Token {
        self.token
    }

    /// Returns the lease's TTL at the time the ticket was created.
    #[must_use]
    pub fn ttl(&self) -> Ttl {
        self.ttl
    }

    /// Returns the fencing token of the grant.
    #[must_use]
    pub fn fencing_token(&self) -> Option<FencingToken> {
        self.fencing_token
    }

    /// Encodes the ticket, including its secret, as one line of ASCII. Parse it with [`FromStr`].
    #[must_use]
    pub fn to_text(&self) -> String {
        let names: Vec<String> =
            self.names.iter().map(|name| hex::encode(name.as_bytes())).collect();
        let fencing_token = self.fencing_token.map_or(0, FencingToken::as_u64);
        let ttl = self.ttl.as_millis();
        let version = self.version();
        let names = names.join(",");
        let token = self.token.reveal();

        let text = format!("{PREFIX}{version}:{names}:{token}:{ttl}:{fencing_token}");
        match &self.value {
            Some(value) => format!("{text}:{}", hex::encode(value.reveal())),
            None => text,
        }
    }
}

/// Precedes the version in the text form.
const PREFIX: &str = "fencelock-ticket-";

fn parse_name(digits: &str) -> Option<LockName> {
    let bytes = hex::decode(digits).ok()?;
    LockName::new(bytes).ok()
}

fn parse_value(digits: &str) -> Option<Arc<Proof>> {
    let bytes = hex::decode(digits).ok()?;
    if bytes.is_empty() {
        return None;
    }
    Some(Arc::new(Proof::new(bytes)))
}

impl FromStr for Ticket {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // The text itself is not shown: it may be most of a secret.
        parse(text.trim()).ok_or_else(|| Error::config("not a valid fencelock ticket"))
    }
}

fn parse(text: &str) -> Option<Ticket> {
    let mut fields = text.split(':');
    let header = fields.next()?;
    let names = fields.next()?;
    let token = fields.next()?;
    let ttl_millis = fields.next()?;
    let fence_number = fields.next()?;
    let value_hex = fields.next();
    if fields.next().is_some() {
        return None;
    }

    let names: Vec<LockName> = names.split(',').map(parse_name).collect::<Option<_>>()?;
    let names = Names::new(names).ok()?;
    let token = token.parse().ok()?;
    let ttl_millis = ttl_millis.parse().ok()?;
    let ttl = Ttl::from_millis(ttl_millis).ok()?;

    let fence_number = fence_number.parse().ok()?;
    let fencing_token = match fence_number {
        0 => None,
        number => {
            let fencing_token = FencingToken::new(number).ok()?;
            Some(fencing_token)
        }
    };

    let version = header.strip_prefix(PREFIX)?;
    let value = match (version, value_hex) {
        ("1", None) => None,
        ("2", Some(hex)) => {
            let value = parse_value(hex)?;
            Some(value)
        }
        _ => return None,
    };
    Some(Ticket { names, token, ttl, fencing_token, value })
}

impl fmt::Display for Ticket {
    /// Formats the ticket without its secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ticket for {} ({})", self.names, self.token)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn text_round_trips_and_display_hides_the_token(
            names in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..20), 1..4),
            token: [u8; 16],
            ttl in 10u64..86_400_000,
            fencing in prop::option::of(1u64..1 << 53),
        ) {
            let names = Names::new(names.into_iter().map(|n| LockName::new(n).expect("a name")));
            let ticket = Ticket::new(
                names.expect("names"),
                Token::from_bytes(token),
                Ttl::from_millis(ttl).expect("a ttl"),
                fencing.map(|number| FencingToken::new(number).expect("a fencing token")),
            );
            let read: Ticket = ticket.to_text().parse().expect("the ticket parses");
            prop_assert_eq!(&read, &ticket);
            let shown = format!("{ticket} {ticket:?}");
            prop_assert!(!shown.contains(&ticket.token().reveal()));
        }

        #[test]
        fn parsing_never_panics(text in any::<String>()) {
            let _read = text.parse::<Ticket>();
        }
    }

    #[test]
    fn names_are_pairs_of_hexadecimal_digits_in_either_case() {
        let token = "0".repeat(Token::HEX_CHARACTERS);
        let text = |name: &str| format!("fencelock-ticket-1:{name}:{token}:1000:7");

        let ticket = parse(&text("6A0b")).expect("a ticket");
        assert_eq!(ticket.to_text(), text("6a0b"));

        for wrong in ["", "6", "6g", "+a", "é"] {
            assert_eq!(parse(&text(wrong)), None, "{wrong}");
        }
    }
}
