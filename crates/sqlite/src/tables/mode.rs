//! Encodes a waiter's lock mode and a shared lock's state as column values.
//!
//! - `mode`: a one-byte tag, then the mode's numbers (4 bytes each, big-endian) or its owner.
//! - `crowd`: the limit (4 bytes, 0 for none), the owner's length and the spent token count (1 byte
//!   each), the owner, and the spent tokens (16 bytes each). The last two are padded to their
//!   maximum size, so a release updates the value in place and needs no extra space. The
//!   [`Tally`] takes the end of the owner's padding, unless the owner is too long.

use fencelock_core::{Mode, Owner, SharedHolders, Token};

use crate::tables::tally::Tally;

/// Encodes the `mode` column. `Exclusive` is stored as NULL.
pub(crate) fn mode_column(mode: &Mode) -> Option<Vec<u8>> {
    let tagged = |tag: u8, numbers: &[u32]| {
        let mut bytes = vec![tag];
        bytes.extend(numbers.iter().flat_map(|number| number.to_be_bytes()));
        bytes
    };

    match mode {
        Mode::Shared => Some(vec![SHARED]),
        Mode::Owned(owner) => Some([&[OWNED], owner.as_bytes()].concat()),
        Mode::Permits { permits, limit } => Some(tagged(PERMITS, &[*permits, *limit])),
        Mode::CountDown { count } => Some(tagged(COUNT_DOWN, &[*count])),
        Mode::Opening { count } => Some(tagged(OPENING, &[*count])),
        Mode::Meeting { parties } => Some(tagged(MEETING, &[*parties])),
        // Only `Exclusive` remains.
        _ => None,
    }
}

/// Decodes the output of [`mode_column`].
pub(crate) fn mode(column: Option<&[u8]>) -> Option<Mode> {
    let column = column.unwrap_or(&[ALONE]);
    let (&tag, rest) = column.split_first()?;
    let (numbers, _) = rest.as_chunks();
    let number = |index: usize| numbers.get(index).copied().map(u32::from_be_bytes);

    match tag {
        ALONE => Some(Mode::Exclusive),
        SHARED => Some(Mode::Shared),
        OWNED => Owner::new(rest).ok().map(Mode::Owned),
        PERMITS => {
            let permits = number(0)?;
            let limit = number(1)?;
            Some(Mode::Permits { permits, limit })
        }
        COUNT_DOWN => number(0).map(|count| Mode::CountDown { count }),
        OPENING => number(0).map(|count| Mode::Opening { count }),
        MEETING => number(0).map(|parties| Mode::Meeting { parties }),
        _ => None,
    }
}

const ALONE: u8 = 0;
const SHARED: u8 = 1;
const OWNED: u8 = 2;
const PERMITS: u8 = 3;
const COUNT_DOWN: u8 = 4;
const OPENING: u8 = 5;
const MEETING: u8 = 6;

/// Encodes the `crowd` column: the limit, owner, tally and spent tokens, but not the shares.
pub(crate) fn crowd_column(crowd: &SharedHolders, tally: Tally) -> Vec<u8> {
    let owner = crowd.owner.as_ref().map(Owner::as_bytes).unwrap_or_default();
    let mut bytes = crowd.limit.unwrap_or(0).to_be_bytes().to_vec();
    bytes.push(u8::try_from(owner.len()).unwrap_or(0));
    bytes.push(u8::try_from(crowd.spent.len()).unwrap_or(0));
    bytes.extend_from_slice(owner);

    let has_room_for_tally = bytes.len() <= TALLY_FROM;
    if has_room_for_tally {
        bytes.resize(TALLY_FROM, 0);
        bytes.extend_from_slice(tally.encode().as_flattened());
    }

    bytes.resize(SPENT_FROM, 0);
    bytes.extend(crowd.spent.iter().flat_map(|token| *token.as_bytes()));
    bytes.resize(CROWD_BYTES, 0);
    bytes
}

/// Decodes the output of [`crowd_column`]. The result has no shares.
pub(crate) fn crowd(column: &[u8]) -> Option<(SharedHolders, Option<Tally>)> {
    let column: &[u8; CROWD_BYTES] = column.try_into().ok()?;
    let (limit, rest) = column.split_first_chunk::<4>()?;
    let [owner_length, spent_length, ..] = *rest else { return None };

    let padded_owner = &column[OWNER_FROM..SPENT_FROM];
    let owner = padded_owner.get(..usize::from(owner_length))?;
    let (padded_spent, _) = column[SPENT_FROM..].as_chunks::<{ Token::BYTES }>();
    let spent = padded_spent.get(..usize::from(spent_length))?;

    let limit = match u32::from_be_bytes(*limit) {
        0 => None,
        limit => Some(limit),
    };
    let mut crowd = SharedHolders { limit, ..SharedHolders::default() };
    if !owner.is_empty() {
        let owner = Owner::new(owner).ok()?;
        crowd.owner = Some(owner);
    }
    crowd.spent = spent.iter().map(|bytes| Token::from_bytes(*bytes)).collect();

    let has_room_for_tally = OWNER_FROM + owner.len() <= TALLY_FROM;
    let tally = if has_room_for_tally {
        column[TALLY_FROM..].first_chunk().and_then(Tally::decode)
    } else {
        None
    };
    Some((crowd, tally))
}

const OWNER_FROM: usize = 6;
const SPENT_FROM: usize = OWNER_FROM + Owner::MAX_BYTES;
const TALLY_FROM: usize = SPENT_FROM - Tally::BYTES;
const CROWD_BYTES: usize = SPENT_FROM + SharedHolders::MAX_SPENT * Token::BYTES;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_round_trip() {
        let owner = |bytes: &[u8]| Owner::new(bytes).expect("a short owner");
        for all in [
            Mode::Exclusive,
            Mode::Shared,
            Mode::Owned(owner(b"\0\xff")),
            Mode::Permits { permits: 1, limit: u32::MAX },
            Mode::CountDown { count: 3 },
            Mode::Opening { count: 256 },
            Mode::Meeting { parties: 65_536 },
        ] {
            assert_eq!(mode(mode_column(&all).as_deref()), Some(all));
        }
        for wrong in [&[][..], &[99], &[OWNED], &[PERMITS, 0, 0, 0, 1], &[MEETING, 1]] {
            assert_eq!(mode(Some(wrong)), None, "{wrong:?}");
        }
    }

    #[test]
    fn tally_is_stored_unless_the_owner_needs_its_space() {
        let tally = Tally { shares: 9, weight: 70_000, revoked: 1, attended: 8 };
        for (length, stored) in [(0, true), (48, true), (49, false), (64, false)] {
            let owned = SharedHolders {
                owner: Owner::new(vec![0xff; length]).ok(),
                ..SharedHolders::default()
            };
            assert_eq!(crowd(&crowd_column(&owned, tally)), Some((owned, stored.then_some(tally))));
        }
    }

    #[test]
    fn shared_lock_state_round_trips() {
        let mut full = SharedHolders { limit: Some(7), ..SharedHolders::default() };
        full.owner = Owner::new(b"job".to_vec()).ok();
        full.spent = (0..32).map(|number| Token::from_bytes([number; Token::BYTES])).collect();
        for all in [SharedHolders::default(), full] {
            assert_eq!(crowd(&crowd_column(&all, Tally::default())), Some((all, None)));
        }
        let mut wrong = crowd_column(&SharedHolders::default(), Tally::default());
        wrong[4] = 65;
        assert_eq!(crowd(&wrong), None);
        wrong[4] = 0;
        wrong[5] = 33;
        assert_eq!(crowd(&wrong), None);
        assert_eq!(crowd(&wrong[1..]), None);
    }
}
