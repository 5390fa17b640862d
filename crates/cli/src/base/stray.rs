//! Detects the characters that environment files and missing shells leave around a value.
//!
//! Stray spaces, quotes and carriage returns are never removed, because that could move an existing
//! lock. The value is refused instead.

/// Returns `text` without surrounding whitespace, quotes and byte order marks.
pub(crate) fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '\u{feff}'))
}

/// Describes the stray characters around `text`, if it has any, without quoting it.
pub(crate) fn describe(text: &str) -> Option<&'static str> {
    if text.ends_with('\r') {
        Some("ends with a carriage return, as left by a file with CRLF line endings")
    } else if text.trim() != text {
        Some("starts or ends with whitespace")
    } else if text.starts_with('\u{feff}') {
        Some("starts with a byte order mark")
    } else if text.starts_with(['"', '\'']) && text.ends_with(['"', '\'']) {
        Some("is enclosed in quotes")
    } else {
        None
    }
}
