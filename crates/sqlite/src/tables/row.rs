//! Converts between lock records and rows, relative to this process's boot and clock.
//!
//! In the same boot and time namespace, a lease expires at `end_us`. Otherwise `wall_end_us` is
//! converted to the local lease clock. A lease whose bound processes have all exited is expired.

use fencelock_core::{
    Binding, FencingToken, ForeignKind, Kind, ListenerId, Metadata, ProcessId, Record, RecordState,
    Share, StoreNow, StoreTime, Token,
};
use rusqlite::{Row as SqlRow, types::ValueRef};

use crate::{
    boot_identity::Surroundings,
    process::Presence,
    tables::{
        mode,
        tally::{Tally, Unloaded},
    },
};

/// Encodes the `kind` column. `Kind::Lock` is stored as `mutex`, its original and exclusive mode.
pub(crate) fn kind_column(kind: Kind) -> &'static str {
    match kind {
        Kind::Lock => "mutex",
        other => other.as_str(),
    }
}

/// Decodes the output of [`kind_column`].
fn parse_kind(column: &str) -> Option<Kind> {
    Kind::ALL.into_iter().find(|&kind| kind_column(kind) == column)
}

/// The columns in the order of [`Stored::read`].
macro_rules! columns {
    () => {
        "kind, held, token, fencing_token, fence_by_token, end_us, wall_end_us, boot_id, \
         time_namespace, forget_at_us, metadata, processes, pid_namespace, first_fence, listener, \
         revoked, unattended, waiting, crowd"
    };
}
pub(crate) use columns;
/// The index of `name` in queries that select it after these columns.
pub(crate) const NAME: usize = 19;

/// The index of each column in `columns!`.
mod column {
    pub(super) const KIND: usize = 0;
    pub(super) const HELD: usize = 1;
    pub(super) const TOKEN: usize = 2;
    pub(super) const FENCING_TOKEN: usize = 3;
    pub(super) const FENCE_BY_TOKEN: usize = 4;
    pub(super) const END_US: usize = 5;
    pub(super) const WALL_END_US: usize = 6;
    pub(super) const BOOT_ID: usize = 7;
    pub(super) const TIME_NAMESPACE: usize = 8;
    pub(super) const FORGET_AT_US: usize = 9;
    pub(super) const METADATA: usize = 10;
    pub(super) const PROCESSES: usize = 11;
    pub(super) const PID_NAMESPACE: usize = 12;
    pub(super) const FIRST_FENCE: usize = 13;
    pub(super) const LISTENER: usize = 14;
    pub(super) const REVOKED: usize = 15;
    pub(super) const UNATTENDED: usize = 16;
    pub(super) const WAITING: usize = 17;
    pub(super) const CROWD: usize = 18;
}

/// The table's contents for one name.
// A transaction creates only a few of these.
#[allow(clippy::large_enum_variant)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Slot {
    /// No row.
    Absent,
    /// A row that this store must not modify.
    Foreign(ForeignKind),
    /// A Fencelock record, which may have expired.
    Present(LockRow),
}

/// A record with its SQLite-specific fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LockRow {
    /// The record to pass to the rules.
    pub(crate) record: Record,
    /// The processes that the lease is bound to.
    pub(crate) bound: Option<Bound>,
    /// Whether the row was written in this process's boot and time namespace.
    pub(crate) written_here: bool,
    /// The length of the wait queue.
    pub(crate) waiting: u32,
    /// The shares that were loaded, including expired ones.
    pub(crate) shares: Vec<Share>,
    /// The totals of all share rows, if the last writer stored them.
    pub(crate) tally: Option<Tally>,
    /// The remaining shares after a [partial load](crate::tables::partial_load).
    pub(crate) unloaded: Option<Unloaded>,
}

impl LockRow {
    /// Remembers the loaded shares, and adds the live ones to the record.
    pub(crate) fn set_shares(&mut self, shares: Vec<Share>, now: StoreNow) {
        if let Some(crowd) = &mut self.record.crowd {
            crowd.shares.clone_from(&shares);
        }
        self.shares = shares;
        self.record.refresh(now);
    }
}

/// The processes that a lease is bound to, and their pid namespace.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Bound {
    /// The encoded processes, [`PROCESS_BYTES`] each.
    pub(crate) processes: Vec<u8>,
    /// The inode of their pid namespace, where it was known.
    pub(crate) pid_namespace: Option<i64>,
}

/// The maximum number of processes per lease. A wrapper and its watchdog need two.
pub(crate) const MAX_PROCESSES: usize = 16;
const PROCESS_BYTES: usize = 12;

impl Bound {
    /// Encodes a binding. An empty list means unbound, not that all processes have exited.
    pub(crate) fn new(binding: &Binding, here: &Surroundings) -> Option<Self> {
        let Binding::Processes(processes) = binding else { return None };
        if processes.is_empty() {
            return None;
        }

        let mut bytes = Vec::with_capacity(processes.len() * PROCESS_BYTES);
        for process in processes {
            bytes.extend_from_slice(&process.pid.to_be_bytes());
            bytes.extend_from_slice(&process.started.to_be_bytes());
        }
        Some(Self { processes: bytes, pid_namespace: here.pid_namespace.map(to_column) })
    }

    /// Decodes the binding.
    pub(crate) fn binding(&self) -> Binding {
        let (processes, _) = self.processes.as_chunks::<PROCESS_BYTES>();
        Binding::Processes(processes.iter().map(read_process).collect())
    }

    /// Whether every process is certainly gone.
    pub(crate) fn is_gone(&self, here: &Surroundings) -> bool {
        let comparable =
            self.pid_namespace.is_some() && self.pid_namespace == here.pid_namespace.map(to_column);
        if !comparable {
            return false;
        }

        let (processes, rest) = self.processes.as_chunks::<PROCESS_BYTES>();
        if processes.is_empty() || !rest.is_empty() {
            return false;
        }

        processes.iter().all(|process| here.presence(read_process(process)) == Presence::Gone)
    }
}

fn read_process(bytes: &[u8; PROCESS_BYTES]) -> ProcessId {
    let [a, b, c, d, started @ ..] = *bytes;
    ProcessId { pid: u32::from_be_bytes([a, b, c, d]), started: u64::from_be_bytes(started) }
}

impl Slot {
    /// Decodes a row. An unreadable row is foreign.
    pub(crate) fn of(row: &SqlRow<'_>, here: &Surroundings, now: StoreNow) -> Self {
        let Some(stored) = Stored::read(row) else {
            return Self::Foreign(ForeignKind::Unreadable);
        };

        let kind = stored.kind;
        let lock = stored.into_lock_row(here, now);
        // A lock of an unknown kind blocks the name only until it expires.
        if parse_kind(kind).is_none() && lock.record.is_live(now) {
            return Self::Foreign(ForeignKind::Kind(kind.into()));
        }
        Self::Present(lock)
    }
}

/// A row's values as stored.
struct Stored<'r> {
    kind: &'r str,
    record: Record,
    wall_end: StoreTime,
    boot: &'r [u8],
    time_namespace: i64,
    bound: Option<Bound>,
    waiting: u32,
    tally: Option<Tally>,
}

impl<'r> Stored<'r> {
    fn read(row: &'r SqlRow<'_>) -> Option<Self> {
        let token = match nullable_blob(row, column::TOKEN)? {
            None => None,
            Some(bytes) => {
                let bytes = bytes.try_into().ok()?;
                Some(Token::from_bytes(bytes))
            }
        };
        let state = match integer(row, column::HELD)? {
            FREE => RecordState::Free,
            RESERVED => RecordState::Reserved,
            SHARED => RecordState::Shared,
            _ => RecordState::Held,
        };
        let kind = text(row, column::KIND)?;
        let (crowd, tally) = match nullable_blob(row, column::CROWD)? {
            None => (None, None),
            Some(bytes) => {
                let (crowd, tally) = mode::crowd(bytes)?;
                (Some(crowd), tally)
            }
        };

        let mut record = Record {
            kind: parse_kind(kind).unwrap_or_default(),
            state,
            token,
            fencing_token: fencing_token(row, column::FENCING_TOKEN)?,
            fence_by_token: flag(row, column::FENCE_BY_TOKEN)?,
            first_fence: fencing_token(row, column::FIRST_FENCE)?,
            listener: listener(row, column::LISTENER)?,
            revoked: flag(row, column::REVOKED)?,
            unattended: flag(row, column::UNATTENDED)?,
            end: time(row, column::END_US)?,
            forget_at: time(row, column::FORGET_AT_US)?,
            metadata: metadata(row, column::METADATA)?,
            crowd,
        };

        match state {
            // `save_row` writes these fields of a free lock only as padding.
            RecordState::Free => {
                record.first_fence = None;
                record.listener = None;
            }
            // A version without shared locks leaves a stale `crowd` when it writes its own lease.
            RecordState::Held | RecordState::Reserved => record.crowd = None,
            RecordState::Shared => {}
        }

        Some(Self {
            kind,
            record,
            wall_end: time(row, column::WALL_END_US)?,
            boot: blob(row, column::BOOT_ID)?,
            time_namespace: integer(row, column::TIME_NAMESPACE)?,
            bound: bound(row, column::PROCESSES, column::PID_NAMESPACE)?,
            waiting: unsigned_32(row, column::WAITING)?,
            tally,
        })
    }

    fn into_lock_row(self, here: &Surroundings, now: StoreNow) -> LockRow {
        let Self { mut record, bound, waiting, tally, .. } = self;
        let written_here = self.boot == here.boot.as_slice()
            && self.time_namespace == to_column(here.time_namespace);

        if written_here {
            // Process start times are relative to the reader's time namespace, so they are
            // comparable only in this case.
            if let Some(bound) = &bound
                && record.is_live(now)
                && bound.is_gone(here)
            {
                record.end = record.end.min(now.lease);
            }
        } else {
            let left = self.wall_end.saturating_since(now.wall);
            record.end = now.lease.saturating_add(left);
        }

        LockRow { record, bound, written_here, waiting, shares: Vec::new(), tally, unloaded: None }
    }
}

/// The values of the `held` column.
const FREE: i64 = 0;
const HELD: i64 = 1;
const RESERVED: i64 = 2;
const SHARED: i64 = 3;

pub(crate) fn state_column(state: RecordState) -> i64 {
    match state {
        RecordState::Free => FREE,
        RecordState::Held => HELD,
        RecordState::Reserved => RESERVED,
        RecordState::Shared => SHARED,
    }
}

/// Reads a lease's binding from its two columns.
pub(crate) fn bound(
    row: &SqlRow<'_>,
    processes_index: usize,
    namespace_index: usize,
) -> Option<Option<Bound>> {
    let pid_namespace = nullable_integer(row, namespace_index)?;
    let processes = nullable_blob(row, processes_index)?;
    let bound = processes.map(|bytes| Bound { processes: bytes.to_vec(), pid_namespace });
    Some(bound)
}

/// Reads a nullable fencing token.
pub(crate) fn fencing_token(row: &SqlRow<'_>, index: usize) -> Option<Option<FencingToken>> {
    let Some(number) = nullable_integer(row, index)? else { return Some(None) };
    let number = u64::try_from(number).ok()?;
    let token = FencingToken::new(number).ok()?;
    Some(Some(token))
}

/// Reads a nullable listener ID, reinterpreting the signed column as unsigned.
pub(crate) fn listener(row: &SqlRow<'_>, index: usize) -> Option<Option<ListenerId>> {
    let bits = nullable_integer(row, index)?;
    let listener = bits.map(|bits| ListenerId::from_u64(bits.cast_unsigned()));
    Some(listener)
}

pub(crate) fn listener_column(listener: ListenerId) -> i64 {
    listener.as_u64().cast_signed()
}

/// Reads a nullable blob. The outer `None` means a wrong type, and the inner one means NULL.
pub(crate) fn nullable_blob<'r>(row: &'r SqlRow<'_>, index: usize) -> Option<Option<&'r [u8]>> {
    match row.get_ref(index).ok()? {
        ValueRef::Blob(bytes) => Some(Some(bytes)),
        ValueRef::Null => Some(None),
        _ => None,
    }
}

fn nullable_integer(row: &SqlRow<'_>, index: usize) -> Option<Option<i64>> {
    match row.get_ref(index).ok()? {
        ValueRef::Integer(number) => Some(Some(number)),
        ValueRef::Null => Some(None),
        _ => None,
    }
}

/// Reads a blob that must not be NULL.
pub(crate) fn blob<'r>(row: &'r SqlRow<'_>, index: usize) -> Option<&'r [u8]> {
    nullable_blob(row, index).flatten()
}

/// Reads an integer that must not be NULL.
pub(crate) fn integer(row: &SqlRow<'_>, index: usize) -> Option<i64> {
    nullable_integer(row, index).flatten()
}

pub(crate) fn unsigned(row: &SqlRow<'_>, index: usize) -> Option<u64> {
    let number = integer(row, index)?;
    u64::try_from(number).ok()
}

pub(crate) fn unsigned_32(row: &SqlRow<'_>, index: usize) -> Option<u32> {
    let number = integer(row, index)?;
    u32::try_from(number).ok()
}

fn text<'r>(row: &'r SqlRow<'_>, index: usize) -> Option<&'r str> {
    let value = row.get_ref(index).ok()?;
    value.as_str().ok()
}

pub(crate) fn token(row: &SqlRow<'_>, index: usize) -> Option<Token> {
    let bytes = blob(row, index)?;
    bytes.try_into().ok().map(Token::from_bytes)
}

pub(crate) fn metadata(row: &SqlRow<'_>, index: usize) -> Option<Metadata> {
    let bytes = blob(row, index)?;
    Metadata::new(bytes).ok()
}

pub(crate) fn flag(row: &SqlRow<'_>, index: usize) -> Option<bool> {
    integer(row, index).map(|number| number != 0)
}

pub(crate) fn time(row: &SqlRow<'_>, index: usize) -> Option<StoreTime> {
    unsigned(row, index).map(StoreTime::from_micros)
}

/// Converts to a SQLite integer, saturating at `i64::MAX`.
pub(crate) fn to_column(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
