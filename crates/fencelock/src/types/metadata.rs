//! Encodes holder metadata as percent-encoded ASCII `key=value` lines.
//!
//! The built-in keys are `!host`, `!pid`, `!permits` and `!label`, so user keys must not start with
//! `!`. Parsing is lenient because the bytes come from another process, possibly of another
//! version.

use std::{borrow::Cow, collections::BTreeMap};

use fencelock_core::{ChosenToken, Metadata, Mode, Token};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};
use sha2::{Digest as _, Sha256};

use super::Error;

/// The key for the hash of a chosen token.
const CHOSEN: &str = "!chosen";
/// The key for raw metadata.
const RAW: &str = "!raw";
/// The bytes that are escaped in keys and values, besides those outside ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b'=');

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Fields {
    pub(crate) host: Option<String>,
    pub(crate) pid: Option<u32>,
    pub(crate) permits: Option<u32>,
    pub(crate) label: Option<String>,
    pub(crate) user: BTreeMap<String, String>,
}

/// Encodes the lines that describe this process, which precede those of each lock.
pub(crate) fn own(host: Option<&str>, pid: u32) -> String {
    let mut text = String::new();
    if let Some(host) = host {
        line(&mut text, "!host", host);
    }
    line(&mut text, "!pid", pid.to_string());
    text
}

/// Adds the permit count if it exceeds one, because stores report only the total.
pub(crate) fn with_permits<'a>(own: &'a str, mode: &Mode) -> Cow<'a, str> {
    match mode {
        Mode::Permits { permits: permits @ 2.., .. } => {
            let mut text = own.to_owned();
            line(&mut text, "!permits", permits.to_string());
            Cow::Owned(text)
        }
        _ => Cow::Borrowed(own),
    }
}

/// Appends the lines of one lock to those of the process.
pub(crate) fn write(
    own: &str,
    label: Option<&str>,
    user: &BTreeMap<String, String>,
) -> Result<Metadata, Error> {
    let mut text = own.to_owned();
    if let Some(label) = label {
        line(&mut text, "!label", label);
    }

    for (key, value) in user {
        if key.is_empty() || key.starts_with('!') {
            let what =
                format!("invalid metadata key {key:?}: a key must not be empty or start with '!'");
            return Err(Error::config(what));
        }
        line(&mut text, key, value);
    }

    checked(text)
}

/// Adds the lines in which a native store keeps a chosen token and raw metadata.
pub(crate) fn extend(own: &mut Cow<'_, str>, chosen: Option<&ChosenToken>, raw: Option<&[u8]>) {
    if let Some(chosen) = chosen {
        line(own.to_mut(), CHOSEN, digest(chosen));
    }
    if let Some(raw) = raw {
        line(own.to_mut(), RAW, raw);
    }
}

/// Prefixes metadata with the attempt's token, which makes a redislock value unique.
pub(crate) fn with_attempt(metadata: &Metadata, token: Token) -> Result<Metadata, Error> {
    let separator = ChosenToken::SEPARATOR.as_bytes();
    checked([separator, &token.to_hex(), b"\n", metadata.as_bytes()].concat())
}

/// Checks the size limit.
pub(crate) fn checked(bytes: impl Into<Vec<u8>>) -> Result<Metadata, Error> {
    Metadata::new(bytes).map_err(|error| Error::config(error.to_string()))
}

/// Returns whether a native record was acquired with this chosen token.
pub(crate) fn carries(metadata: &Metadata, chosen: &ChosenToken) -> bool {
    find(metadata, CHOSEN) == Some(digest(chosen).as_bytes())
}

/// Returns the raw metadata of a native record.
pub(crate) fn raw(metadata: &Metadata) -> Vec<u8> {
    find(metadata, RAW).map(|value| percent_decode(value).collect()).unwrap_or_default()
}

fn find<'m>(metadata: &'m Metadata, key: &str) -> Option<&'m [u8]> {
    let mut lines = metadata.as_bytes().split(|&byte| byte == b'\n');
    lines.find_map(|line| {
        let after_key = line.strip_prefix(key.as_bytes())?;
        after_key.strip_prefix(b"=")
    })
}

fn digest(chosen: &ChosenToken) -> String {
    hex::encode(&Sha256::digest(chosen.as_bytes())[..16])
}

fn line(text: &mut String, key: &str, value: impl AsRef<[u8]>) {
    if !text.is_empty() {
        text.push('\n');
    }
    text.extend(percent_encode(key.as_bytes(), ESCAPED));
    text.push('=');
    text.extend(percent_encode(value.as_ref(), ESCAPED));
}

pub(crate) fn read(metadata: &Metadata) -> Fields {
    let mut fields = Fields::default();
    for line in metadata.as_bytes().split(|&byte| byte == b'\n').filter(|line| !line.is_empty()) {
        let (key, value) = match line.iter().position(|&byte| byte == b'=') {
            Some(at) => (decode(&line[..at]), decode(&line[at + 1..])),
            None => (decode(line), String::new()),
        };

        match key.as_str() {
            "!host" => fields.host = Some(value),
            "!pid" => fields.pid = value.parse().ok(),
            "!permits" => fields.permits = value.parse().ok(),
            "!label" => fields.label = Some(value),
            CHOSEN | "!attempt" => {}
            _ => {
                fields.user.insert(key, value);
            }
        }
    }
    fields
}

fn decode(part: &[u8]) -> String {
    percent_decode(part).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn fields_round_trip(
            host in prop::option::of(any::<String>()),
            label in prop::option::of(any::<String>()),
            user in prop::collection::btree_map("[^!].{0,8}", any::<String>(), 0..4),
        ) {
            let own = own(host.as_deref(), 7);
            if let Ok(metadata) = write(&own, label.as_deref(), &user) {
                prop_assert!(metadata.as_bytes().is_ascii());
                let expected = Fields { host, pid: Some(7), permits: None, label, user };
                prop_assert_eq!(read(&metadata), expected);
            }
        }

        #[test]
        fn any_bytes_can_be_read(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _fields = read(&Metadata::new(bytes).expect("the metadata is within the limit"));
        }
    }

    #[test]
    fn stored_form_escapes_only_syntax_and_unprintable_bytes() {
        let mut text = String::new();
        line(&mut text, "a=b", b"\0\n\x1f !+/~\x7f\x80\xff%");

        assert_eq!(text, "a%3Db=%00%0A%1F !+/~%7F%80%FF%25");
    }

    #[test]
    fn chosen_token_is_stored_as_half_of_its_sha_256() {
        let chosen = ChosenToken::new("a chosen token of some length").expect("a chosen token");

        assert_eq!(digest(&chosen), "f268019fd2e8ddcf934d5e94f98d1ce3");
    }

    #[test]
    fn malformed_escapes_are_read_as_text() {
        assert_eq!(decode(b"%zz%%41%c3%A9+%ff%4"), "%zz%Aé+\u{fffd}%4");
    }

    #[test]
    fn reserved_keys_are_rejected() {
        for key in ["", "!host", "!x"] {
            let user = BTreeMap::from([(key.to_owned(), String::new())]);
            let error = write("", None, &user).expect_err("the key is reserved");
            assert!(error.is_config(), "{key:?}: {error}");
        }
    }

    #[test]
    fn oversized_metadata_is_rejected() {
        let user = |length| BTreeMap::from([("k".to_owned(), "v".repeat(length))]);
        assert!(write("", None, &user(1022)).is_ok());
        assert!(write("", None, &user(1023)).expect_err("too large").is_config());
    }
}
