//! Parses replies into Rust values without panicking. A malformed reply is always an error; a lock
//! is reported as not owned only when a script says so explicitly.

use std::{sync::Arc, time::Duration};

use fencelock_core::{
    Fence, FencingToken, Foreign, ForeignKind, Grant, Holder, Kind, LockName, Metadata, Names,
    NotHeld, Novelty, Owner, Proof, Sharing, StoreTime, Token,
};
use redis::Value;

/// A reply that cannot be decoded, with a description of the problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DecodeError(pub(crate) &'static str);

/// Returns the bytes of any string type.
pub(crate) fn bytes(value: &Value) -> Result<&[u8], DecodeError> {
    match value {
        Value::BulkString(bytes) => Ok(bytes),
        Value::SimpleString(text) | Value::VerbatimString { text, .. } => Ok(text.as_bytes()),
        Value::Okay => Ok(b"OK"),
        Value::Attribute { data, .. } => bytes(data),
        _ => Err(DecodeError("a value that is not a string")),
    }
}

/// Decodes an integer in any form that a server or proxy may use.
pub(crate) fn number(value: &Value) -> Result<i64, DecodeError> {
    const INVALID: DecodeError = DecodeError("a value that is not an integer");
    match value {
        Value::Int(number) => Ok(*number),
        Value::Boolean(flag) => Ok(i64::from(*flag)),
        Value::Double(number) if number.fract() == 0.0 && number.abs() <= 9e15 => {
            // Below 2^53 the conversion is exact.
            #[allow(clippy::cast_possible_truncation)]
            Ok(*number as i64)
        }
        Value::Attribute { data, .. } => number(data),
        other => {
            let digits = bytes(other).map_err(|_| INVALID)?;
            let text = std::str::from_utf8(digits).map_err(|_| INVALID)?;
            text.parse().map_err(|_| INVALID)
        }
    }
}

/// Returns the elements of an array or set.
pub(crate) fn list(value: &Value) -> Result<&[Value], DecodeError> {
    match value {
        Value::Array(elements) | Value::Set(elements) => Ok(elements),
        Value::Attribute { data, .. } => list(data),
        _ => Err(DecodeError("a value that is not a list")),
    }
}

/// Decodes a `PTTL` result, where -1 means no expiry and -2 a missing key.
pub(crate) fn time_left(value: &Value) -> Result<Option<Duration>, DecodeError> {
    match number(value)? {
        -1 => Ok(None),
        -2 => Ok(Some(Duration::ZERO)),
        millis => {
            let millis =
                u64::try_from(millis).map_err(|_| DecodeError("a negative remaining TTL"))?;
            Ok(Some(Duration::from_millis(millis)))
        }
    }
}

/// Describes a foreign value by its Redis type.
pub(crate) fn foreign_type(word: &[u8]) -> ForeignKind {
    match word {
        b"" => ForeignKind::Unreadable,
        word => ForeignKind::Type(Arc::from(String::from_utf8_lossy(word))),
    }
}

/// Returns the name of a record's kind, or its code if the kind is unknown.
fn kind_word(letter: &[u8]) -> Arc<str> {
    if let [code] = letter
        && let Some(kind) = Kind::from_letter(char::from(*code))
    {
        return kind.as_str().into();
    }
    Arc::from(String::from_utf8_lossy(letter))
}

/// Reads the fixed-width fields of a native script's reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fields<'a> {
    rest: &'a [u8],
}

/// A lease's start time and duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseFields {
    stamp: u64,
    millis: u64,
}

impl LeaseFields {
    /// Stands for the absence of a lease.
    const NONE: Self = Self { stamp: 9_999_999_999_999_999, millis: 99_999_999 };

    /// Returns the time remaining at `at`.
    pub(crate) fn remaining(self, at: StoreTime) -> Duration {
        let end = self.stamp.saturating_add(self.millis.saturating_mul(1_000));
        StoreTime::from_micros(end).saturating_since(at)
    }
}

/// A lease's flags, which are the low bits of an ASCII digit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Marks(u8);

impl Marks {
    const REVOKED: u8 = 1;
    const UNATTENDED: u8 = 2;
    const SHARED: u8 = 4;

    /// The flags for an unknown holder.
    const NO_HOLDER: Self = Self(b'8');

    fn is_valid(self) -> bool {
        (b'0'..=b'8').contains(&self.0)
    }

    pub(crate) fn is_revoked(self) -> bool {
        self.0 & Self::REVOKED != 0
    }

    pub(crate) fn is_unattended(self) -> bool {
        self.0 & Self::UNATTENDED != 0
    }

    fn is_shared(self) -> bool {
        self.0 & Self::SHARED != 0
    }
}

impl<'a> Fields<'a> {
    pub(crate) fn new(value: &'a Value) -> Result<Self, DecodeError> {
        Ok(Self { rest: bytes(value)? })
    }

    /// Starts reading raw bytes.
    pub(crate) const fn of(message: &'a [u8]) -> Self {
        Self { rest: message }
    }

    pub(crate) fn take(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        let (field, rest) =
            self.rest.split_at_checked(length).ok_or(DecodeError("a truncated string"))?;
        self.rest = rest;
        Ok(field)
    }

    pub(crate) fn letter(&mut self) -> Result<u8, DecodeError> {
        self.take(1).map(|field| field[0])
    }

    fn digits(&mut self, length: usize) -> Result<u64, DecodeError> {
        let mut number = 0;
        for &digit in self.take(length)? {
            if !digit.is_ascii_digit() {
                return Err(DecodeError("a number with an invalid digit"));
            }
            // At most 16 digits, so that this can't overflow.
            number = number * 10 + u64::from(digit - b'0');
        }
        Ok(number)
    }

    pub(crate) fn time(&mut self) -> Result<StoreTime, DecodeError> {
        self.digits(FencingToken::DIGITS).map(StoreTime::from_micros)
    }

    pub(crate) fn fencing_token(&mut self) -> Result<Option<FencingToken>, DecodeError> {
        match self.digits(FencingToken::DIGITS)? {
            0 => Ok(None),
            number => FencingToken::new(number)
                .map(Some)
                .map_err(|_| DecodeError("a token that is out of range")),
        }
    }

    /// Reads a fencing token, and returns `None` if it only repeats `known`.
    pub(crate) fn fencing_token_other_than(
        &mut self,
        known: Option<FencingToken>,
    ) -> Result<Option<FencingToken>, DecodeError> {
        let token = self.fencing_token()?;
        if token == known { Ok(None) } else { Ok(token) }
    }

    /// Reads a fencing token and the preceding flag that says whether this holder wrote it.
    pub(crate) fn fence(&mut self) -> Result<Fence, DecodeError> {
        let mark = self.letter()?;
        let token = self.fencing_token()?;
        match (mark, token) {
            (b'0' | b'1', None) => Ok(Fence::None),
            (b'1', Some(token)) => Ok(Fence::Token(token)),
            (b'0', Some(token)) => Ok(Fence::Behind(token)),
            _ => Err(DecodeError("an unknown fencing token flag")),
        }
    }

    pub(crate) fn lease(&mut self) -> Result<LeaseFields, DecodeError> {
        let stamp = self.digits(16)?;
        let millis = self.digits(8)?;
        Ok(LeaseFields { stamp, millis })
    }

    /// Reads a one-based index and returns that name.
    pub(crate) fn name<'n>(&mut self, names: &'n Names) -> Result<&'n LockName, DecodeError> {
        const NOT_REQUESTED: DecodeError = DecodeError("a key that was not requested");

        let one_based = self.count()?;
        let index = one_based.checked_sub(1).ok_or(NOT_REQUESTED)?;
        names.as_slice().get(index).ok_or(NOT_REQUESTED)
    }

    pub(crate) fn metadata(self) -> Result<Metadata, DecodeError> {
        Metadata::new(self.rest).map_err(|_| DecodeError("oversized metadata"))
    }

    /// Reads a four-digit count.
    pub(crate) fn count(&mut self) -> Result<usize, DecodeError> {
        let count = self.digits(4)?;
        usize::try_from(count).map_err(|_| DecodeError("a number that is out of range"))
    }

    /// Returns whether all fields have been read.
    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Reads a queue length or position.
    pub(crate) fn waiting(&mut self) -> Result<u32, DecodeError> {
        let waiting = self.digits(8)?;
        u32::try_from(waiting).map_err(|_| DecodeError("a queue count that is out of range"))
    }

    /// Reads a TTL.
    pub(crate) fn millis(&mut self) -> Result<Duration, DecodeError> {
        self.digits(8).map(Duration::from_millis)
    }

    pub(crate) fn flag(&mut self) -> Result<bool, DecodeError> {
        match self.letter()? {
            b'0' => Ok(false),
            b'1' => Ok(true),
            _ => Err(DecodeError("an unknown flag")),
        }
    }

    /// Reads a lease's flags.
    pub(crate) fn marks(&mut self) -> Result<Marks, DecodeError> {
        self.letter().map(Marks)
    }

    /// Reads a holder without its proof (`who` in the scripts).
    pub(crate) fn holder(mut self, at: StoreTime) -> Result<Holder, DecodeError> {
        let waiting = self.waiting()?;
        let wrote_fence = self.flag()?;
        let last_fence = self.fencing_token()?;
        let first_fence = self.fencing_token()?;
        let lease = self.lease()?;
        let marks = self.marks()?;
        if !marks.is_valid() {
            return Err(DecodeError("unknown lease flags"));
        }

        let mut holder = Holder::new(Some(lease.remaining(at)));
        holder.waiting = waiting;
        if lease == LeaseFields::NONE {
            holder.remaining = None;
        }
        if marks == Marks::NO_HOLDER {
            holder.remaining = None;
            return Ok(holder);
        }

        let is_shared = marks.is_shared();
        holder.reserved = !wrote_fence && !is_shared;
        holder.fence_inherited = holder.reserved && last_fence.is_some();
        holder.revoked = marks.is_revoked();
        holder.unattended = marks.is_unattended();

        if is_shared {
            holder.fencing_token = last_fence;
            holder.last_fence = None;
            self.sharing(&mut holder, at)?;
        } else {
            holder.fencing_token =
                if wrote_fence { first_fence.or(last_fence) } else { last_fence };
            holder.last_fence = last_fence;
        }

        holder.metadata = self.metadata()?;
        Ok(holder)
    }

    /// Reads the holders of a shared lock; see `shares.lua`.
    fn sharing(&mut self, holder: &mut Holder, at: StoreTime) -> Result<(), DecodeError> {
        let letter = self.letter()?;
        let kind = Kind::from_letter(char::from(letter));
        holder.kind = kind.ok_or(DecodeError("an unknown kind of lock"))?;

        let mut sharing = Sharing::default();
        sharing.holders = self.waiting()?;
        sharing.used = self.amount()?;
        let limit = self.amount()?;
        sharing.limit = if holder.kind == Kind::Lock { None } else { Some(limit) };

        let length = self.length(2)?;
        if length > 0 {
            let name = self.take(length)?;
            let owner =
                Owner::new(name).map_err(|_| DecodeError("an owner name that is too long"))?;
            sharing.owner = Some(owner);
        }

        let others = self.length(2)?;
        for _ in 0..others {
            let other = self.other_holder(holder.kind, at)?;
            sharing.others.push(other);
        }

        holder.sharing = Some(sharing);
        Ok(())
    }

    /// Reads one of the further holders of a shared lock.
    fn other_holder(&mut self, kind: Kind, at: StoreTime) -> Result<Holder, DecodeError> {
        let proof = Proof::new(self.take(Token::HEX_CHARACTERS)?);
        let end = self.time()?;
        let mut other = Holder::new(Some(end.saturating_since(at)));
        other.kind = kind;
        other.proof = Some(proof);
        other.fencing_token = self.fencing_token()?;

        let marks = self.marks()?;
        other.revoked = marks.is_revoked();
        other.unattended = marks.is_unattended();

        let length = self.count()?;
        let metadata = self.take(length)?;
        other.metadata = Self::of(metadata).metadata()?;
        Ok(other)
    }

    /// Reads a length with this many digits.
    pub(crate) fn length(&mut self, digits: usize) -> Result<usize, DecodeError> {
        let length = self.digits(digits)?;
        usize::try_from(length).map_err(|_| DecodeError("a number that is out of range"))
    }

    /// Reads a number of permits, countdowns or parties.
    pub(crate) fn amount(&mut self) -> Result<u32, DecodeError> {
        let amount = self.digits(10)?;
        u32::try_from(amount).map_err(|_| DecodeError("a limit that is out of range"))
    }

    pub(crate) fn repeated(mut self, at: StoreTime) -> Result<Grant, DecodeError> {
        let fence = self.fence()?;
        let last_fence = self.fencing_token_other_than(fence.token())?;
        let waiting = self.waiting()?;
        let remaining = self.lease()?.remaining(at);

        let mut grant = Grant::new(fence, remaining, Novelty::Repeated);
        grant.last_fence = last_fence;
        grant.waiting = waiting;
        Ok(grant)
    }

    pub(crate) fn foreign(mut self, names: &Names) -> Result<Foreign, DecodeError> {
        let name = self.name(names)?.clone();
        let kind = self.foreign_kind()?;
        Ok(Foreign::new(name, kind))
    }

    pub(crate) fn foreign_kind(mut self) -> Result<ForeignKind, DecodeError> {
        let word = |rest: &[u8]| Arc::from(String::from_utf8_lossy(rest));
        match self.letter()? {
            b's' => Ok(ForeignKind::String),
            b't' => Ok(foreign_type(self.rest)),
            b'v' => Ok(ForeignKind::Version(word(self.rest))),
            b'k' => Ok(ForeignKind::Kind(kind_word(self.rest))),
            b'u' => Ok(ForeignKind::Unreadable),
            _ => Err(DecodeError("an unknown kind of value")),
        }
    }

    pub(crate) fn not_held(mut self) -> Result<NotHeld, DecodeError> {
        match self.letter()? {
            b'a' => Ok(NotHeld::Absent),
            b'r' => Ok(NotHeld::Released),
            b'x' => Ok(NotHeld::Expired),
            b't' => Ok(NotHeld::Taken),
            b'f' => Ok(NotHeld::Foreign(self.foreign_kind()?)),
            _ => Err(DecodeError("an unknown reason")),
        }
    }

    /// Returns the remaining bytes as text.
    pub(crate) fn text(self) -> String {
        String::from_utf8_lossy(self.rest).into_owned()
    }
}
