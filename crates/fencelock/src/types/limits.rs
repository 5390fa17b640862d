//! Error messages for out-of-range permit, step and party counts.
//!
//! The client checks `Mode::is_valid` before sending a request, and stores apply the same rule.
//! Both failures produce the same message.

use fencelock_core::Mode;

/// Returns the mode if its counts are in range.
pub(crate) fn checked(mode: Mode) -> Result<Mode, String> {
    if mode.is_valid() { Ok(mode) } else { Err(refusal(&mode)) }
}

/// Returns the message for a mode that is out of range.
pub(crate) fn refusal(mode: &Mode) -> String {
    let most_permits = Mode::MAX_LIMIT;
    let most = Mode::MAX_PARTIES;

    match mode {
        Mode::Permits { limit, .. } if !(1..=most_permits).contains(limit) => {
            format!("a semaphore must have 1 to {most_permits} permits, not {limit}")
        }
        Mode::Permits { permits: 0, .. } => "at least 1 permit must be requested".to_owned(),
        Mode::Permits { permits, limit } => {
            format!("requested {permits} permits, but the limit is {limit}")
        }
        Mode::CountDown { count } | Mode::Opening { count } => {
            format!("a latch must have 1 to {most} steps, not {count}")
        }
        Mode::Meeting { parties } => {
            format!("a barrier must have 1 to {most} parties, not {parties}")
        }
        // These modes have no counts, so the store refused for another reason.
        _ => "the request exceeds the lock's capacity".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_counts_are_reported() {
        let permits = |permits, limit| Mode::Permits { permits, limit };
        let (most, many) = (Mode::MAX_LIMIT, Mode::MAX_PARTIES);
        let possible = [
            permits(1, 1),
            permits(most, most),
            Mode::CountDown { count: 1 },
            Mode::Opening { count: many },
            Mode::Meeting { parties: many },
            Mode::Shared,
        ];
        for mode in possible {
            assert_eq!(checked(mode.clone()), Ok(mode));
        }
        let refused = [
            (permits(0, 3), "at least 1 permit must be requested"),
            (permits(4, 3), "requested 4 permits, but the limit is 3"),
            (permits(1, 0), "a semaphore must have 1 to 1000000 permits, not 0"),
            (permits(1, most + 1), "a semaphore must have 1 to 1000000 permits, not 1000001"),
            (Mode::CountDown { count: 0 }, "a latch must have 1 to 1024 steps, not 0"),
            (Mode::Opening { count: many + 1 }, "a latch must have 1 to 1024 steps, not 1025"),
            (
                Mode::Meeting { parties: many + 1 },
                "a barrier must have 1 to 1024 parties, not 1025",
            ),
        ];
        for (mode, what) in refused {
            assert_eq!(checked(mode), Err(what.to_owned()));
        }
    }
}
