//! Lists the shares and waiters of a lock.

use fencelock_core::{
    Details, Holder, InspectRequest, Kind, Mode, Moment, Owner, StoreTime, Waiter,
};
use fencelock_store::{StoreResult, fork::Lazy};
use redis::Value;

use super::{UNKNOWN_CODE, inspect};
use crate::{
    executor::Executor,
    protocol::{
        reply::{DecodeError, Fields, list},
        script::{Script, script},
    },
};

static SCRIPT: Lazy<Script> = script!(UNGUARDED, QUEUE, "native/details.lua");

pub(crate) async fn details(
    executor: &Executor,
    request: &InspectRequest,
    by: Moment,
) -> StoreResult<Details> {
    let mut call = executor.script_on(&SCRIPT, std::iter::once(&request.name), 1, 16);
    call.arg(Details::MAX_WAITERS.to_string().as_bytes());

    let response = executor.execute(&mut call, by).await?;
    let (details, at) = decode(&response.value).map_err(|error| executor.decode_error(error))?;
    Ok(response.reply(details).at(at))
}

fn decode(reply: &Value) -> Result<(Details, StoreTime), DecodeError> {
    let [time, state, rest @ ..] = list(reply)? else {
        return Err(DecodeError("a list of the wrong length"));
    };

    let at = Fields::new(time)?.time()?;
    let mut state = Fields::new(state)?;
    let letter = state.letter()?;
    let inspection = inspect::decode(letter, state, at)?;
    let mut details = Details::from(inspection);

    let mut kind = Kind::Lock;
    for element in rest {
        let mut fields = Fields::new(element)?;
        match fields.letter()? {
            b'q' => {
                details.waiting = fields.waiting()?;
                let kind_letter = fields.letter()?;
                kind = Kind::from_letter(char::from(kind_letter)).ok_or(UNKNOWN_CODE)?;
                let limit = fields.amount()?;
                details.limit = if limit > 0 { Some((kind, limit)) } else { None };
            }
            b's' => details.shares.push(share(fields, kind, at)?),
            b'w' => details.waiters.push(waiter(fields, at)?),
            _ => return Err(UNKNOWN_CODE),
        }
    }
    Ok((details, at))
}

fn share(mut fields: Fields<'_>, kind: Kind, at: StoreTime) -> Result<Holder, DecodeError> {
    let end = fields.time()?;
    let mut share = Holder::new(Some(end.saturating_since(at)));
    share.kind = kind;
    share.fencing_token = fields.fencing_token()?;

    let marks = fields.marks()?;
    share.revoked = marks.is_revoked();
    share.unattended = marks.is_unattended();

    share.metadata = fields.metadata()?;
    Ok(share)
}

fn waiter(mut fields: Fields<'_>, at: StoreTime) -> Result<Waiter, DecodeError> {
    let seen_at = fields.time()?;
    let last_seen = at.saturating_since(seen_at);
    let is_set = fields.flag()?;
    let letter = fields.letter()?;
    let permits = fields.amount()?;
    let limit = fields.amount()?;
    let owner_length = fields.length(2)?;
    let owner = fields.take(owner_length)?;

    let mode = match letter {
        b'x' => Mode::Exclusive,
        b's' => Mode::Shared,
        b'o' => {
            let owner = Owner::new(owner).map_err(|_| DecodeError("an invalid owner"))?;
            Mode::Owned(owner)
        }
        b'p' => Mode::Permits { permits, limit },
        b'c' => Mode::CountDown { count: limit },
        b'e' => Mode::Opening { count: limit },
        b'm' => Mode::Meeting { parties: limit },
        _ => return Err(UNKNOWN_CODE),
    };

    let metadata = fields.metadata()?;
    let mut waiter = Waiter::new(mode, metadata, last_seen);
    waiter.is_set = is_set;
    Ok(waiter)
}
