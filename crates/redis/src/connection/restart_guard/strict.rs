//! The client's side of the strict guard, which `scripts/native/boot.lua` enforces in the server.

use fencelock_core::LockName;
use fencelock_store::{Outcome, StoreError, fork::Lazy};

use super::{RestartGuard, round_up};
use crate::{
    connection::session::Response,
    error::Failure,
    keys::KeyMapping,
    protocol::{command::ttl_digits, reply::Fields, request::Request, script::Script},
};

impl RestartGuard {
    /// Builds a script call with the marker as its last key.
    pub(crate) fn call_with_marker<'n>(
        &self,
        script: &'static Lazy<Script>,
        mapping: &KeyMapping,
        names: impl Iterator<Item = &'n LockName> + Clone,
        sizes: (usize, usize),
    ) -> Request {
        /// The maximum TTL and the run ID.
        const GUARD_ARGUMENTS: usize = 2;

        let keys = names.clone().count() + 1;
        let (arguments, bytes) = sizes;
        let words = keys + arguments + GUARD_ARGUMENTS;
        let mut request = Request::script(script, keys, (words, bytes));

        let mut key = Vec::new();
        for name in names {
            mapping.write(name, &mut key);
            request.arg(&key);
        }
        request.arg(&self.marker);
        request
    }

    /// Appends the maximum TTL to a call. Only the run ID may follow it.
    pub(crate) fn push_max_ttl(&self, request: &mut Request) {
        request.arg(&ttl_digits(self.max_ttl));
    }

    /// Returns the error if a strict script refused the call.
    pub(crate) fn refusal(&self, response: &Response, at: &str) -> Option<StoreError> {
        let mut fields = Fields::new(&response.value).ok()?;
        let now = fields.time().ok()?;
        let letter = fields.letter().ok()?;

        match letter {
            b'z' => {
                let quarantined_until = fields.time().ok()?;
                let left = quarantined_until.saturating_since(now);
                let what = format!(
                    "{at} restarted, lost its data or had an invalid `!boot` key, and can grant \
                     locks in {} s",
                    round_up(left)
                );
                let outcome = if response.resent { Outcome::Unknown } else { Outcome::NotDone };
                Some(Failure { outcome, ..self.quarantined(at, &what) }.into())
            }
            b'm' => {
                let max_ttl = fields.millis().ok()?;
                Some(StoreError::unsupported(format!(
                    "the ttl is more than the {max_ttl:?} that {at} was initialised for; shorten \
                     it, or raise the maximum with `fencelock init --max-ttl`"
                )))
            }
            _ => None,
        }
    }
}
