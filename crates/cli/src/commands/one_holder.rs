//! `revoke --holder` and `release --force --holder`: act on one holder and spare the others.

use fencelock::{
    Client, LockName,
    admin::{Conditional, Inspection},
};

use crate::base::exit::Exit;
use crate::base::failure::Failure;
use crate::base::names;
use crate::locking::context::Context;
use crate::view::{self, Record};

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
    let details = client.details(name).await.map_err(failure)?;
    let (result, done) = match action {
        Action::Revoke => (client.revoke_holder(name, number).await, "revoked"),
        Action::ForceRelease => {
            (client.danger().force_release_holder(name, number).await, "force-released")
        }
    };
    let (store, flags, word) =
        (client.store_display(), context.store.flags(), names::shell_words([name]));
    let (result, state) = (result.map_err(failure)?, &details.state);
    match (result, state) {
        (Conditional::Applied, Inspection::Held(all)) => {
            let share = details.shares.iter().find(|share| share.number == Some(number));
            let holder = share.unwrap_or(all);
            view::print(&if context.settings.json {
                let record = Record::held(name, all, client.capabilities().dialect);
                record.with_details(&details, true).for_holder(&holder.into()).to_line()
            } else {
                let who = view::describe_holders(holder);
                format!("{done} holder {number} of lock `{name}`, {who} [{store}]\n")
            })?;
            Ok(0)
        }
        (Conditional::Applied, _) => Ok(0),
        (Conditional::Unattended, _) => Err(Failure::usage(format!(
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
