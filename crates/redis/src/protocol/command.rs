//! Encodes commands directly into their wire format.
//!
//! Only the leading argument count is added at write time, so sending takes a single copy.

use fencelock_core::Ttl;

use super::{
    batching::{BatchEntry, Batching, Mark, Parts},
    envelope::Tag,
};

/// A command for the server.
#[derive(Clone, Default)]
pub(crate) struct Command {
    words: usize,
    /// `$3\r\nSET\r\n$1\r\nk\r\n`...
    bytes: Vec<u8>,
    batching: Batching,
    /// The tag of a script call, written after all other arguments.
    pub(crate) tag: Option<Tag>,
}

/// A value that can be a command's name or argument.
pub(crate) trait Word {
    fn write(self, command: &mut Command);
}

impl Command {
    /// The framing overhead per word, assuming a length of up to four digits.
    const AROUND_BYTES: usize = 9;

    /// Creates an empty command with capacity for this many words and payload bytes.
    pub(crate) fn with_capacity(words: usize, bytes: usize) -> Self {
        Self {
            words: 0,
            bytes: Vec::with_capacity(bytes + words * Self::AROUND_BYTES),
            batching: Batching::None,
            tag: None,
        }
    }

    /// Creates a command without arguments.
    pub(crate) fn new(name: &str) -> Self {
        let mut command = Self::with_capacity(4, name.len() + 64);
        command.arg(name);
        command
    }

    /// Adds a word.
    pub(crate) fn arg(&mut self, word: impl Word) -> &mut Self {
        word.write(self);
        self
    }

    fn word(&mut self, word: &[u8]) {
        self.words += 1;
        self::word(&mut self.bytes, word);
    }

    /// Iterates over the name and arguments.
    pub(crate) fn words(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let (word, behind) = first(rest)?;
            rest = behind;
            Some(word)
        })
    }

    /// Returns a copy with the first two words replaced.
    pub(crate) fn with_head(&self, head: [&str; 2]) -> Self {
        let second = first(&self.bytes).and_then(|(_, rest)| first(rest));
        let (_, rest) = second.unwrap_or_default();

        let mut command = Self::with_capacity(2, head[0].len() + head[1].len() + rest.len());
        command.arg(head[0]).arg(head[1]);
        command.bytes.extend_from_slice(rest);
        command.words = self.words;
        command.tag = self.tag;
        command
    }

    /// Returns the current end position, or `None` if the command is too long for a bundle.
    pub(crate) fn mark(&self) -> Option<Mark> {
        let words = self.words.try_into().ok()?;
        let bytes = self.bytes.len().try_into().ok()?;
        Some(Mark { words, bytes })
    }

    /// Sets the batching rule.
    pub(crate) fn set_batching(&mut self, batching: Batching) {
        self.batching = batching;
    }

    pub(crate) fn batching(&self) -> Batching {
        self.batching
    }

    /// Returns the word at a mark, including its framing.
    pub(crate) fn word_at(&self, mark: Mark) -> &[u8] {
        let bytes = self.bytes.get(usize::from(mark.bytes)..).unwrap_or_default();
        let Some((_, rest)) = first(bytes) else { return bytes };
        let word_end = bytes.len() - rest.len();
        &bytes[..word_end]
    }

    /// Appends the command to `out`, and returns the offset of its first word.
    pub(crate) fn write(&self, out: &mut Vec<u8>) -> usize {
        let words = if self.tag.is_some() { self.words + 1 } else { self.words };
        head(out, words);

        let start = out.len();
        out.extend_from_slice(&self.bytes);
        if let Some(tag) = &self.tag {
            word(out, tag.as_bytes());
        }
        start
    }

    /// Appends the command to `out` and returns the ranges that a bundle needs.
    pub(crate) fn write_parts(&self, entry: &BatchEntry, out: &mut Vec<u8>) -> Parts {
        let start = self.write(out);

        let key_start = start + usize::from(entry.from.bytes);
        let key_end = key_start + self.word_at(entry.from).len();
        let arguments_end = start + usize::from(entry.until.bytes);
        let words_with_key = usize::from(entry.until.words - entry.from.words);
        let count = words_with_key - 1;
        Parts { key: key_start..key_end, arguments: key_end..arguments_end, count }
    }
}

/// Writes an array header.
pub(crate) fn head(out: &mut Vec<u8>, words: usize) {
    line(out, b'*', words);
}

/// Writes a bulk string.
pub(crate) fn word(out: &mut Vec<u8>, word: &[u8]) {
    line(out, b'$', word.len());
    out.extend_from_slice(word);
    out.extend_from_slice(b"\r\n");
}

/// Splits off the first word.
fn first(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let header_end = bytes.iter().position(|byte| *byte == b'\r')?;
    let digits = &bytes[1..header_end];
    let length = digits.iter().fold(0, |sum, digit| sum * 10 + usize::from(digit - b'0'));

    let start = header_end + b"\r\n".len();
    let end = start + length;
    let next_start = end + b"\r\n".len();

    let word = bytes.get(start..end)?;
    let rest = bytes.get(next_start..)?;
    Some((word, rest))
}

/// Writes a length header such as `$3\r\n`.
fn line(out: &mut Vec<u8>, kind: u8, count: usize) {
    // Most lengths are short enough for a single append.
    if let Ok(count @ 0..10) = u8::try_from(count) {
        out.extend_from_slice(&[kind, b'0' + count, b'\r', b'\n']);
        return;
    }
    if let Ok(count @ 10..100) = u8::try_from(count) {
        out.extend_from_slice(&[kind, b'0' + count / 10, b'0' + count % 10, b'\r', b'\n']);
        return;
    }

    out.push(kind);
    out.extend_from_slice(Digits::default().of(count as u64));
    out.extend_from_slice(b"\r\n");
}

/// Formats a number without allocating.
#[derive(Default)]
struct Digits([u8; 20]);

impl Digits {
    fn of(&mut self, mut number: u64) -> &[u8] {
        let mut at = self.0.len();
        loop {
            at -= 1;
            let digit = usize::try_from(number % 10).unwrap_or(0);
            self.0[at] = b"0123456789"[digit];
            number /= 10;
            if number == 0 {
                return &self.0[at..];
            }
        }
    }
}

impl Word for &[u8] {
    fn write(self, command: &mut Command) {
        command.word(self);
    }
}

impl Word for &Vec<u8> {
    fn write(self, command: &mut Command) {
        command.word(self);
    }
}

impl<const LENGTH: usize> Word for &[u8; LENGTH] {
    fn write(self, command: &mut Command) {
        command.word(&self[..]);
    }
}

/// Concatenates the pieces into one word.
impl Word for &[&[u8]] {
    fn write(self, command: &mut Command) {
        command.words += 1;
        line(&mut command.bytes, b'$', self.iter().map(|piece| piece.len()).sum());
        for piece in self {
            command.bytes.extend_from_slice(piece);
        }
        command.bytes.extend_from_slice(b"\r\n");
    }
}

impl Word for &str {
    fn write(self, command: &mut Command) {
        command.word(self.as_bytes());
    }
}

impl Word for u64 {
    fn write(self, command: &mut Command) {
        command.word(Digits::default().of(self));
    }
}

impl Word for u32 {
    fn write(self, command: &mut Command) {
        u64::from(self).write(command);
    }
}

impl Word for usize {
    fn write(self, command: &mut Command) {
        (self as u64).write(command);
    }
}

impl std::fmt::Debug for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The arguments are omitted because they include tokens.
        let name = self.words().next().map(String::from_utf8_lossy);
        f.debug_struct("Command").field("name", &name).field("words", &self.words).finish()
    }
}

/// Encodes a TTL for the native scripts.
pub(crate) fn ttl_digits(ttl: Ttl) -> [u8; 8] {
    digits(u64::from(ttl.as_millis()))
}

/// Formats the last `N` digits of a number, with leading zeros.
pub(crate) fn digits<const N: usize>(mut number: u64) -> [u8; N] {
    let mut text = [b'0'; N];
    for digit in text.iter_mut().rev() {
        *digit = b'0' + u8::try_from(number % 10).unwrap_or(0);
        number /= 10;
    }
    text
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn command(words: &[Vec<u8>]) -> Command {
        let mut command = Command::default();
        for word in words {
            command.arg(&word[..]);
        }
        command
    }

    proptest! {
        #[test]
        fn encoding_matches_the_redis_crate(
            words in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 1..12),
            number: u64,
        ) {
            let mut ours = command(&words);
            ours.arg(number).arg(&[&words[0][..], b"-", b""][..]);
            let mut theirs = redis::Cmd::new();
            words.iter().for_each(|word| { theirs.arg(&word[..]); });
            theirs.arg(number).arg([&words[0][..], b"-"].concat());
            let mut out = Vec::new();
            ours.write(&mut out);
            prop_assert_eq!(out, theirs.get_packed_command());
            prop_assert_eq!(ours.words().take(words.len()).collect::<Vec<_>>(), words);
        }
    }

    #[test]
    fn with_head_replaces_the_first_two_words() {
        let hashed =
            command(&["EVALSHA", "abc", "1", "k", ""].map(|word| word.as_bytes().to_vec()));
        let text = hashed.with_head(["EVAL", "return\r\n1"]);
        let words: Vec<_> = text.words().collect();
        assert_eq!(words, [&b"EVAL"[..], b"return\r\n1", b"1", b"k", b""]);
        assert_eq!(text.words, 5);
    }

    #[test]
    fn debug_omits_the_arguments() {
        let command = command(&[b"GET".to_vec(), b"secret".to_vec()]);
        assert!(!format!("{command:?}").contains("secret"));
    }
}
