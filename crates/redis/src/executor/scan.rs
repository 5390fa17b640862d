//! Finds lock names with `SCAN`, a few iterations at a time.
//!
//! The cursor is `SCAN`'s cursor as text. A key that exists throughout the scan is returned at
//! least once. Duplicates and empty pages are possible.
//!
//! On a cluster, primaries are scanned in order of their lowest slot, and the cursor also
//! identifies the primary. Names in a slot that migrates during the scan may be repeated or missed.

use fencelock_core::{Cursor, ListRequest, LockName, Moment};
use fencelock_store::{Outcome, StoreError, StoreErrorKind};

use super::Executor;
use crate::protocol::{
    command::Command,
    reply::{self, DecodeError},
    request::{Order, Request, Resend},
    route::{Address, Route},
};

/// The names of one page, and where the next one begins.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) names: Vec<LockName>,
    pub(crate) next: Option<Cursor>,
}

/// The limit on empty iterations per page. It skips up to 16,000 unrelated keys while keeping the
/// call short.
const STEPS_MAX: usize = 16;

/// The progress of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Position {
    /// The `SCAN` cursor.
    cursor: u64,
    /// On a cluster, the primary's lowest slot and address.
    server: Option<(u16, Address)>,
}

/// Collects roughly the requested number of names.
pub(crate) async fn scan(
    executor: &Executor,
    request: &ListRequest,
    by: Moment,
) -> Result<Found, StoreError> {
    // Stop skipping empty iterations early enough to finish the page on a slow network.
    let now = executor.clock.now();
    let skip_until = now.saturating_add(by.saturating_since(now) / 4);

    let limit = request.limit.clamp(1, ListRequest::MAX_LIMIT);
    let pattern = executor.keys.pattern(&request.prefix);
    let Some(mut position) = start(executor, request, by).await? else {
        return Ok(Found::default());
    };

    let mut names: Vec<LockName> = Vec::new();
    for _ in 0..STEPS_MAX {
        let mut call = position.request(&pattern, limit);
        let response = executor.execute(&mut call, by).await?;
        let (cursor, keys) =
            read(&response.value).map_err(|invalid| executor.decode_error(invalid))?;
        names.extend(keys.iter().filter_map(|key| executor.keys.name(key)));

        let has_more_keys = cursor != 0;
        let next = if has_more_keys {
            Some(Position { cursor, server: position.server })
        } else if let Some((lowest_slot, _)) = position.server {
            Position::of_server(executor, lowest_slot.saturating_add(1), by).await?
        } else {
            None
        };

        match next {
            Some(next) if names.is_empty() && executor.clock.now() < skip_until => position = next,
            next => {
                names.sort_unstable();
                names.dedup();
                return Ok(Found { names, next: next.map(Position::write) });
            }
        }
    }

    Ok(Found { names, next: Some(position.write()) })
}

/// Returns the start of the page, or `None` if the listing is complete.
async fn start(
    executor: &Executor,
    request: &ListRequest,
    by: Moment,
) -> Result<Option<Position>, StoreError> {
    let is_cluster = executor.connections.is_cluster();
    let Some(cursor) = &request.cursor else {
        if is_cluster {
            return Position::of_server(executor, 0, by).await;
        }
        return Ok(Some(Position { cursor: 0, server: None }));
    };

    let position = match Position::read(cursor) {
        Some(position) if position.server.is_some() == is_cluster => position,
        _ => {
            let message = "the list cursor was not issued by this Redis store";
            return Err(StoreError::new(StoreErrorKind::Config, Outcome::NotDone, message));
        }
    };

    let Some((slot, address)) = &position.server else { return Ok(Some(position)) };
    match Position::of_server(executor, *slot, by).await? {
        Some(Position { server: Some((_, primary)), .. }) if primary == *address => {
            Ok(Some(position))
        }
        // The slots have moved to another server, where the cursor is meaningless.
        restarted => Ok(restarted),
    }
}

impl Position {
    /// Returns the start of the first primary whose lowest slot is at least `slot`.
    async fn of_server(
        executor: &Executor,
        slot: u16,
        by: Moment,
    ) -> Result<Option<Self>, StoreError> {
        let primaries = executor.connections.primaries(&executor.clock, by).await?;
        let next = primaries.into_iter().find(|(lowest, _)| *lowest >= slot);
        Ok(next.map(|server| Self { cursor: 0, server: Some(server) }))
    }

    /// Builds the `SCAN` that continues from here.
    fn request(&self, pattern: &[u8], limit: usize) -> Request {
        let mut command = Command::with_capacity(6, pattern.len() + 64);
        command.arg("SCAN").arg(self.cursor).arg("MATCH").arg(pattern);
        command.arg("COUNT").arg(limit);

        let mut request = Request::command(command, Resend::Idempotent, Order::Any);
        if let Some((_, address)) = &self.server {
            request.route = Route::Server(Address::clone(address));
        }
        request
    }

    fn write(self) -> Cursor {
        let text = match self.server {
            None => self.cursor.to_string(),
            Some((slot, address)) => format!("{} {slot} {address}", self.cursor),
        };
        Cursor::new(text.into_bytes())
    }

    fn read(cursor: &Cursor) -> Option<Self> {
        let text = std::str::from_utf8(cursor.as_bytes()).ok()?;
        let mut words = text.split(' ');
        let cursor = words.next()?.parse().ok()?;
        let server = match (words.next(), words.next(), words.next()) {
            (None, ..) => None,
            (Some(slot), Some(address), None) => {
                let slot = slot.parse().ok()?;
                Some((slot, address.into()))
            }
            _ => return None,
        };
        Some(Self { cursor, server })
    }
}

fn read(value: &redis::Value) -> Result<(u64, Vec<&[u8]>), DecodeError> {
    let [cursor, keys] = reply::list(value)? else {
        return Err(DecodeError("a malformed SCAN result"));
    };

    let cursor = reply::bytes(cursor)?;
    let digits = std::str::from_utf8(cursor).unwrap_or_default();
    let cursor = digits.parse().map_err(|_| DecodeError("a cursor that is not a number"))?;

    let keys = reply::list(keys)?;
    let keys = keys.iter().map(reply::bytes).collect::<Result<Vec<_>, DecodeError>>()?;
    Ok((cursor, keys))
}
