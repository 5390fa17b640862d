//! Sends confirmed revocations and forced releases to the store.

use std::cell::RefCell;

use fencelock::{
    Client, LockName,
    admin::{Conditional, HolderView},
};
use tokio::sync::mpsc::UnboundedReceiver;

use super::app::App;

#[derive(Clone, Copy)]
pub(super) enum Action {
    Revoke,
    ForceRelease,
}

pub(super) struct Request {
    pub(super) action: Action,
    pub(super) name: LockName,
    /// The holder in the confirmation dialog. It is never refreshed.
    pub(super) holder: HolderView,
}

/// Applies requests until the sender is dropped.
pub(super) async fn apply(
    client: &Client,
    mut requests: UnboundedReceiver<Request>,
    app: &RefCell<App>,
) {
    while let Some(Request { action, name, holder }) = requests.recv().await {
        let (done, result) = match action {
            Action::Revoke => ("Revoked", client.revoke_if(&name, &holder).await),
            Action::ForceRelease => {
                ("Released", client.danger().force_release_if(&name, &holder).await)
            }
        };
        let message = match result {
            Ok(Conditional::Applied) => format!("{done} {name}"),
            Ok(Conditional::Unattended) => format!("Can't revoke: no process renews {name}"),
            Ok(_) => format!("Nothing done: that holder no longer has {name}"),
            Err(error) if error.is_unknown() => format!("No reply; check the state of {name}"),
            Err(error) => format!("Failed: {error}"),
        };
        app.borrow_mut().message = Some(message);
    }
}
