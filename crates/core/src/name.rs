//! Lock names, and sorted sets of names that are acquired atomically.
//!
//! Names are compared as bytes, without Unicode normalisation. Two encodings of an accented word
//! are different locks, because only the application knows whether they are equivalent.

use alloc::{string::String, sync::Arc, vec::Vec};
use core::{fmt, str::FromStr};

use crate::invisible::is_invisible;

/// A lock name of 1 to 512 arbitrary bytes.
///
/// `Display` and `Debug` escape control, bidirectional and zero-width characters, so a name cannot
/// forge a log line or differ invisibly from another.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LockName(Arc<[u8]>);

impl LockName {
    /// The maximum length in bytes. It fits typical paths and IDs and adds little to a request.
    pub const MAX_BYTES: usize = 512;

    /// Creates a name from bytes.
    ///
    /// # Errors
    ///
    /// Fails if `bytes` is empty or longer than [`LockName::MAX_BYTES`].
    pub fn new(bytes: impl AsRef<[u8]>) -> Result<Self, ParseNameError> {
        let bytes = bytes.as_ref();
        match bytes.len() {
            0 => Err(ParseNameError::Empty),
            1..=Self::MAX_BYTES => Ok(Self(Arc::from(bytes))),
            length => Err(ParseNameError::TooLong { length }),
        }
    }

    /// Returns the raw bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the name as a string, or `None` if it is not UTF-8.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        core::str::from_utf8(&self.0).ok()
    }
}

impl FromStr for LockName {
    type Err = ParseNameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::new(text)
    }
}

impl TryFrom<&str> for LockName {
    type Error = ParseNameError;

    fn try_from(text: &str) -> Result<Self, Self::Error> {
        Self::new(text)
    }
}

impl TryFrom<String> for LockName {
    type Error = ParseNameError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::new(text)
    }
}

impl TryFrom<&String> for LockName {
    type Error = ParseNameError;

    fn try_from(text: &String) -> Result<Self, Self::Error> {
        Self::new(text)
    }
}

impl TryFrom<&[u8]> for LockName {
    type Error = ParseNameError;

    fn try_from(bytes: &[u8]) -> Result<Self, Self::Error> {
        Self::new(bytes)
    }
}

impl TryFrom<Vec<u8>> for LockName {
    type Error = ParseNameError;

    fn try_from(bytes: Vec<u8>) -> Result<Self, Self::Error> {
        Self::new(bytes)
    }
}

impl From<&LockName> for LockName {
    fn from(name: &LockName) -> Self {
        name.clone()
    }
}

impl fmt::Display for LockName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(text) = self.as_str() else {
            return write!(f, "{}", self.0.escape_ascii());
        };

        // Keep text in any script readable, but escape control and invisible characters.
        for character in text.chars() {
            if is_invisible(character) || character == '\\' {
                write!(f, "{}", character.escape_default())?;
            } else {
                write!(f, "{character}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for LockName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LockName({self})")
    }
}

/// The error for an invalid lock name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ParseNameError {
    /// The name is empty.
    Empty,
    /// The name is longer than [`LockName::MAX_BYTES`].
    TooLong {
        /// The length in bytes.
        length: usize,
    },
}

impl fmt::Display for ParseNameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => write!(f, "a lock name must not be empty"),
            Self::TooLong { length } => {
                write!(f, "a lock name must be at most {} bytes, not {length}", LockName::MAX_BYTES)
            }
        }
    }
}

impl core::error::Error for ParseNameError {}

/// A non-empty, sorted set of names that are acquired together.
///
/// Sorting prevents deadlock between callers that list the names in different orders. Removing
/// duplicates prevents a caller from waiting for itself.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Names(Arc<[LockName]>);

impl Names {
    /// The maximum number of names. A set is acquired in one atomic operation, which must stay
    /// fast.
    pub const MAX: usize = 64;
    /// The maximum number of names read, including duplicates. This bounds infinite iterators.
    const MAX_GIVEN: usize = Self::MAX * 64;

    /// Creates a set with one name.
    #[must_use]
    pub fn one(name: LockName) -> Self {
        Self(Arc::from([name]))
    }

    /// Creates a set by sorting and deduplicating `names`.
    ///
    /// # Errors
    ///
    /// Fails if there are no names, more than [`Names::MAX`] distinct names, or more than 4,096
    /// including duplicates.
    pub fn new(names: impl IntoIterator<Item = LockName>) -> Result<Self, NamesError> {
        let mut names: Vec<LockName> = names.into_iter().take(Self::MAX_GIVEN + 1).collect();
        // Do not truncate: the caller would believe that it had locked the unread names.
        if names.len() > Self::MAX_GIVEN {
            return Err(NamesError::TooMany { count: names.len() });
        }

        names.sort();
        names.dedup();
        match names.len() {
            0 => Err(NamesError::Empty),
            1..=Self::MAX => Ok(Self(Arc::from(names))),
            count => Err(NamesError::TooMany { count }),
        }
    }

    /// Returns the names in sort order.
    #[must_use]
    pub fn as_slice(&self) -> &[LockName] {
        &self.0
    }

    /// Returns the first name in sort order, which identifies the set in messages.
    #[must_use]
    pub fn first(&self) -> &LockName {
        &self.0[0]
    }

    /// Iterates over the names in sort order.
    pub fn iter(&self) -> core::slice::Iter<'_, LockName> {
        self.0.iter()
    }

    /// Returns the number of names, which is at least one.
    #[must_use]
    #[allow(clippy::len_without_is_empty)] // A set is never empty.
    pub fn len(&self) -> usize {
        self.0.len()
    }
}

impl<'a> IntoIterator for &'a Names {
    type Item = &'a LockName;
    type IntoIter = core::slice::Iter<'a, LockName>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl From<LockName> for Names {
    fn from(name: LockName) -> Self {
        Self::one(name)
    }
}

impl fmt::Display for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, name) in self.iter().enumerate() {
            if index > 0 {
                write!(f, ", ")?;
            }
            write!(f, "{name}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Names({self})")
    }
}

/// The error for an invalid set of names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NamesError {
    /// The set is empty.
    Empty,
    /// The set has more than [`Names::MAX`] distinct names.
    TooMany {
        /// The number of names. Counting stops at 4,097.
        count: usize,
    },
}

impl fmt::Display for NamesError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => write!(f, "a set of locks needs at least one name"),
            Self::TooMany { count } if *count > Names::MAX_GIVEN => write!(
                f,
                "a set can have at most {} names, but this one has more than {}",
                Names::MAX,
                Names::MAX_GIVEN
            ),
            Self::TooMany { count } => {
                write!(f, "a set can have at most {} names, but this one has {count}", Names::MAX)
            }
        }
    }
}

impl core::error::Error for NamesError {}

#[cfg(test)]
mod tests {
    use std::{format, string::ToString, vec};

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn length_must_be_1_to_512_bytes() {
        assert_eq!(LockName::new([]), Err(ParseNameError::Empty));
        assert!(LockName::new([0]).is_ok());
        assert!(LockName::new(vec![7; 512]).is_ok());
        assert_eq!(LockName::new(vec![7; 513]), Err(ParseNameError::TooLong { length: 513 }));
    }

    #[test]
    fn display_escapes_control_characters() {
        let name = LockName::new("a\n\x1b[31mb").expect("a name");
        assert_eq!(name.to_string(), "a\\n\\u{1b}[31mb");
        assert_eq!(LockName::new([0xff, b'a', 0]).expect("a name").to_string(), "\\xffa\\x00");
        assert_eq!(LockName::new("naïve 🔒").expect("a name").to_string(), "naïve 🔒");
        let unseen = LockName::new("a\u{202e}b\u{200b}").expect("a name");
        assert_eq!(unseen.to_string(), "a\\u{202e}b\\u{200b}");
    }

    #[test]
    fn set_must_have_1_to_64_names() {
        assert_eq!(Names::new([]), Err(NamesError::Empty));
        let many = (0..65).map(|n| LockName::new(format!("{n}")).expect("a name"));
        assert_eq!(Names::new(many), Err(NamesError::TooMany { count: 65 }));
    }

    #[test]
    fn duplicates_never_hide_a_later_name() {
        let name = |text: &str| LockName::new(text).expect("a name");
        let set =
            |duplicates| Names::new(core::iter::repeat_n(name("a"), duplicates).chain([name("b")]));
        assert_eq!(set(4_095).map(|names| names.len()), Ok(2));
        assert_eq!(set(4_096), Err(NamesError::TooMany { count: 4_097 }));
        let endless = Names::new(core::iter::repeat(name("a"))).expect_err("too many names");
        assert!(endless.to_string().ends_with("has more than 4096"), "{endless}");
    }

    proptest! {
        #[test]
        fn a_set_is_sorted_unique_and_complete(
            names in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..4), 1..40)
        ) {
            let set = Names::new(names.iter().map(|n| LockName::new(n).expect("a name")))
                .expect("a set");
            prop_assert!(set.as_slice().windows(2).all(|pair| pair[0] < pair[1]));
            for name in &names {
                prop_assert!(set.iter().any(|member| member.as_bytes() == name.as_slice()));
            }
            prop_assert!(set.iter().all(|member| names.iter().any(|n| n == member.as_bytes())));
        }
    }
}
