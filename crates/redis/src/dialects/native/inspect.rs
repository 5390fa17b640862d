//! Reads the state of locks.

use fencelock_core::{Holder, Inspection, LockName, Proof, StoreTime, Token};
use fencelock_store::{StoreResult, fork::Lazy};

use super::{Native, UNKNOWN_CODE};
use crate::{
    connection::Response,
    dialects::common::inspection::Inspect,
    executor::Executor,
    protocol::{
        reply::{DecodeError, Fields},
        request::Request,
        script::{Script, script},
    },
};

pub(super) static SCRIPT: Lazy<Script> =
    script!("native/clock.lua", READ_RECORDS, "native/inspect.lua");

impl Inspect for Native {
    fn inspect_call(&self, executor: &Executor, names: &[&LockName]) -> Request {
        executor.script_on(&SCRIPT, names.iter().copied(), 0, 0)
    }

    fn decode_inspections(
        &self,
        executor: &Executor,
        response: &Response,
        count: usize,
    ) -> StoreResult<Vec<Inspection>> {
        super::read_list(executor, response, count, decode)
    }
}

pub(super) fn decode(
    letter: u8,
    mut fields: Fields<'_>,
    at: StoreTime,
) -> Result<Inspection, DecodeError> {
    match letter {
        b'e' => Ok(Inspection::Free { fencing_token: fields.fencing_token()? }),
        b'h' => Ok(Inspection::Held(holder(fields, at)?)),
        b'f' => Ok(Inspection::Foreign(fields.foreign_kind()?)),
        _ => Err(UNKNOWN_CODE),
    }
}

/// Decodes a holder and its proof.
pub(super) fn holder(mut fields: Fields<'_>, at: StoreTime) -> Result<Holder, DecodeError> {
    let proof = Proof::new(fields.take(Token::HEX_CHARACTERS)?);
    let mut holder = fields.holder(at)?;
    holder.proof = Some(proof);
    Ok(holder)
}
