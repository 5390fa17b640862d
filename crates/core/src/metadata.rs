//! Holder metadata stored with a lease.

use alloc::vec::Vec;
use core::fmt;

/// Up to 1 KiB that describes a holder. Stores treat it as opaque bytes.
///
/// It comes from another process, so treat it as untrusted when printing.
#[derive(Clone, PartialEq, Eq, Hash, Default)]
pub struct Metadata(Vec<u8>);

impl Metadata {
    /// The maximum length in bytes.
    pub const MAX_BYTES: usize = 1024;

    /// Creates metadata from bytes.
    ///
    /// # Errors
    ///
    /// Fails if the length exceeds [`Metadata::MAX_BYTES`].
    pub fn new(bytes: impl Into<Vec<u8>>) -> Result<Self, MetadataError> {
        let bytes = bytes.into();
        match bytes.len() {
            0..=Self::MAX_BYTES => Ok(Self(bytes)),
            length => Err(MetadataError { length }),
        }
    }

    /// Returns the raw bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns `true` if there is no metadata.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Debug for Metadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Metadata({})", self.0.escape_ascii())
    }
}

/// The error for metadata that is too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetadataError {
    length: usize,
}

impl fmt::Display for MetadataError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "encoded lock metadata must be at most {} bytes, not {}",
            Metadata::MAX_BYTES,
            self.length
        )
    }
}

impl core::error::Error for MetadataError {}

#[cfg(test)]
mod tests {
    use std::vec;

    use super::*;

    #[test]
    fn size_is_limited_to_1024_bytes() {
        assert!(Metadata::new(vec![0; 1024]).is_ok());
        assert!(Metadata::new(vec![0; 1025]).is_err());
    }
}
