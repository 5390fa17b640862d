//! `revoke`: asks the holder of a lock to release it.

use fencelock::{
    Client, ErrorKind, LockName,
    admin::{HolderView, Inspection, Revoked},
    sync::Names,
};

use super::one_holder::{self, Action};
use super::other_dialect::{self, Other};
use crate::args::Revoke;
use crate::base::exit::Exit;
use crate::base::failure::Failure;
use crate::base::{duration, names};
use crate::locking::context::Context;
use crate::settings::{Key, Origin};
use crate::view::{self, Record};

pub(super) fn execute(arguments: &Revoke) -> Result<u8, Failure> {
    let context = Context::load(arguments)?;
    let names =
        names::parse_all(std::slice::from_ref(&arguments.name), arguments.names.encoding())?;

    context.with_warm_client(async |client| match arguments.holder {
        Some(number) => {
            one_holder::apply(&context, client, names.first(), number, Action::Revoke).await
        }
        None => revoke(&context, client, &names).await,
    })
}

async fn revoke(context: &Context, client: &Client, names: &Names) -> Result<u8, Failure> {
    let name = names.first();
    let store = client.store_display();

    // Only the flag applies. A `wait` from another source is meant for acquiring.
    let from_flag = |origin: &Origin| matches!(origin, Origin::Flag(Key::Wait));
    let wait = context.settings.wait.as_ref().filter(|wait| from_flag(&wait.origin));
    let reply = match wait {
        None => client.revoke(name.clone()).await,
        Some(wait) => client.revoke_within(name.clone(), wait.value).await,
    };
    let reply = match reply {
        Ok(reply) => reply,
        Err(error) => return Err(refused(context, client, name, &error).await),
    };

    match reply {
        Revoked::Requested(holder) => {
            print_if_json(context, client, name, Some(&holder))?;
            let who = view::describe_holders(&holder);
            let Some(wait) = wait else {
                print_if_text(context, &format!("asked {who} to release lock `{name}` [{store}]"))?;
                return Ok(0);
            };

            let advice = if holder.revoked {
                "the revoke request remains active; wait longer with --wait"
            } else {
                "the store no longer shows the revoke request; revoke it again"
            };
            Err(Failure::new(
                Exit::Busy,
                format!(
                    "lock `{name}` in {store} is still held by {who} after {}; {advice}, or \
                     inspect it with `fencelock show{} {}`",
                    duration::show(wait.value),
                    context.store.flags(),
                    names::shell_words([name])
                ),
            ))
        }
        Revoked::Released => {
            if let Some(holder) = unattended_holders(context, client, name).await? {
                print_if_json(context, client, name, Some(&holder))?;
                return Err(Failure::new(
                    Exit::Busy,
                    format!(
                        "lock `{name}` in {store} is still held by {}: the running holders \
                         released it, but leases taken with `acquire` can't be revoked and remain \
                         until they expire",
                        view::describe_holders(&holder)
                    ),
                ));
            }

            print_if_json(context, client, name, None)?;
            print_if_text(context, &format!("lock `{name}` was released [{store}]"))?;
            Ok(0)
        }
        Revoked::WasFree => {
            refuse_other_dialects(context, name).await?;
            context.warn_of_missing_table();
            print_if_json(context, client, name, None)?;
            print_if_text(context, &format!("lock `{name}` is free; nothing to revoke [{store}]"))?;
            Ok(0)
        }
        Revoked::Unattended(holder) => Err(unattended(context, name, &holder, &store)),
        _ => Err(Failure::internal("internal error: unexpected result from revoke")),
    }
}

/// Returns the shared holders if an unattended lease remains, which cannot be revoked.
async fn unattended_holders(
    context: &Context,
    client: &Client,
    name: &LockName,
) -> Result<Option<HolderView>, Failure> {
    let seen = client.inspect(name.clone()).await.map_err(|error| context.failure(&error))?;
    let Inspection::Held(holder) = seen else { return Ok(None) };

    let has_unattended_share = holder.sharing.is_some() && view::any_unattended(&holder);
    if has_unattended_share { Ok(Some(holder)) } else { Ok(None) }
}

fn unattended(context: &Context, name: &LockName, holder: &HolderView, store: &str) -> Failure {
    let ends = match holder.remaining {
        Some(left) => format!("it expires in {}", duration::show(left)),
        None => "it never expires".to_owned(),
    };
    Failure::usage(format!(
        "can't revoke lock `{name}` in {store}: no running process holds it; {ends}; to release \
         it now, run `fencelock release{} {}` with its token or --force",
        context.store.flags(),
        names::shell_words([name])
    ))
}

/// Fails if the name is held in another dialect, where it cannot be revoked.
async fn refuse_other_dialects(context: &Context, name: &LockName) -> Result<(), Failure> {
    match other_dialect::holds(context, name).await? {
        None => Ok(()),
        Some(Other { dialect, store }) => Err(Failure::usage(format!(
            "lock `{name}` in {store} is held in the {} dialect, which does not support revoke",
            dialect.name()
        ))),
    }
}

/// Converts an error from `revoke`. Other data at the lock's key counts as busy.
async fn refused(
    context: &Context,
    client: &Client,
    name: &LockName,
    error: &fencelock::Error,
) -> Failure {
    let failure = context.failure(error);
    if error.kind() == ErrorKind::Unsupported
        && let Ok(Inspection::Foreign(_)) = client.inspect(name.clone()).await
    {
        return failure.with_code(Exit::Busy);
    }
    failure
}

/// Prints the lock and its remaining holder if `--json` is set.
fn print_if_json(
    context: &Context,
    client: &Client,
    name: &LockName,
    holder: Option<&HolderView>,
) -> Result<(), Failure> {
    if !context.settings.json {
        return Ok(());
    }

    let dialect = client.capabilities().dialect;
    let record = match holder {
        Some(holder) => Record::held(name, holder, dialect),
        None => Record::free(name, dialect),
    };
    view::print(&record.to_line())
}

fn print_if_text(context: &Context, message: &str) -> Result<(), Failure> {
    if context.settings.json { Ok(()) } else { view::print(&format!("{message}\n")) }
}
