//! `watch`: polls one lock and prints each change of holder or queue length.

use std::time::{Duration, SystemTime};

use fencelock::{
    LockName,
    admin::{HolderView, Inspection},
};
use serde::Serialize;

use crate::args::Watch;
use crate::base::console::clean;
use crate::base::duration;
use crate::base::exit::{self, Exit};
use crate::base::failure::Failure;
use crate::base::names;
use crate::locking::context::Context;
use crate::view::{self, Record};

const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// One line of `--json`: the fields of `show`, followed by two more.
#[derive(Serialize)]
struct Event {
    #[serde(flatten)]
    record: Record,
    state: &'static str,
    at: String,
}

pub(super) fn execute(arguments: &Watch) -> Result<u8, Failure> {
    let context = Context::load(arguments)?;
    let name = names::parse(&arguments.name, arguments.names.encoding())?;

    let interval = duration::parse(&arguments.interval)
        .map_err(|problem| Failure::usage(format!("--interval {problem}")))?;
    if interval < MIN_INTERVAL {
        return Err(Failure::usage(format!("--interval must be at least {MIN_INTERVAL:?}")));
    }

    context.with_warm_client(async |client| {
        // An outage at start-up is fatal, because the URL may be wrong. A later one is `None`.
        let first = client.inspect(&name).await.map_err(|error| context.failure(&error))?;
        let mut last = Some(first);
        context.warn_of_missing_table();
        print(&context, &name, last.as_ref())?;

        loop {
            tokio::time::sleep(interval).await;
            let state = match client.inspect(&name).await {
                Ok(state) => Some(state),
                Err(error) if exit::of_kind(error.kind()) == Exit::Unavailable => {
                    let was_available = last.is_some();
                    if was_available {
                        context.console.warning(&context.failure(&error).to_string());
                    }
                    None
                }
                Err(error) => return Err(context.failure(&error)),
            };

            if has_changed(last.as_ref(), state.as_ref()) {
                print(&context, &name, state.as_ref())?;
            }
            last = state;
        }
    })
}

fn has_changed(before: Option<&Inspection>, after: Option<&Inspection>) -> bool {
    let summary = |holder: &HolderView| {
        let usage = holder.sharing.as_ref().map(|sharing| (sharing.holders, sharing.used));
        (holder.token_hash.clone(), holder.number, usage, holder.waiting)
    };

    match (before, after) {
        (Some(Inspection::Held(old)), Some(Inspection::Held(new))) => summary(old) != summary(new),
        (Some(Inspection::Free { .. }), Some(Inspection::Free { .. })) => false,
        _ => before != after,
    }
}

fn print(context: &Context, name: &LockName, seen: Option<&Inspection>) -> Result<(), Failure> {
    let dialect = context.store.selected_dialect().name();
    let (state, record, detail) = match seen {
        Some(Inspection::Held(holder)) => {
            let token = match holder.fencing_token {
                Some(token) => format!(", fencing token {}", token.as_u64()),
                None => String::new(),
            };
            let who = view::describe_holders(holder);
            let detail = format!(" by {who}{token}, {} waiting", holder.waiting);
            ("held", Record::held(name, holder, dialect), detail)
        }
        Some(Inspection::Free { fencing_token }) => {
            let fencing_token = fencing_token.map(|token| token.as_u64());
            let record = Record { fencing_token, ..Record::free(name, dialect) };
            ("free", record, String::new())
        }
        Some(Inspection::Foreign(kind)) => {
            ("foreign", Record::new(name, dialect), format!(": the key contains {kind}"))
        }
        _ => ("unknown", Record::new(name, dialect), ": the store is unavailable".to_owned()),
    };

    let at = view::rfc3339(SystemTime::now());
    let line = if context.settings.json {
        let json = serde_json::to_string(&Event { record, state, at }).unwrap_or_default();
        view::escape_invisible(&json)
    } else {
        clean(&format!("{at} {state}{detail}"))
    };
    view::print(&(line + "\n"))
}
