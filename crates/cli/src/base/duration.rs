//! Parses and formats durations.
//!
//! The grammar is narrow on purpose: a lenient parser would read `5M` as five months.

use std::time::Duration;

/// Parses `500ms`, `1.5s`, `1h30m` or `1d`. Only `0` needs no unit.
///
/// # Errors
/// Returns a message for the caller to prefix with the name of the setting.
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    let shown = text.escape_debug();
    if text.is_empty() {
        return Err(format!("is empty; {EXAMPLES}"));
    }
    if text == "0" {
        return Ok(Duration::ZERO);
    }

    if is_number(text) {
        return Err(format!("`{shown}` has no unit; use `{shown}s` or `{shown}ms`"));
    }
    if text.starts_with('-') {
        return Err(format!("`{shown}` is negative; {EXAMPLES}"));
    }
    if !is_well_formed(text) {
        return Err(format!("`{shown}` is invalid; {EXAMPLES}"));
    }

    humantime::parse_duration(text).map_err(|_| format!("`{shown}` is too large or too precise"))
}

/// Adds the unit to a bare number of seconds, such as `10` or `.5`, which `flock -w` accepts.
pub(crate) fn default_to_seconds(text: &str) -> String {
    let number = if text.starts_with('.') { format!("0{text}") } else { text.to_owned() };
    if is_number(&number) { format!("{number}s") } else { text.to_owned() }
}

fn is_number(text: &str) -> bool {
    text.splitn(2, '.')
        .all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Checks for a sequence of numbers with units, ordered from the largest unit to the smallest.
fn is_well_formed(text: &str) -> bool {
    let mut rest = text;
    let mut smaller_units = UNITS;

    while !rest.is_empty() {
        let digits = rest.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b'.').count();
        let (number, after_number) = rest.split_at(digits);
        let letters = after_number.bytes().take_while(u8::is_ascii_lowercase).count();
        let (unit, after_unit) = after_number.split_at(letters);

        let Some(at) = smaller_units.iter().position(|known| *known == unit) else { return false };
        if !is_number(number) {
            return false;
        }

        smaller_units = &smaller_units[at + 1..];
        rest = after_unit;
    }
    true
}

/// Formats a duration in at most two units: `1h30m`, `2s`, `1.5s`, `250ms`.
pub(crate) fn show(duration: Duration) -> String {
    if duration < Duration::from_secs(10) {
        let millis = duration.as_millis();
        let seconds = millis / 1_000;
        let tenths = millis % 1_000 / 100;
        return match millis {
            0..1_000 => format!("{millis}ms"),
            _ if millis.is_multiple_of(1_000) => format!("{seconds}s"),
            _ => format!("{seconds}.{tenths}s"),
        };
    }

    let seconds = duration.as_secs();
    let parts = [
        (seconds / 86_400, "d"),
        (seconds / 3_600 % 24, "h"),
        (seconds / 60 % 60, "m"),
        (seconds % 60, "s"),
    ];
    let shown: Vec<String> = parts
        .iter()
        .filter(|(count, _)| *count > 0)
        .take(2)
        .map(|(count, unit)| format!("{count}{unit}"))
        .collect();
    shown.concat()
}

/// The units, from the largest.
const UNITS: &[&str] = &["d", "h", "m", "s", "ms"];
const EXAMPLES: &str = "use a duration such as `500ms`, `1.5s`, `1m` or `1h30m`";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_requires_a_valid_unit() {
        for (text, millis) in [
            ("500ms", 500),
            ("2s", 2_000),
            ("1m", 60_000),
            ("1h30m", 5_400_000),
            ("1d", 86_400_000),
            ("1m1s5ms", 61_005),
            ("0s", 0),
            ("0", 0),
            ("1.5s", 1_500),
            ("0.25h", 900_000),
            ("007s", 7_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in [
            "",
            "5",
            "1790000000",
            " 5 s ",
            "5 s",
            " 5s",
            "5s ",
            "5S",
            "5MS",
            "1.5",
            "1.s",
            "1.2.3s",
            "-1s",
            "-5",
            "+5s",
            "1ns",
            "1us",
            "5M",
            "5y",
            "5w",
            "s",
            "ms",
            "5s5s",
            "5s1m",
            "1m,5s",
            "٥s",
            "5sec",
            "5s\n",
            "99999999999999999999s",
            "0x5s",
            "1e3s",
            "inf",
            "∞",
        ] {
            assert!(parse(text).is_err(), "{text:?}");
        }
        assert!(parse("5").is_err_and(|message| message.contains("`5s`")));
    }

    #[test]
    fn show_uses_at_most_two_units() {
        for (millis, text) in [
            (0, "0ms"),
            (250, "250ms"),
            (1_500, "1.5s"),
            (2_000, "2s"),
            (12_345, "12s"),
            (90_000, "1m30s"),
            (3_600_000, "1h"),
            (90_061_000, "1d1h"),
        ] {
            assert_eq!(show(Duration::from_millis(millis)), text);
        }
    }
}
