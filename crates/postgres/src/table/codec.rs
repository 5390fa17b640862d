//! Encodes the `record` and `queue` columns.
//!
//! A value is a version byte followed by its fields, in the order of the `fields!` lists below.
//! Numbers are big-endian and times are in microseconds. An option starts with a Boolean, and a list
//! or byte string with a 32-bit length. An empty column means no record or no waiters.

use std::time::Duration;

use fencelock_core::{
    Binding, FencingToken, ForeignKind, Kind, ListenerId, Metadata, Mode, Owner, QueueEntry,
    Record, RecordState, Retain, Share, SharedHolders, StoreTime, Token, Ttl,
};

const VERSION: u8 = 1;

pub(crate) fn encode_record(record: Option<&Record>) -> Vec<u8> {
    let Some(record) = record else { return Vec::new() };
    let mut out = vec![VERSION];
    record.write(&mut out);
    out
}

pub(crate) fn encode_queue<'a>(queue: impl Iterator<Item = &'a QueueEntry>) -> Vec<u8> {
    let queue: Vec<_> = queue.collect();
    if queue.is_empty() {
        return Vec::new();
    }

    let mut out = vec![VERSION];
    write_length(queue.len(), &mut out);
    for entry in queue {
        entry.write(&mut out);
    }
    out
}

pub(crate) fn decode_record(column: &[u8]) -> Result<Option<Record>, ForeignKind> {
    decode(column)
}

pub(crate) fn decode_queue(column: &[u8]) -> Result<Vec<QueueEntry>, ForeignKind> {
    decode(column).map(Option::unwrap_or_default)
}

fn decode<T: Field>(column: &[u8]) -> Result<Option<T>, ForeignKind> {
    let Some((&version, mut rest)) = column.split_first() else { return Ok(None) };
    if version != VERSION {
        return Err(ForeignKind::Version(version.to_string().into()));
    }

    match T::read(&mut rest) {
        Some(value) if rest.is_empty() => Ok(Some(value)),
        _ => Err(ForeignKind::Unreadable),
    }
}

/// A value with a binary encoding.
trait Field: Sized {
    fn write(&self, out: &mut Vec<u8>);

    /// Consumes one value from the start of `input`, or returns `None` if it is invalid.
    fn read(input: &mut &[u8]) -> Option<Self>;
}

impl<const LENGTH: usize> Field for [u8; LENGTH] {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        let (value, rest) = input.split_first_chunk()?;
        *input = rest;
        Some(*value)
    }
}

impl<T: Field> Field for Option<T> {
    fn write(&self, out: &mut Vec<u8>) {
        self.is_some().write(out);
        if let Some(value) = self {
            value.write(out);
        }
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        let is_present = bool::read(input)?;
        if !is_present {
            return Some(None);
        }
        let value = T::read(input)?;
        Some(Some(value))
    }
}

impl<T: Field> Field for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) {
        write_length(self.len(), out);
        for item in self {
            item.write(out);
        }
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        let length = u32::read(input)?;
        (0..length).map(|_| T::read(input)).collect()
    }
}

fn write_length(length: usize, out: &mut Vec<u8>) {
    u32::try_from(length).unwrap_or(u32::MAX).write(out);
}

/// Encodes types as byte strings.
macro_rules! byte_strings {
    ($($type:ty),*) => {$(
        impl Field for $type {
            fn write(&self, out: &mut Vec<u8>) {
                write_length(self.as_bytes().len(), out);
                out.extend_from_slice(self.as_bytes());
            }

            fn read(input: &mut &[u8]) -> Option<Self> {
                let length = u32::read(input)?;
                let length = usize::try_from(length).ok()?;
                let bytes = input.split_off(..length)?;
                Self::new(bytes).ok()
            }
        }
    )*};
}

byte_strings!(Metadata, Owner);

/// Encodes each type as another one, with a conversion to it and a checked conversion back.
macro_rules! conversions {
    ($($type:ty as $stored:ty: |$value:ident| $to:expr, |$raw:pat_param| $from:expr;)*) => {$(
        impl Field for $type {
            fn write(&self, out: &mut Vec<u8>) {
                let $value = self;
                <$stored>::write(&$to, out);
            }

            fn read(input: &mut &[u8]) -> Option<Self> {
                let $raw = <$stored>::read(input)?;
                $from
            }
        }
    )*};
}

conversions! {
    u8 as [u8; 1]: |byte| [*byte], |[byte]| Some(byte);
    u32 as [u8; 4]: |number| number.to_be_bytes(), |bytes| Some(Self::from_be_bytes(bytes));
    u64 as [u8; 8]: |number| number.to_be_bytes(), |bytes| Some(Self::from_be_bytes(bytes));
    bool as u8: |flag| u8::from(*flag), |byte| if byte <= 1 { Some(byte == 1) } else { None };
    Token as [u8; Token::BYTES]: |token| *token.as_bytes(), |bytes| Some(Self::from_bytes(bytes));
    FencingToken as u64: |token| token.as_u64(), |number| Self::new(number).ok();
    ListenerId as u64: |listener| listener.as_u64(), |bits| Some(Self::from_u64(bits));
    StoreTime as u64: |time| time.as_micros(), |micros| Some(Self::from_micros(micros));
    Duration as u64: |span| u64::try_from(span.as_micros()).unwrap_or(u64::MAX),
        |micros| Some(Self::from_micros(micros));
    Ttl as Duration: |ttl| ttl.as_duration(), |span| Self::new(span).ok();
    Retain as Duration: |retain| retain.as_duration(), |span| Some(Self::new(span));
    Kind as u8: |kind| u8::try_from(kind.letter()).unwrap_or(0),
        |byte| Self::from_letter(byte.into());
    // This store cannot observe processes, so it drops bindings.
    Binding as [u8; 0]: |_binding| [], |_| Some(Self::Unbound);
}

/// Encodes each enum as a tag followed by the fields of its variant.
macro_rules! variants {
    ($($type:ty { $($tag:literal => $variant:ident { $($field:tt: $name:ident),* },)* })*) => {$(
        impl Field for $type {
            #[allow(unreachable_patterns)] // Only some of the enums are `non_exhaustive`.
            fn write(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant { $($field: $name),* } => {
                        out.push($tag);
                        $($name.write(out);)*
                    })*
                    // `Capabilities::modes` keeps other variants from reaching the store.
                    _ => out.push(0),
                }
            }

            fn read(input: &mut &[u8]) -> Option<Self> {
                match u8::read(input)? {
                    $($tag => Some(Self::$variant { $($field: Field::read(input)?),* }),)*
                    _ => None,
                }
            }
        }
    )*};
}

variants! {
    RecordState {
        b'h' => Held {},
        b'r' => Reserved {},
        b's' => Shared {},
        b'f' => Free {},
    }
    Mode {
        b'x' => Exclusive {},
        b's' => Shared {},
        b'o' => Owned { 0: owner },
        b'p' => Permits { permits: wanted, limit: total },
        b'c' => CountDown { count: steps },
        b'l' => Opening { count: steps },
        b'b' => Meeting { parties: size },
    }
}

/// Encodes each struct as its fields, in the order given.
macro_rules! fields {
    ($($type:ty { $($field:ident),* })*) => {$(
        impl Field for $type {
            fn write(&self, out: &mut Vec<u8>) {
                $(self.$field.write(out);)*
            }

            fn read(input: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: Field::read(input)?),* })
            }
        }
    )*};
}

fields! {
    Record {
        kind, state, token, fencing_token, fence_by_token, first_fence, listener, revoked,
        unattended, end, forget_at, metadata, crowd
    }
    SharedHolders { shares, limit, owner, spent }
    Share { token, fencing_token, weight, end, listener, revoked, unattended, metadata, binding }
    QueueEntry {
        token, is_set, listener, seen, live, claim, retain, metadata, binding, floor, reserve,
        barging, mode
    }
}

#[cfg(test)]
mod tests {
    use fencelock_core::{AcquireRequest, EnqueueRequest, LockName, LockTable, StoreNow};

    use super::*;

    /// Returns a semaphore's record with one holder, and its queue with one waiter.
    fn sample() -> (Record, Vec<QueueEntry>) {
        let (name, ttl) = (LockName::new("x").expect("a name"), Ttl::MAX);
        let mut table = LockTable::default();
        for byte in [0xaa, 0xbb] {
            let mut request = AcquireRequest::new(name.clone(), Token::from_bytes([byte; 16]), ttl);
            request.mode = Mode::Permits { permits: 2, limit: 3 };
            request.metadata = Metadata::new("meta").expect("metadata");
            request.listener = Some(ListenerId::from_u64(7));
            request.place = Some(EnqueueRequest::new(ttl, EnqueueRequest::LIVE));
            let _ = table.acquire(&request, StoreNow::same(StoreTime::from_micros(256)));
        }
        (table.record(&name).expect("a record").clone(), table.wait_queue(&name).cloned().collect())
    }

    #[test]
    fn version_1_is_stable() {
        let (record, queue) = sample();
        assert_eq!(
            hex::encode(encode_record(Some(&record))),
            "017373000100000000000001000000000000000000141dd7610000000014419aa700000000000100\
             000001aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa01000000000000010000000002000000141dd76100\
             0100000000000000070000000000046d65746101000000030000000000"
        );
        assert_eq!(
            hex::encode(encode_queue(queue.iter())),
            "0100000001bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb00010000000000000007000000000000010000\
             00000001c9c380000000141dd760000000000023c34600000000046d657461000000000000700000\
             000200000003"
        );
    }

    #[test]
    fn values_round_trip() {
        let (record, queue) = sample();
        assert_eq!(decode_record(&encode_record(Some(&record))), Ok(Some(record)));
        assert_eq!(decode_queue(&encode_queue(queue.iter())), Ok(queue));
        assert_eq!(decode_record(&encode_record(None)), Ok(None));
        assert_eq!(decode_queue(&encode_queue([].iter())), Ok(Vec::new()));
    }

    #[test]
    fn truncated_padded_and_newer_values_are_foreign() {
        let mut bytes = encode_record(Some(&sample().0));
        for end in 1..bytes.len() {
            assert_eq!(decode_record(&bytes[..end]), Err(ForeignKind::Unreadable), "cut at {end}");
        }
        bytes.push(0);
        assert_eq!(decode_record(&bytes), Err(ForeignKind::Unreadable));
        bytes[0] = 2;
        assert_eq!(decode_record(&bytes), Err(ForeignKind::Version("2".into())));
        assert_eq!(decode_queue(&[VERSION, 0xff, 0xff, 0xff, 0xff]), Err(ForeignKind::Unreadable));
    }
}
