//! Removes the byte order mark with which some Windows editors start a UTF-8 file.

/// Returns `text` without its leading byte order marks.
#[must_use]
pub fn strip(mut text: &[u8]) -> &[u8] {
    while let Some(rest) = text.strip_prefix("\u{feff}".as_bytes()) {
        text = rest;
    }
    text
}
