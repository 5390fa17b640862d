//! `revoke --holder` and `release --force --holder`: act on one holder and spare the others.

use fencelock::{
    Client, LockName,
    admin::{Conditional, HolderView, Inspection},
};

use crate::base::exit::Exit;
use crate::base::failure::Failure;
use crate::base::names;
use crate::locking::context::Context;
use crate::view::{self, Entry, Record};

#[derive(Clone, Copy)]
pub(super) enum Action {
    Revoke,
    ForceRelease,
}

pub(super) async fn apply(
    context: &Context,
    client: &Client,
    name: &LockName,
    number: u64,
    action: Action,
) -> Result<u8, Failure> {
    let failure = |error| context.failure(&error);
    let mut details = client.details(name).await.map_err(failure)?;
    let result = match action {
        Action::Revoke => client.revoke_holder(name, number).await,
        Action::ForceRelease => client.danger().force_release_holder(name, number).await,
    };

    let store = client.store_display();
    let flags = context.store.flags();
    let word = names::shell_words([name]);
    match result.map_err(failure)? {
        Conditional::Applied => {
            // A second inspection would miss a holder that releases at once.
            let holder = affected(&mut details.state, &mut details.shares, number, action);
            let output = if context.settings.json {
                let dialect = client.capabilities().dialect;
                let record = match &details.state {
                    Inspection::Held(summary) => Record::held(name, summary, dialect),
                    _ => Record::new(name, dialect),
                };
                let has_queue = true;
                let record = record.with_details(&details, has_queue);
                record.for_holder(&Entry::from(&holder)).to_line()
            } else {
                let done = match action {
                    Action::Revoke => "asked for a release by",
                    Action::ForceRelease => "force-released",
                };
                let who = view::describe_holders(&holder);
                format!("{done} holder {number} of lock `{name}`, {who} [{store}]\n")
            };
            view::print(&output)?;
            Ok(0)
        }
        Conditional::Unattended => Err(Failure::usage(format!(
            "can't revoke holder {number} of lock `{name}` in {store}: no running process holds \
             it; to release it now, run `fencelock release{flags} {word} --force --holder {number}`"
        ))),
        _ => Err(Failure::new(
            Exit::Lost,
            format!(
                "lock `{name}` in {store} has no holder with the number {number}, so nothing was \
                 changed; list the holders with `fencelock show{flags} {word}`"
            ),
        )),
    }
}

/// Records a revocation in the inspection that preceded it, and returns the affected holder.
///
/// Only the number is known of a holder that arrived after the inspection.
fn affected(
    state: &mut Inspection,
    shares: &mut [HolderView],
    number: u64,
    action: Action,
) -> HolderView {
    let mut unseen = HolderView::default();
    unseen.number = Some(number);
    let summary = match state {
        Inspection::Held(summary) => Some(summary),
        _ => None,
    };

    // Several views may show the holder. Mark them all, and return the first.
    let holders = shares.iter_mut().chain(summary).chain([&mut unseen]);
    let mut found = None;
    for holder in holders.filter(|holder| holder.number == Some(number)) {
        if matches!(action, Action::Revoke) {
            holder.revoked = true;
        }
        if found.is_none() {
            found = Some(holder.clone());
        }
    }
    found.unwrap_or(unseen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_holder_is_not_mistaken_for_an_earlier_one() {
        let mut earlier = HolderView::default();
        (earlier.number, earlier.pid) = (Some(1), Some(42));
        for (action, revoked) in [(Action::Revoke, true), (Action::ForceRelease, false)] {
            let holder = affected(&mut Inspection::Held(earlier.clone()), &mut [], 2, action);
            assert_eq!((holder.number, holder.pid, holder.revoked), (Some(2), None, revoked));
        }
    }
}
