//! Tracks the keeper's renewals until their replies arrive.
//!
//! A release makes the store refuse a late renewal. A lease that is left to expire has no such
//! protection, and the keeper's connection is not ordered with its caller's. Such a lease must
//! therefore be shortened only after its renewals, which would otherwise restore the whole TTL.

use std::sync::Mutex;

use fencelock_core::Token;
use fencelock_store::rt::{IgnorePoison, sync::watch};

#[derive(Default)]
pub(crate) struct RenewalsInFlight(Mutex<Vec<Entry>>);

struct Entry {
    tokens: Vec<Token>,
    /// Closes when the batch has ended.
    open: watch::Receiver<()>,
}

/// Marks a batch as in flight until it is dropped.
pub(super) struct InFlight {
    _open: watch::Sender<()>,
}

impl RenewalsInFlight {
    pub(super) fn add(&self, tokens: Vec<Token>) -> InFlight {
        let (sender, open) = watch::channel(());

        let mut entries = self.0.lock().ignore_poison();
        entries.retain(|entry| entry.open.has_changed().is_ok());
        entries.push(Entry { tokens, open });

        InFlight { _open: sender }
    }

    /// Waits until no renewal of `token` that has already begun is in flight.
    pub(crate) async fn ended(&self, token: Token) {
        for mut open in self.batches_of(token) {
            let _closed = open.changed().await;
        }
    }

    fn batches_of(&self, token: Token) -> Vec<watch::Receiver<()>> {
        let entries = self.0.lock().ignore_poison();
        let with_token = entries.iter().filter(|entry| entry.tokens.contains(&token));
        with_token.map(|entry| entry.open.clone()).collect()
    }
}
