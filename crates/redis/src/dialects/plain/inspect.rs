//! Reads the state of locks.

use fencelock_core::{Inspection, LockName};
use fencelock_store::{StoreResult, fork::Lazy};
use redis::Value;

use super::Format;
use crate::{
    connection::Response,
    dialects::common::{
        inspection::Inspect,
        tagged::{self, UNKNOWN_CODE},
    },
    executor::Executor,
    protocol::{
        reply::{DecodeError, bytes, foreign_type, time_left},
        request::Request,
        script::{Script, script},
    },
};

static SCRIPT: Lazy<Script> = script!("plain/inspect.lua");

impl Inspect for Format {
    fn inspect_call(&self, executor: &Executor, names: &[&LockName]) -> Request {
        executor.script_on(&SCRIPT, names.iter().copied(), 0, 0)
    }

    fn decode_inspections(
        &self,
        executor: &Executor,
        response: &Response,
        count: usize,
    ) -> StoreResult<Vec<Inspection>> {
        tagged::inspections(executor, response, count, 3, |fields| decode_inspection(self, fields))
    }
}

/// Decodes the state of one lock.
pub(super) fn decode_inspection(
    format: &Format,
    fields: &[Value],
) -> Result<Inspection, DecodeError> {
    let [letter, what, left] = fields else { return Err(UNKNOWN_CODE) };
    match bytes(letter)? {
        b"e" => Ok(Inspection::Free { fencing_token: None }),
        b"h" => {
            let value = bytes(what)?;
            let remaining = time_left(left)?;
            Ok(Inspection::Held(format.holder(value, remaining)))
        }
        b"f" => {
            let type_name = bytes(what)?;
            Ok(Inspection::Foreign(foreign_type(type_name)))
        }
        _ => Err(UNKNOWN_CODE),
    }
}
