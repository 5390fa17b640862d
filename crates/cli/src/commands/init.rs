//! `init`: marks Redis servers as new, so that they can vote at once, and records the maximum ttl.
//! On PostgreSQL, it creates the table.
//!
//! Servers are initialised concurrently and independently. `peers` finds those that only look new.

mod peers;

use std::collections::BTreeMap;
use std::time::Duration;

use fencelock::{
    admin::{IfUsed, Initialised},
    config::QuorumBuilder,
};
use serde::Serialize;
use tokio::task::JoinHandle;

use self::peers::Peer;
use crate::args::Init;
use crate::base::duration;
use crate::base::exit::Exit;
use crate::base::failure::Failure;
use crate::locking::context::{self, Context};
use crate::locking::store::Node;
use crate::view::{self, escape_invisible, millis};

/// One server's result, as a line of JSON. The fields are a stable interface.
#[derive(Debug, Serialize)]
struct Line {
    /// The URL, without its password.
    store: String,
    /// `initialised`, `unchanged`, `refused` or `failed`.
    state: &'static str,
    /// The maximum TTL recorded on the server.
    max_ttl_ms: Option<u64>,
    /// The time until a refused server can vote without `init`.
    counts_in_ms: Option<u64>,
    /// Why it failed.
    error: Option<String>,
}

impl Line {
    /// Prints the result if `--json` is set.
    fn print_if_json(&self, context: &Context) -> Result<(), Failure> {
        if !context.settings.json {
            return Ok(());
        }
        // Serialising strings and numbers cannot fail.
        let json = serde_json::to_string(self).unwrap_or_default();
        view::print(&format!("{}\n", escape_invisible(&json)))
    }
}

/// The initialisation of one server.
enum Attempt {
    Started(JoinHandle<Result<Initialised, fencelock::Error>>),
    /// The server is empty, although this peer holds locks.
    Refused(Peer),
}

pub(super) fn execute(arguments: &Init) -> Result<u8, Failure> {
    let context = Context::load(arguments)?;
    let max_ttl = context.max_ttl();
    if let Some(local) = context.store.nodes().iter().find(|node| !node.is_remote()) {
        return Err(Failure::usage(format!(
            "init is only for Redis and PostgreSQL servers, named with --store; `{}` needs no set-up",
            context.store.label(local)
        )));
    }

    if context.store.nodes().iter().any(Node::is_postgres) {
        return create_table(&context);
    }

    let if_used = if arguments.yes { IfUsed::Accept } else { IfUsed::Refuse };
    context::block_on(initialise(&context, max_ttl, if_used))
}

/// Initialises the Redis servers, and reports their results in order.
async fn initialise(context: &Context, max_ttl: Duration, if_used: IfUsed) -> Result<u8, Failure> {
    let attempts = start_attempts(context, max_ttl, if_used).await;

    let mut first_failure = None;
    let mut recorded = Vec::new();
    for (store, attempt) in attempts {
        let code = match attempt {
            Attempt::Refused(peer) => {
                let code = refuse(context, store, &peer)?;
                Some(code)
            }
            Attempt::Started(task) => {
                let result = task.await.map_err(|error| {
                    Failure::internal(format!("can't initialise {store}: {error}"))
                })?;
                if let Ok(Initialised::Written { max_ttl } | Initialised::Already { max_ttl }) =
                    result
                {
                    recorded.push(max_ttl);
                }
                report(context, store, &result)?
            }
        };
        first_failure = first_failure.or(code);
    }

    if let Some(longest) = recorded.into_iter().max() {
        warn_of_max_ttl(context, max_ttl, longest);
    }

    match first_failure {
        // Each server's failure has been printed.
        Some(code) => Err(Failure::silent(code)),
        None => Ok(0),
    }
}

/// Warns if the recorded maximum TTL exceeds the configured one, or is not the default.
fn warn_of_max_ttl(context: &Context, max_ttl: Duration, recorded: Duration) {
    if recorded > max_ttl && context.settings.max_ttl.is_some() {
        context.console.warning(&format!(
            "the maximum TTL stays {recorded:?}, because init never lowers it; to use \
             {max_ttl:?}, stop all clients, let their locks expire and delete the key ending \
             in `!boot` on each server first"
        ));
    }
    if recorded != QuorumBuilder::MAX_TTL {
        warn_of_other_clients(context, recorded);
    }
}

/// Starts a task for each server that is not refused, and returns every server's label and attempt.
async fn start_attempts(
    context: &Context,
    max_ttl: Duration,
    if_used: IfUsed,
) -> Vec<(String, Attempt)> {
    let suspects = match if_used {
        IfUsed::Refuse => peers::suspects(context, max_ttl).await,
        _ => BTreeMap::new(),
    };

    let dialect = context.store.selected_dialect();
    let mut attempts = Vec::new();
    for (position, node) in context.store.nodes().iter().enumerate() {
        let attempt = match suspects.get(&position) {
            Some(peer) => Attempt::Refused(peer.clone()),
            None => {
                let builder = context.store.builder(node, dialect);
                let task = tokio::spawn(builder.initialise(max_ttl, if_used));
                Attempt::Started(task)
            }
        };
        attempts.push((context.store.label(node), attempt));
    }
    attempts
}

fn create_table(context: &Context) -> Result<u8, Failure> {
    // This rejects an invalid URL, and a quorum.
    drop(context.store.open()?);

    let node = &context.store.nodes()[0];
    let builder = context.store.builder(node, context.store.selected_dialect());
    let result = context::block_on(async {
        builder.create_table().await.map_err(|error| context.failure(&error))
    });

    let (state, text, error) = match &result {
        Ok(true) => ("initialised", "created the table", None),
        Ok(false) => ("unchanged", "the table already exists", None),
        Err(failure) => ("failed", "", failure.message().map(str::to_owned)),
    };
    let store = context.store.label(node);
    let line = Line { store, state, max_ttl_ms: None, counts_in_ms: None, error };

    line.print_if_json(context)?;
    result?;

    if !context.settings.json {
        view::print(&format!("{}: {text}\n", line.store))?;
    }
    Ok(0)
}

fn warn_of_other_clients(context: &Context, max_ttl: Duration) {
    context.console.warning(&format!(
        "set --max-ttl to {max_ttl:?} on every client of this quorum, or a restart can allow \
         two holders"
    ));
}

/// Reports an empty server among servers that hold locks, and returns the exit code.
fn refuse(context: &Context, store: String, peer: &Peer) -> Result<u8, Failure> {
    let locks = if peer.locks == 1 { "a lock".to_owned() } else { format!("{} locks", peer.locks) };
    let text = format!(
        "{store}: not initialised: it is empty while {} holds {locks}, so it may have lost data; \
         it can vote once the maximum TTL has passed, or pass --yes if it is new or none of its \
         locks are still held",
        peer.store
    );

    let line = Line { store, state: "refused", max_ttl_ms: None, counts_in_ms: None, error: None };
    line.print_if_json(context)?;
    context.console.error(&text);
    Ok(Exit::Busy.code())
}

/// Reports one server's result. Returns an exit code if the server cannot vote.
fn report(
    context: &Context,
    store: String,
    result: &Result<Initialised, fencelock::Error>,
) -> Result<Option<u8>, Failure> {
    let mut line =
        Line { store, state: "failed", max_ttl_ms: None, counts_in_ms: None, error: None };
    let mut code = None;
    let text = match result {
        Ok(Initialised::Written { max_ttl }) => {
            line.state = "initialised";
            line.max_ttl_ms = Some(millis(*max_ttl));
            format!("initialised: it can vote now, with a maximum TTL of {max_ttl:?}")
        }
        Ok(Initialised::Already { max_ttl }) => {
            line.state = "unchanged";
            line.max_ttl_ms = Some(millis(*max_ttl));
            format!("already initialised, with a maximum TTL of {max_ttl:?}")
        }
        Ok(Initialised::Restarted { counts_in }) if counts_in.is_zero() => {
            line.state = "unchanged";
            let text = "no initialisation needed: it has been running long enough to vote";
            match context.settings.max_ttl {
                Some(_) => {
                    format!("{text}; to change its maximum TTL, pass --yes while no lock is held")
                }
                None => text.to_owned(),
            }
        }
        Ok(Initialised::Restarted { counts_in }) => {
            line.state = "refused";
            line.counts_in_ms = Some(millis(*counts_in));
            code = Some(Exit::Busy.code());
            format!(
                "was in use before it restarted and may have lost locks that are still held; it \
                 can vote in {}, or pass --yes if no lock is held",
                duration::show(*counts_in)
            )
        }
        Ok(_) => {
            return Err(Failure::internal("internal error: unexpected result from init"));
        }
        Err(error) => {
            let failure = match error.kind() {
                fencelock::ErrorKind::Config => context.store.unusable(error),
                _ => context.failure(error),
            };
            code = Some(failure.code());
            let message = failure.message().unwrap_or_default().to_owned();
            line.error = Some(message.clone());
            message
        }
    };

    line.print_if_json(context)?;
    let was_refused = result.is_ok() && code.is_some();
    if result.is_err() {
        context.console.error(&text);
    } else if was_refused {
        context.console.error(&format!("{}: {text}", line.store));
    } else if !context.settings.json {
        view::print(&format!("{}: {text}\n", line.store))?;
    }
    Ok(code)
}
