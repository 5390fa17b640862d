//! Serde support for tickets (feature `serde`).
//!
//! Binary formats use [`Ticket::to_text`], and human-readable formats use a map:
//!
//! ```text
//! {"version":1,"names":["invoice:42"],"token":"<32 hexadecimal digits>","ttl_ms":30000,"fencing_token":1764558000000000}
//! ```
//!
//! Names that are not UTF-8 go in `names_hex`, and `fencing_token` is omitted if absent. Unknown
//! versions and fields are rejected, because they might change the meaning. Both forms contain the
//! secret token.

use fencelock_core::{FencingToken, LockName, Names, Ttl};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::{Ticket, parse_name, parse_value};

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename = "Ticket")]
struct Map {
    #[serde(deserialize_with = "version")]
    version: u32,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    names: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    names_hex: Vec<String>,
    token: String,
    ttl_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fencing_token: Option<u64>,
    /// The stored value, in version 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value_hex: Option<String>,
}

impl Serialize for Ticket {
    /// Serialises the ticket with its secret, which is enough to renew, adopt or release the lock.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            return serializer.serialize_str(&self.to_text());
        }

        let mut names = Vec::new();
        let mut names_hex = Vec::new();
        for name in &self.names {
            match str::from_utf8(name.as_bytes()) {
                Ok(text) => names.push(text.to_owned()),
                Err(_) => names_hex.push(hex::encode(name.as_bytes())),
            }
        }

        let map = Map {
            version: self.version(),
            value_hex: self.value.as_ref().map(|value| hex::encode(value.reveal())),
            names,
            names_hex,
            token: self.token.reveal(),
            ttl_ms: self.ttl.as_millis().into(),
            fencing_token: self.fencing_token.map(FencingToken::as_u64),
        };
        map.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Ticket {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            let map = Map::deserialize(deserializer)?;
            read(map).map_err(de::Error::custom)
        } else {
            let text = String::deserialize(deserializer)?;
            text.parse().map_err(de::Error::custom)
        }
    }
}

fn version<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    match u32::deserialize(deserializer)? {
        known @ (1 | 2) => Ok(known),
        other => {
            let what = format!("unsupported ticket version {other}; expected version 1 or 2");
            Err(de::Error::custom(what))
        }
    }
}

/// Validates the fields. Errors omit the input, which may be the secret.
fn read(map: Map) -> Result<Ticket, String> {
    let mut names = Vec::new();
    for text in map.names {
        let name = LockName::new(text).map_err(|error| format!("invalid name: {error}"))?;
        names.push(name);
    }
    for text in &map.names_hex {
        let name = parse_name(text).ok_or("invalid name in `names_hex`")?;
        names.push(name);
    }
    let names = Names::new(names).map_err(|error| format!("invalid names: {error}"))?;

    let token = map.token.parse().map_err(|_| "`token` is not 32 hexadecimal digits")?;
    let ttl = Ttl::from_millis(map.ttl_ms).map_err(|error| format!("`ttl_ms`: {error}"))?;
    let fencing_token = match map.fencing_token.map(FencingToken::new) {
        None => None,
        Some(Ok(fencing_token)) => Some(fencing_token),
        Some(Err(error)) => return Err(format!("`fencing_token`: {error}")),
    };

    let value = match (map.version, map.value_hex) {
        (1, None) => None,
        (2, Some(text)) => {
            let value = parse_value(&text).ok_or("`value_hex` is not hexadecimal")?;
            Some(value)
        }
        _ => return Err("`value_hex` is required in version 2 and invalid in version 1".into()),
    };
    Ok(Ticket { names, token, ttl, fencing_token, value })
}

#[cfg(test)]
mod tests {
    use fencelock_core::Token;
    use proptest::prelude::*;

    use super::*;

    const WRITTEN: &str = r#"{"version":1,"names":["invoice:42"],"token":"000102030405060708090a0b0c0d0e0f","ttl_ms":30000,"fencing_token":7}"#;

    fn ticket() -> Ticket {
        let token: [u8; 16] = std::array::from_fn(|at| u8::try_from(at).expect("small"));
        Ticket::new(
            Names::one(LockName::new("invoice:42").expect("a name")),
            Token::from_bytes(token),
            Ttl::from_millis(30_000).expect("a ttl"),
            Some(FencingToken::new(7).expect("a fencing token")),
        )
    }

    #[test]
    fn version_1_is_stable() {
        assert_eq!(serde_json::to_string(&ticket()).expect("the ticket serialises"), WRITTEN);
        assert_eq!(
            serde_json::from_str::<Ticket>(WRITTEN).expect("the ticket deserialises"),
            ticket()
        );
    }

    #[test]
    fn unknown_version_is_rejected_by_number() {
        let later = WRITTEN.replace("\"version\":1", "\"version\":3");
        let error =
            serde_json::from_str::<Ticket>(&later).expect_err("the version is unknown").to_string();
        assert!(error.contains("version 3") && error.contains("version 1"), "{error}");
        for wrong in [
            "\"version\":2",
            "\"version\":0",
            "\"version\":\"1\"",
            "\"version\":-1",
            "\"release\":1",
        ] {
            let wrong = WRITTEN.replace("\"version\":1", wrong);
            assert!(serde_json::from_str::<Ticket>(&wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn invalid_tickets_are_rejected_without_revealing_the_token() {
        let secret = "000102030405060708090a0b0c0d0e0f";
        let cases = [
            (secret, "000102030405060708090a0b0c0d0e0"),
            (secret, "000102030405060708090a0b0c0d0e0f00"),
            ("invoice:42", ""),
            ("\"names\":[\"invoice:42\"]", "\"names\":[]"),
            ("\"names\":[\"invoice:42\"]", "\"names_hex\":[\"0g\"]"),
            ("30000", "0"),
            ("30000", "86400001"),
            ("\"fencing_token\":7", "\"fencing_token\":0"),
            ("\"fencing_token\":7", "\"fencing_token\":7,\"more\":1"),
        ];
        for (right, wrong) in cases {
            let text = WRITTEN.replacen(right, wrong, 1);
            let error = serde_json::from_str::<Ticket>(&text).expect_err(&text).to_string();
            assert!(!error.contains("00010203"), "{error}");
        }
    }

    #[test]
    fn binary_formats_carry_the_text_form() {
        let bytes = postcard::to_allocvec(&ticket()).expect("the ticket serialises");
        assert!(bytes.ends_with(ticket().to_text().as_bytes()));
        assert_eq!(
            postcard::from_bytes::<Ticket>(&bytes).expect("the ticket deserialises"),
            ticket()
        );
        let later = ticket().to_text().replace("ticket-1", "ticket-2");
        let bytes = postcard::to_allocvec(&later).expect("the ticket serialises");
        assert!(postcard::from_bytes::<Ticket>(&bytes).is_err(), "another version was accepted");
    }

    proptest! {
        #[test]
        fn ticket_round_trips_through_json_toml_and_postcard(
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
            let json = serde_json::to_string(&ticket).expect("the ticket serialises");
            prop_assert_eq!(&serde_json::from_str::<Ticket>(&json).expect("the ticket deserialises"), &ticket);
            let toml = toml::to_string(&ticket).expect("the ticket serialises");
            prop_assert_eq!(&toml::from_str::<Ticket>(&toml).expect("the ticket deserialises"), &ticket);
            let bytes = postcard::to_allocvec(&ticket).expect("the ticket serialises");
            prop_assert_eq!(&postcard::from_bytes::<Ticket>(&bytes).expect("the ticket deserialises"), &ticket);
        }
    }
}
