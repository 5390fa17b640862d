//! Describes how plain dialects differ: key naming and token encoding.

use std::{sync::Arc, time::Duration};

use fencelock_core::{ChosenToken, Holder, Metadata, Proof, Token};

use super::wake::Wake;
use crate::dialects::common::token_format::TokenFormat;

/// One library's wire format.
#[derive(Debug)]
pub(crate) struct Format {
    /// As in [`Dialect::name`](crate::Dialect::name).
    pub(crate) name: &'static str,
    /// The default key prefix, or `None` if the application must configure one.
    pub(crate) prefix: Option<&'static str>,
    pub(crate) token_format: TokenFormat,
    /// How a release notifies the library's waiters.
    pub(crate) wake: Wake,
    /// Whether metadata follows the token.
    pub(crate) has_metadata: bool,
}

impl Format {
    /// Encodes a token.
    pub(super) fn value(&self, token: &Token) -> Vec<u8> {
        self.token_format.write(token)
    }

    /// Returns what `is.lua` compares a key with: `=` and the whole value if the holder knows it,
    /// otherwise the token, which matches as a prefix.
    pub(super) fn expected(&self, token: &Token, value: Option<&Proof>) -> Vec<u8> {
        match value {
            Some(value) if self.has_metadata => [b"=", value.reveal()].concat(),
            _ => self.value(token),
        }
    }

    /// Returns the stored value: the token and any metadata.
    pub(super) fn whole(&self, token: &Token, metadata: &Metadata) -> Vec<u8> {
        let mut value = self.value(token);
        if self.has_metadata {
            value.extend_from_slice(metadata.as_bytes());
        }
        value
    }

    /// Returns whether a stored value belongs to this encoded token.
    pub(super) fn is(&self, value: &[u8], token: &[u8]) -> bool {
        value == token || (self.has_metadata && value.starts_with(token))
    }

    /// Describes the holder that wrote `value`.
    pub(super) fn holder(&self, value: &[u8], remaining: Option<Duration>) -> Holder {
        let (proof, metadata) = match self.split(value) {
            Some((token, metadata)) => (Proof::from(token), metadata),
            None => (self.token_format.proof(value), &[][..]),
        };

        let mut holder = Holder::new(remaining);
        holder.proof = Some(proof);
        if self.has_metadata {
            holder.value = Some(Arc::new(Proof::new(value)));
        }

        // Another library may have written more metadata than we accept.
        let shown = &metadata[..metadata.len().min(Metadata::MAX_BYTES)];
        holder.metadata = Metadata::new(shown).unwrap_or_default();
        holder
    }

    /// Splits a value into its random token and its metadata, if the boundary is recognisable.
    fn split<'v>(&self, value: &'v [u8]) -> Option<(Token, &'v [u8])> {
        if !self.has_metadata {
            return None;
        }
        if let Some((_, token, metadata)) = ChosenToken::split(value) {
            return Some((token, metadata));
        }

        let (token, metadata) = value.split_at_checked(self.token_format.length())?;
        let token = self.token_format.read(token)?;
        Some((token, metadata))
    }
}
