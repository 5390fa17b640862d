//! Combines pending requests into one script call and splits its reply.
//!
//! Invoking a script costs the server more than the lock logic does, so requests that are ready
//! together share a call (see [`BatchEntry`]). Each caller receives the reply that its own script would
//! have returned. A request that the bundle leaves undecided has not started and is resent alone.
//!
//! Redis checks memory only at a script's first write, so a bundle starts with a write that needs
//! memory. Clusters and the strict restart guard do not use bundles.

use std::ops::Range;

use redis::Value;

use crate::{
    error::Broken,
    protocol::{
        batching::BatchEntry,
        command::{self, Command},
        envelope::Tag,
        script::Script,
    },
};

/// A sequence of requests sent as one script call.
#[derive(Default)]
pub(super) struct Bundle {
    script: Option<&'static Script>,
    /// The commands in their standalone encoding.
    bytes: Vec<u8>,
    members: Vec<Member>,
    /// The number of arguments after the keys.
    arguments: usize,
}

/// One request of a bundle.
struct Member {
    /// The request's index in the in-flight table.
    slot: usize,
    /// The range of the complete command.
    whole: Range<usize>,
    key: Range<usize>,
    arguments: Range<usize>,
    /// The operation code and argument count, if the script needs them.
    operation: Option<[u8; 2]>,
    /// Whether to execute the request even after its caller was cancelled.
    survives_cancel: bool,
}

/// One request of a bundle in its standalone encoding.
pub(super) struct Single<'b> {
    /// The request's index in the in-flight table.
    pub(super) slot: usize,
    pub(super) bytes: &'b [u8],
    /// Whether to execute the request even after its caller was cancelled.
    pub(super) survives_cancel: bool,
}

/// A connection's bundling state.
#[derive(Debug, Default)]
pub(super) struct Bundling {
    /// Whether the script's text has been sent.
    is_loaded: bool,
    /// The number of consecutive rejected bundles.
    refusals: u32,
}

impl Bundling {
    /// One forbidden key rejects a whole bundle. After repeated rejections, bundling only adds
    /// latency.
    const REFUSALS_MAX: u32 = 3;

    /// Returns whether bundling is still worth trying.
    pub(super) fn is_possible(&self) -> bool {
        self.refusals < Self::REFUSALS_MAX
    }

    /// Splits a bundle's reply, failing if it is malformed. The result is empty if the server
    /// rejected the bundle without starting it.
    pub(super) fn open(&mut self, bundle: &Bundle, value: Value) -> Result<Vec<Value>, Broken> {
        match value {
            Value::Array(answers) if answers.len() == bundle.members.len() => {
                self.refusals = 0;
                Ok(answers)
            }
            Value::ServerError(refused) => {
                match refused.code() {
                    "NOSCRIPT" => self.is_loaded = false,
                    _ => self.refusals += 1,
                }
                Ok(Vec::new())
            }
            _ => Err(Broken::Malformed),
        }
    }
}

impl Bundle {
    /// Limits a call to about 0.1 ms, during which the server blocks other clients.
    const MEMBERS_MAX: usize = 32;

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns whether this entry can join the bundle.
    pub(super) fn has_room(&self, entry: &BatchEntry) -> bool {
        let is_same = self.script.is_none_or(|script| std::ptr::eq(script, entry.script));
        is_same && self.members.len() < Self::MEMBERS_MAX
    }

    /// Returns whether a request in the bundle uses this key.
    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.members.iter().any(|member| self.bytes[member.key.clone()] == *key)
    }

    pub(super) fn add(&mut self, request: &Command, entry: &BatchEntry, slot: usize) {
        let start = self.bytes.len();
        let parts = request.write_parts(entry, &mut self.bytes);
        // All operations have fewer than ten arguments.
        let count_digit = b'0' + u8::try_from(parts.count).unwrap_or_default();

        self.script = Some(entry.script);
        self.arguments += parts.count;
        if entry.operation.is_some() {
            self.arguments += 1;
        }

        self.members.push(Member {
            slot,
            whole: start..self.bytes.len(),
            key: parts.key,
            arguments: parts.arguments,
            operation: entry.operation.map(|operation| [operation, count_digit]),
            survives_cancel: entry.survives_cancel,
        });
    }

    /// Writes the call.
    pub(super) fn write(&self, tag: &Tag, bundling: &mut Bundling, out: &mut Vec<u8>) {
        /// The command's name, the script, the number of keys and the tag.
        const FIXED_WORDS: usize = 4;

        let Some(script) = self.script else { return };

        command::head(out, FIXED_WORDS + self.members.len() + self.arguments);
        if bundling.is_loaded {
            command::word(out, b"EVALSHA");
            command::word(out, script.hash().as_bytes());
        } else {
            command::word(out, b"EVAL");
            command::word(out, script.text().as_bytes());
        }
        // The server loads the script before it reads any later call.
        bundling.is_loaded = true;

        command::word(out, self.members.len().to_string().as_bytes());
        for member in &self.members {
            out.extend_from_slice(&self.bytes[member.key.clone()]);
        }

        for member in &self.members {
            if let Some(operation) = &member.operation {
                command::word(out, operation);
            }
            out.extend_from_slice(&self.bytes[member.arguments.clone()]);
        }
        command::word(out, tag.as_bytes());
    }

    /// Returns the requests in their standalone encoding.
    pub(super) fn requests(&self) -> impl Iterator<Item = Single<'_>> {
        self.members.iter().map(|member| Single {
            slot: member.slot,
            bytes: &self.bytes[member.whole.clone()],
            survives_cancel: member.survives_cancel,
        })
    }

    /// Empties the bundle for reuse.
    pub(super) fn clear(&mut self) {
        self.script = None;
        self.bytes.clear();
        self.members.clear();
        self.arguments = 0;
    }
}
