//! `release`: releases a lock with its token, or without it under `--force`.

use std::io::{self, BufRead, BufReader, Write};
use std::time::{Duration, Instant};

use fencelock::{
    Client, ErrorKind, LockName, Released, admin::Inspection, sync::Names, token::TokenLease,
};

use super::one_holder::{self, Action};
use super::other_dialect::{self, Other};
use super::token;
use crate::args::Release;
use crate::base::exit::Exit;
use crate::base::failure::{Failure, is_transient_refusal};
use crate::base::names;
use crate::locking::context::{CLOSE_WITHIN, Context};
use crate::locking::credential::Credential;
use crate::locking::loss;
use crate::view::{self, Record};

pub(super) fn execute(arguments: &Release) -> Result<u8, Failure> {
    if arguments.force {
        return execute_forced(arguments);
    }

    let token = token::read(&arguments.token);
    let valid_token = token.as_ref().ok().map(Credential::token);
    let context = Context::load_for(arguments, valid_token)?;
    let names = names::parse_all(&arguments.names, arguments.name.encoding())?;
    let token = token?;

    context.with_warm_client(async |client| {
        let lease = token.lease(client, &names)?;
        release(&context, client, &lease).await
    })
}

fn execute_forced(arguments: &Release) -> Result<u8, Failure> {
    let context = Context::load_for(arguments, None)?;
    let names = names::parse_all(&arguments.names, arguments.name.encoding())?;
    if arguments.holder.is_some() && names.len() > 1 {
        return Err(Failure::usage("--holder takes exactly one lock name"));
    }

    if !arguments.yes {
        confirm(&context, &names, arguments.holder)?;
    }

    context.with_warm_client(async |client| match arguments.holder {
        Some(number) => {
            one_holder::apply(&context, client, names.first(), number, Action::ForceRelease).await
        }
        None => force(&context, client, &names).await,
    })
}

/// Releases a lock, and succeeds only if the token still held it.
///
/// A store treats a repeated release as a retry and confirms it again. A second invocation must
/// fail instead, so the holder is inspected first.
async fn release(context: &Context, client: &Client, lease: &TokenLease) -> Result<u8, Failure> {
    let store = client.store_display();
    let names = lease.names();
    let hash = lease.token_hash();
    let what = names::shown(names);
    let all_held = may_hold_all(context, client, names, &hash).await?;

    let not_held = |why: &str| {
        let message = format!("the token does not hold {what} in {store}: {why}");
        Err(Failure::new(Exit::Lost, message))
    };
    // Release in any case, because some of the names may still be held.
    let released = lease.try_release().await.map_err(|error| Failure::of_library(&error))?;
    match released {
        Released::Held if all_held => {}
        Released::Unknown => {
            let message = format!(
                "{store} did not confirm the release of {what}; it may be held until its TTL \
                 expires"
            );
            return Err(Failure::new(Exit::Unavailable, message));
        }
        Released::Taken => {
            let foreign = loss::foreign_value(client, names).await;
            return not_held(foreign.as_deref().unwrap_or("another holder has acquired it"));
        }
        _ => return not_held("it expired or was already released"),
    }

    context.console.detail(|| format!("released {what} [{store}]"));
    if context.settings.json {
        let dialect = client.capabilities().dialect;
        let lines = names.iter().map(|name| {
            let token_hash = Some(Some(hash.clone()));
            Record { token_hash, ..Record::new(name, dialect) }.to_line()
        });
        view::print(&lines.collect::<String>())?;
    }
    Ok(0)
}

/// Returns `false` if an inspection shows that the token does not hold one of the names.
async fn may_hold_all(
    context: &Context,
    client: &Client,
    names: &Names,
    token_hash: &str,
) -> Result<bool, Failure> {
    // The redislock dialects remember no releases, and raw values show no token to compare.
    if client.capabilities().whole_values {
        return Ok(true);
    }

    let mut all_held = true;
    for name in names {
        let may_hold = match inspect(client, name).await {
            // If the list of holders is truncated, rely on the reply to the release.
            Ok(Inspection::Held(holder)) => view::is_held_by(&holder, token_hash).unwrap_or(true),
            Ok(_) => false,
            // An inspection can need permissions that the release does not.
            Err(error) if error.kind() == ErrorKind::Denied => continue,
            Err(error) => return Err(context.failure(&error)),
        };
        all_held &= may_hold;
    }
    Ok(all_held)
}

/// Inspects a lock, retrying a transient refusal for as long as a release would.
async fn inspect(client: &Client, name: &LockName) -> Result<Inspection, fencelock::Error> {
    const PAUSE: Duration = Duration::from_millis(50);

    let start = Instant::now();
    loop {
        match client.inspect(name).await {
            Err(error) if is_transient_refusal(&error) && start.elapsed() < CLOSE_WITHIN => {
                tokio::time::sleep(PAUSE).await;
            }
            result => return result,
        }
    }
}

async fn force(context: &Context, client: &Client, names: &Names) -> Result<u8, Failure> {
    let dialect = client.capabilities().dialect;
    let store = client.store_display();

    for name in names {
        let removed = client.danger().force_release(name).await;
        let removed = removed.map_err(|error| context.failure(&error))?;
        let Some(holder) = removed else {
            refuse_other_dialects(context, name).await?;
            context.warn_of_missing_table();
            context.console.notice(&format!("lock `{name}` was already free [{store}]"));
            if context.settings.json {
                view::print(&Record::free(name, dialect).to_line())?;
            }
            continue;
        };

        if context.settings.json {
            view::print(&Record::held(name, &holder, dialect).to_line())?;
        } else {
            view::print(&format!(
                "force-released lock `{name}`, held by {} [{store}]\n",
                view::describe_holders(&holder)
            ))?;
        }
    }
    Ok(0)
}

/// Fails if the name is held in another dialect.
async fn refuse_other_dialects(context: &Context, name: &LockName) -> Result<(), Failure> {
    match other_dialect::holds(context, name).await? {
        None => Ok(()),
        Some(Other { dialect, store }) => Err(Failure::usage(format!(
            "lock `{name}` in {store} is held in the {} dialect, not the native one; to release \
             it, run `fencelock release{} --force {}`",
            dialect.name(),
            context.store.flags_in(dialect),
            names::shell_words([name])
        ))),
    }
}

/// Asks the user to retype each name on the terminal, since standard input may be a script.
fn confirm(context: &Context, names: &Names, holder: Option<u64>) -> Result<(), Failure> {
    let terminal = std::fs::File::options().read(true).write(true).open("/dev/tty");
    let Ok(terminal) = terminal else {
        return Err(Failure::usage(
            "--force needs a terminal for confirmation; pass --yes to skip it",
        ));
    };
    let mut lines = BufReader::new(&terminal).lines();

    // The client is closed before the question, which may stay open for a long time.
    let questions =
        context.with_warm_client(async |client| questions(context, client, names, holder).await)?;

    for (name, question) in names.iter().zip(questions) {
        let prompt = format!("fencelock: {question} Type its name to confirm: ");
        (&terminal).write_all(prompt.as_bytes()).map_err(cannot_ask)?;

        let answer = match lines.next() {
            Some(line) => line.map_err(cannot_ask)?,
            None => String::new(),
        };
        if answer.trim_end() != name.to_string() {
            return Err(Failure::usage(format!(
                "the input does not match `{name}`; nothing was released"
            )));
        }
    }
    Ok(())
}

/// Returns a question for each name, which says whom a forced release would affect.
async fn questions(
    context: &Context,
    client: &Client,
    names: &Names,
    holder: Option<u64>,
) -> Result<Vec<String>, Failure> {
    let mut questions = Vec::new();
    for name in names {
        let seen = client.inspect(name).await;
        let ends = if let Some(number) = holder {
            format!("only its holder {number}")
        } else {
            match seen {
                Ok(Inspection::Held(holder)) => view::count_holders(&holder),
                Ok(_) => "no holder at present".to_owned(),
                Err(error) if error.kind() == ErrorKind::Denied => "every holder".to_owned(),
                Err(error) => return Err(context.failure(&error)),
            }
        };
        questions.push(format!("force-release lock `{name}`, which ends {ends}?"));
    }
    Ok(questions)
}

#[allow(clippy::needless_pass_by_value)] // `map_err` passes the error by value.
fn cannot_ask(error: io::Error) -> Failure {
    Failure::internal(format!("can't prompt for confirmation: {error}"))
}
