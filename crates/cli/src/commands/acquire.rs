//! `acquire`: takes a lock and leaves it held for its TTL.
//!
//! If the token cannot be printed, the lock is released, because the caller could not do so.

use fencelock::{Client, Released, config::Binding, sync::Names};

use crate::args::Acquire;
use crate::base::failure::Failure;
use crate::base::{duration, names};
use crate::child::Signals;
use crate::locking::context::Context;
use crate::locking::guard::{self, AnyGuard};
use crate::locking::waiting::{self, Request};
use crate::settings::LockMode;
use crate::view::{self, Record};

pub(super) fn execute(arguments: &Acquire) -> Result<u8, Failure> {
    let context = Context::load(arguments)?;
    context.check_lease(context.settings.ttl.as_ref())?;
    let names = names::parse_all(&arguments.names, arguments.name.encoding())?;
    let mode = guard::mode_of(&context.settings, &names)?;

    // Install before any thread starts, so that all threads inherit the signal mask.
    let signals = Signals::install()
        .map_err(|error| Failure::internal(format!("can't install signal handlers: {error}")))?;
    context.with_client(async |client| {
        acquire(&context, client, &names, arguments, mode, &signals).await
    })
}

async fn acquire(
    context: &Context,
    client: &Client,
    names: &Names,
    arguments: &Acquire,
    mode: Option<LockMode>,
    signals: &Signals,
) -> Result<u8, Failure> {
    let store = client.store_display();
    let identity = &arguments.identity;
    let floor = arguments.floor.parse(mode)?;

    let mutex = identity.apply(client.mutexes(names))?;
    // The lease outlives this process, which renews nothing.
    let mutex = mutex.ttl(context.ttl()).bind(Binding::Unbound).unattended();
    let request = Request {
        mutex,
        names,
        mode,
        has_chosen_token: identity.has_chosen_token(),
        floor,
        is_standby: false,
    };

    let detach = async |guard: AnyGuard| {
        let records = guard.records(&context.settings, client, names, mode, context.ttl());
        let token = guard.detach().await.map_err(|error| context.failure(&error))?;
        Ok((records, token))
    };
    let (records, token) = waiting::acquire(context, &request, signals, detach).await?;

    let what = names::shown(names);
    let output = if context.settings.json {
        json_lines(records, &token.reveal())
    } else {
        format!("{}\n", token.reveal())
    };

    if let Err(error) = view::try_print(&output) {
        let lease = token.lease(client, names)?;
        let rest = match lease.try_release().await {
            Ok(Released::Unknown) => {
                "the release was not confirmed, so the lock may be held until its TTL expires"
                    .to_owned()
            }
            Ok(_) => "the lock was released".to_owned(),
            Err(error) => format!("the release failed: {error}"),
        };
        return Err(Failure::internal(format!("can't write the token of {what}: {error}; {rest}")));
    }

    context.console.detail(|| {
        let ttl = duration::show(context.ttl());
        format!("acquired {what} for {ttl} [{store}]")
    });
    Ok(0)
}

/// Describes each detached lock as a line of JSON, with the token in place of its hash.
fn json_lines(records: Vec<Record>, token: &str) -> String {
    let mut lines = String::new();
    for mut record in records {
        record.token = Some(token.to_owned());
        record.token_hash = None;
        record.unattended = true;
        lines.push_str(&record.to_line());
    }
    lines
}
