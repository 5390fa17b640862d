//! Classifies the characters that a reader cannot see, or easily overlooks.

/// Returns whether this is a control, bidirectional or zero-width character, which can spoof or
/// hide text on a terminal.
#[must_use]
pub fn is_invisible(character: char) -> bool {
    let is_formatting = matches!(
        character,
        '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}'
    );
    character.is_control() || is_formatting
}

/// Returns whether this is an invisible character that is never intended in a path or key prefix.
///
/// Joiners and direction marks do not count, because Persian, Hebrew and emoji are written with
/// them. SQLite refuses a new path that has such a character, so a longer list breaks users.
#[must_use]
pub fn is_stray(character: char) -> bool {
    character.is_control() || matches!(character, '\u{200b}' | '\u{2060}' | '\u{feff}')
}

/// Returns whether part of a key has characters that careless quoting, an inline comment or a CRLF
/// file leaves behind.
#[must_use]
pub fn has_stray_characters(text: &str) -> bool {
    let is_padding = |c: char| c.is_whitespace() || "\"'`‘’“”".contains(c);
    text.contains(is_stray)
        || text.contains(" #")
        || text.starts_with(is_padding)
        || text.ends_with(is_padding)
}
