//! Parses the durations in the URLs of Redis and PostgreSQL.

use std::{ops::RangeInclusive, time::Duration};

/// The range of a time limit, such as `request_timeout`.
pub const TIME_LIMITS: RangeInclusive<Duration> =
    Duration::from_millis(1)..=Duration::from_secs(3600);

/// Parses `250ms` or `2.5s`, and returns it if it is in `range`.
///
/// A bare number counts seconds, as in redis-py and go-redis.
pub fn parse(text: &str, range: RangeInclusive<Duration>) -> Option<Duration> {
    let seconds = match text.strip_suffix("ms") {
        Some(millis) => millis.parse::<f64>().ok()? / 1e3,
        None => text.strip_suffix('s').unwrap_or(text).parse().ok()?,
    };

    let duration = Duration::try_from_secs_f64(seconds).ok()?;
    range.contains(&duration).then_some(duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_is_optional_and_the_range_is_inclusive() {
        for (text, millis) in
            [("1ms", 1), ("0.001", 1), ("2.5s", 2_500), ("1e3ms", 1_000), ("3600", 3_600_000)]
        {
            assert_eq!(parse(text, TIME_LIMITS), Some(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn anything_else_is_refused() {
        for text in ["", "s", "0", "0.9ms", "3600.1", "-1s", "NaN", "inf", "1e400", "1m", "1 s"] {
            assert_eq!(parse(text, TIME_LIMITS), None, "{text}");
        }
    }
}
