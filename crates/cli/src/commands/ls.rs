//! `ls`: lists the held locks.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use fencelock::{LockName, admin::Inspection};

use crate::args::Ls;
use crate::base::console::Console;
use crate::base::duration;
use crate::base::failure::Failure;
use crate::base::{names, notices};
use crate::locking::context::{self, Context};
use crate::settings::Dialect;
use crate::view::{self, Record};

pub(super) fn execute(arguments: &Ls) -> Result<u8, Failure> {
    let context = Context::load(arguments)?;
    let prefix = names::prefix(arguments.prefix.as_deref(), arguments.name.encoding())?;

    let client = context.store.open()?;
    context::block_on(async {
        let dialect = client.capabilities().dialect;
        let store = client.store_display();

        context.warm_up(&client).await?;
        let seen = client.scan(&prefix).collect(progress(&context.console)).await;
        context.console.clear_transient();
        context::close(client).await;

        let seen = seen.map_err(|error| context.failure(&error))?;
        let mut held = Vec::new();
        for (name, state) in seen {
            if let Inspection::Held(holder) = state
                && is_listed(&name, dialect, &prefix)
            {
                held.push((name, holder));
            }
        }

        if context.settings.json {
            let lines =
                held.iter().map(|(name, holder)| Record::held(name, holder, dialect).to_line());
            view::print(&lines.collect::<String>())?;
        } else {
            view::print(&view::list(&held, io::stdout().is_terminal()))?;
        }

        if held.is_empty() {
            report_empty(&context, &prefix, &store);
        }
        Ok(0)
    })
}

/// Explains an empty list on standard error, so that a script that counts lines still gets zero.
fn report_empty(context: &Context, prefix: &[u8], store: &str) {
    if let Some(why) = notices::missing_table() {
        context.console.notice(&format!("{why} [{store}]"));
    } else if !context.settings.json {
        let which = if prefix.is_empty() {
            String::new()
        } else {
            format!(" starting with `{}`", String::from_utf8_lossy(prefix))
        };
        context.console.notice(&format!("no lock{which} is held [{store}]"));
    }
}

/// Returns a callback that updates a status line, starting after half a second.
fn progress(console: &Console) -> impl FnMut(usize) {
    let start = Instant::now();
    let mut due = Duration::from_millis(500);

    move |found| {
        let elapsed = start.elapsed();
        if elapsed >= due {
            due = elapsed + Duration::from_millis(100);
            console.transient(&format!("scanning for {}, {found} found", duration::show(elapsed)));
        }
    }
}

/// Returns `false` for a native record that another dialect would mistake for a lock, unless
/// `prefix` asks for such keys.
pub(super) fn is_listed(name: &LockName, dialect: &str, prefix: &[u8]) -> bool {
    if dialect == Dialect::NATIVE.name() {
        return true;
    }

    let is_native_record = name.as_bytes().starts_with(NATIVE_KEYS);
    let wants_native_records = prefix.starts_with(NATIVE_KEYS);
    !is_native_record || wants_native_records
}

const NATIVE_KEYS: &[u8] = Dialect::NATIVE_PREFIX.as_bytes();
