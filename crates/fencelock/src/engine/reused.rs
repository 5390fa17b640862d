//! Keeps a client's old releases from deleting its new lock when both have the same value.
//!
//! In the redislock dialects, a chosen token with raw metadata gives every attempt an identical
//! value. The server cannot tell them apart, so the background release of a dropped guard or a
//! cancelled attempt would delete the next attempt's lock. Only the latest attempt that may have
//! been granted can release.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

use fencelock_core::{AcquireRequest, Names, Proof, ReleaseRequest, Token};
use fencelock_store::rt::{self, IgnorePoison};

/// The token that may release. It stays locked while an attempt or a release is in flight.
type Latest = Arc<rt::sync::Mutex<Token>>;

/// The values that several attempts of one client may write.
#[derive(Default)]
pub(crate) struct ReusedValues {
    /// An entry is in use while an attempt, lease or release shares its value's allocation.
    entries: Mutex<HashMap<(Names, Arc<Proof>), Latest>>,
}

impl ReusedValues {
    /// Waits for any attempt or release in flight. Returns the value that the release of `request`
    /// must carry, and the latest token, which the attempt replaces if it may have been granted.
    pub(crate) async fn claim(
        &self,
        request: &AcquireRequest,
    ) -> (Arc<Proof>, rt::sync::OwnedMutexGuard<Token>) {
        let (value, latest) = self.entry(request);
        (value, latest.lock_owned().await)
    }

    fn entry(&self, request: &AcquireRequest) -> (Arc<Proof>, Latest) {
        let mut entries = self.entries.lock().ignore_poison();
        if entries.len() == entries.capacity() {
            entries.retain(|(_, value), _| Arc::strong_count(value) > 1);
        }

        let entry = entries.entry((request.names.clone(), Arc::new(request.value())));
        let (_, stored_value) = entry.key();
        let value = Arc::clone(stored_value);
        let latest = entry.or_insert_with(|| Arc::new(rt::sync::Mutex::new(request.token)));
        (value, Arc::clone(latest))
    }

    /// Returns the latest attempt for this release's value, or `None` if the value is not reused.
    pub(crate) fn latest(&self, release: &ReleaseRequest) -> Option<Latest> {
        let value = release.value.as_ref()?;
        let entries = self.entries.lock().ignore_poison();
        let key = (release.names.clone(), Arc::clone(value));
        let ((_, stored_value), latest) = entries.get_key_value(&key)?;

        // An equal value in another allocation comes from another client's ticket.
        if !Arc::ptr_eq(stored_value, value) {
            return None;
        }
        Some(Arc::clone(latest))
    }
}
