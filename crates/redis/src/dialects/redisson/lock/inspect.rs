//! Inspects and lists locks.

use fencelock_core::{Holder, Inspection, LockName, Owner, Proof, Sharing};
use fencelock_store::{StoreResult, fork::Lazy};
use redis::Value;

use super::Lock;
use crate::{
    connection::Response,
    dialects::{
        common::{
            inspection::Inspect,
            tagged::{self, UNKNOWN_CODE},
        },
        redisson::names::{Keys, is_auxiliary_key, token_of},
    },
    executor::Executor,
    protocol::{
        reply::{DecodeError, bytes, foreign_type, number, time_left},
        request::Request,
        script::{Script, script},
    },
};

static SCRIPT: Lazy<Script> = script!("redisson/lock/look.lua", "redisson/lock/inspect.lua");

impl Inspect for Lock {
    fn inspect_call(&self, executor: &Executor, names: &[&LockName]) -> Request {
        let keys = Keys::new(executor, names.iter().copied())
            .with_auxiliary_if(self.fences, Self::counter);
        let mut call = keys.call(&SCRIPT);
        call.arg(names.len());
        call
    }

    fn decode_inspections(
        &self,
        executor: &Executor,
        response: &Response,
        count: usize,
    ) -> StoreResult<Vec<Inspection>> {
        tagged::inspections(executor, response, count, 5, |fields| decode_inspection(self, fields))
    }

    fn is_auxiliary(&self, executor: &Executor, name: &LockName) -> bool {
        is_auxiliary_key(&executor.key(name))
    }
}

/// Decodes the state of one lock, as returned by `look.lua`.
pub(super) fn decode_inspection(lock: &Lock, fields: &[Value]) -> Result<Inspection, DecodeError> {
    let [letter, what, holds, left, fence] = fields else { return Err(UNKNOWN_CODE) };
    match bytes(letter)? {
        b"e" => Ok(Inspection::Free { fencing_token: lock.fence(fence)? }),
        b"h" => {
            let field = bytes(what)?;
            let holds = number(holds)?;

            let mut holder = held_by(field, holds);
            holder.remaining = time_left(left)?;
            holder.fencing_token = lock.fence(fence)?;
            Ok(Inspection::Held(holder))
        }
        b"f" => {
            let type_name = bytes(what)?;
            Ok(Inspection::Foreign(foreign_type(type_name)))
        }
        _ => Err(UNKNOWN_CODE),
    }
}

/// Describes the holder of a hash field: a Fencelock token, or an owner with a hold count.
fn held_by(field: &[u8], holds: i64) -> Holder {
    let mut holder = Holder::new(None);
    if let Some(token) = token_of(field) {
        holder.proof = Some(Proof::from(token));
        return holder;
    }

    holder.proof = Some(Proof::new(field));
    let holders = tagged::holder_count(holds);
    let mut sharing = Sharing::default();
    sharing.holders = holders;
    sharing.used = holders;
    sharing.owner = Owner::new(field).ok();
    holder.sharing = Some(sharing);
    holder
}
