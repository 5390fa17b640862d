//! Splits a connection's bytes into frames, and names the requests among them.

use crate::resp::{self, Malformed};

/// Returns the length of the first frame, or `None` if it is incomplete.
pub(super) type FrameLength = fn(&[u8]) -> Result<Option<usize>, Malformed>;

/// The SQL keywords from which a PostgreSQL request gets its label.
const VERBS: [&str; 9] =
    ["BEGIN", "COMMIT", "DELETE", "INSERT", "LISTEN", "ROLLBACK", "SELECT", "UNLISTEN", "UPDATE"];

/// What a proxy knows about the bytes that it forwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Protocol {
    /// Redis's protocol. A request is one command.
    #[default]
    Resp,
    /// PostgreSQL's protocol without TLS. A request ends with a packet that the server must act on.
    Postgres,
    /// Any other protocol. A request is one read from the socket.
    Stream,
}

impl Protocol {
    pub(super) fn request_len(self) -> FrameLength {
        match self {
            Self::Resp => resp::request_len,
            Self::Postgres => |bytes| Ok(postgres_request_len(bytes)),
            Self::Stream => all_bytes,
        }
    }

    pub(super) fn reply_len(self) -> FrameLength {
        match self {
            Self::Resp => resp::frame_len,
            Self::Postgres | Self::Stream => all_bytes,
        }
    }

    /// Returns a name that is the same whenever a client repeats this step, or `None` for a command
    /// that is sent in one piece with `HELLO`.
    pub(super) fn label(self, request: &[u8]) -> Option<String> {
        match self {
            Self::Resp => resp_label(request),
            Self::Postgres => Some(postgres_label(request)),
            Self::Stream => Some("BYTES".to_owned()),
        }
    }
}

fn all_bytes(bytes: &[u8]) -> Result<Option<usize>, Malformed> {
    Ok(Some(bytes.len()).filter(|length| *length > 0))
}

fn resp_label(request: &[u8]) -> Option<String> {
    let name = resp::request_name(request);
    let args = resp::request_args(request).unwrap_or_default();
    let first = String::from_utf8_lossy(args.get(1).map_or(&[], Vec::as_slice));

    match name.as_str() {
        "CLIENT" | resp::SCRIPT_PROBE => None,
        "EVALSHA" => Some(format!("EVALSHA-{first:.4}")),
        "CLUSTER" | "SENTINEL" => Some(format!("{name}-{}", first.to_uppercase())),
        _ => Some(name),
    }
}

fn postgres_request_len(bytes: &[u8]) -> Option<usize> {
    let mut end = 0;
    loop {
        // A start-up packet has no type, and begins with the high byte of its length.
        let kind = *bytes.get(end)?;
        let length_at = if kind == 0 { end } else { end + 1 };
        let length = u32::from_be_bytes(*bytes.get(length_at..)?.first_chunk()?);

        end = length_at + length as usize;
        if end > bytes.len() {
            return None;
        }

        // These are start-up, a password, a simple query, Sync, Flush and Terminate.
        if b"\0pQSHX".contains(&kind) {
            return Some(end);
        }
    }
}

fn postgres_label(request: &[u8]) -> String {
    // The last byte of a simple query's length may be a letter, and would join the first word.
    let body = String::from_utf8_lossy(request.get(5..).unwrap_or_default()).to_uppercase();
    let mut verbs = Vec::new();
    for word in body.split(|letter: char| !letter.is_ascii_alphabetic() && letter != '_') {
        if VERBS.contains(&word) && !verbs.contains(&word) {
            verbs.push(word);
        }
    }

    match request.first() {
        Some(0) => "START".to_owned(),
        Some(b'X') => "TERMINATE".to_owned(),
        _ if verbs.is_empty() => "OTHER".to_owned(),
        _ => verbs.join("+"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(kind: &str, body: &str) -> Vec<u8> {
        let length = u32::try_from(body.len() + 4).expect("a short body");
        [kind.as_bytes(), &length.to_be_bytes(), body.as_bytes()].concat()
    }

    #[test]
    fn postgres_request_ends_where_the_server_must_act() {
        let parse = packet("P", "\0select 1 for update\0");
        let extended = [parse, packet("B", ""), packet("E", ""), packet("S", "")].concat();
        // The length of this query's packet is the letter `A`.
        let simple = packet("Q", &format!("{:60}\0", "COMMIT"));
        let requests = [
            (packet("", "\0\x03\0\0user\0app\0\0"), "START"),
            (extended, "SELECT+UPDATE"),
            (simple, "COMMIT"),
            (packet("X", ""), "TERMINATE"),
        ];

        for (request, label) in requests {
            let followed = [request.clone(), packet("Q", "BEGIN\0")].concat();

            assert_eq!(postgres_request_len(&followed), Some(request.len()), "{label}");
            assert_eq!(postgres_label(&request), label);
            for cut in 0..request.len() {
                assert_eq!(postgres_request_len(&request[..cut]), None, "{label} cut at {cut}");
            }
        }
    }
}
