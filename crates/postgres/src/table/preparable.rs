//! A statement that may be prepared, and the check that makes this safe behind any pooler.
//!
//! The driver calls its statements `s0`, `s1` and so on in every process. Behind a pooler that does
//! not keep track of them, a name can therefore reach another client's statement, which may use
//! another schema and so grant a lock that is held. A checked statement fails unless its last
//! parameter is the digest of its own text.

use std::hash::{DefaultHasher, Hasher as _};

/// A statement of a lock transaction.
#[derive(Debug)]
pub(crate) struct Preparable {
    text: String,
    /// Where the outermost `SELECT` of `text` ends.
    end_of_select: usize,
}

impl Preparable {
    /// Creates a statement that ends with its outermost `SELECT`, which must have no `OFFSET`.
    pub(super) fn select(text: String) -> Self {
        Self { end_of_select: text.len(), text }
    }

    /// Creates an `INSERT ... SELECT`, which `on_conflict` follows.
    pub(super) fn upsert(insert: &str, on_conflict: &str) -> Self {
        Self { text: format!("{insert} {on_conflict}"), end_of_select: insert.len() }
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Returns a digest that is equal in all processes of one build, so that they share the
    /// pooler's copy of the statement.
    pub(crate) fn digest(&self) -> i64 {
        let mut hasher = DefaultHasher::new();
        hasher.write(self.text.as_bytes());
        hasher.finish().cast_signed()
    }

    /// Returns a text that fails with SQLSTATE 22P02 unless the parameter `$number` is the digest.
    pub(crate) fn checked_text(&self, number: usize) -> String {
        let (select, rest) = self.text.split_at(self.end_of_select);
        let digest = self.digest();

        // The server computes an offset before the first row, even if there is none. The right
        // digest makes it null, which skips nothing, and a wrong one makes it no number.
        let offset = format!(
            "('the pooler mixed up prepared statements: ' || nullif(${number}, {digest})::text)::int8"
        );
        format!("{select} OFFSET {offset}{rest}")
    }
}
