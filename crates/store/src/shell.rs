//! Quotes the words of the shell commands that messages suggest.

/// Quotes a word for a shell, if necessary.
///
/// No argument can contain a NUL, so it is shown as U+FFFD, like a path's invalid bytes.
#[must_use]
pub fn quoted(word: &str) -> String {
    let word = word.replace('\0', "\u{fffd}");
    shlex::try_quote(&word).expect("only a NUL cannot be quoted").into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nul_is_replaced() {
        assert_eq!(quoted("a\0b"), "'a\u{fffd}b'");
    }
}
