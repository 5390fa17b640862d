//! `show`: prints the holders and waiters of a lock, in each default dialect that the user may read.

use fencelock::{
    Client, ErrorKind, LockName,
    admin::{DetailsView, ForeignKind, HolderView, Inspection},
};

use super::other_dialect;
use crate::args::Show;
use crate::base::exit::Exit;
use crate::base::failure::Failure;
use crate::base::names;
use crate::base::{console::clean, notices};
use crate::locking::context::{self, Context};
use crate::settings::Dialect;
use crate::view::{self, Record};

/// The state of one name across dialects. The greatest value decides the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    Held,
    Free,
    Foreign,
}

pub(super) fn execute(arguments: &Show) -> Result<u8, Failure> {
    let context = Context::load(arguments)?;
    let names = names::parse_all(&arguments.names, arguments.name.encoding())?;

    let mut clients = Vec::new();
    for dialect in context.store.dialects() {
        let client = context.store.open_in(dialect)?;
        clients.push((dialect, client));
    }

    context::block_on(async {
        let mut worst = Finding::Held;
        for name in &names {
            let finding = show(&context, &clients, name).await?;
            worst = worst.max(finding);
        }

        for (_, client) in clients {
            context::close(client).await;
        }

        Ok(match worst {
            Finding::Held => 0,
            Finding::Free => Exit::Free.code(),
            Finding::Foreign => Exit::Busy.code(),
        })
    })
}

/// Shows one name in all dialects.
async fn show(
    context: &Context,
    clients: &[(Dialect, Client)],
    name: &LockName,
) -> Result<Finding, Failure> {
    let mut finding = None;
    let mut free = None;

    for (position, (dialect, client)) in clients.iter().enumerate() {
        let is_requested = position == 0;
        context.warm_up(client).await?;
        let details = match client.details(name).await {
            Ok(details) => details,
            // The ACL may cover only the native keys, and the user did not request this dialect.
            Err(error) if !is_requested && error.kind() == ErrorKind::Denied => {
                let failure = context.failure(&error);
                let other = dialect.name();
                context.console.detail(|| format!("skipped the {other} dialect: {failure}"));
                continue;
            }
            Err(error) => return Err(context.failure(&error)),
        };

        match &details.state {
            Inspection::Held(holder) => {
                finding = Some(Finding::Held);
                let text = describe_held(context, client, name, holder, &details);
                view::print(&text)?;
            }
            Inspection::Foreign(kind) => {
                // In a dialect that was not requested, this is probably unrelated application data.
                if is_requested && finding.is_none() {
                    finding = Some(Finding::Foreign);
                }
                report_foreign(context, client, name, kind, is_requested);
            }
            Inspection::Free { fencing_token } if is_requested => {
                if context.settings.json {
                    context.warn_of_missing_table();
                }
                let fencing_token = fencing_token.map(|token| token.as_u64());
                let text = describe_free(context, client, name, fencing_token, &details);
                free = Some(text);
            }
            _ => {}
        }
    }

    if finding.is_none()
        && let Some(text) = free
    {
        view::print(&text)?;
    }
    Ok(finding.unwrap_or(Finding::Free))
}

fn describe_held(
    context: &Context,
    client: &Client,
    name: &LockName,
    holder: &HolderView,
    details: &DetailsView,
) -> String {
    let dialect = client.capabilities().dialect;
    let has_queue = client.capabilities().queue;

    if context.settings.json {
        Record::held(name, holder, dialect).with_details(details, has_queue).to_line()
    } else {
        view::show(name, holder, Some(details), dialect, &client.store_display())
    }
}

fn describe_free(
    context: &Context,
    client: &Client,
    name: &LockName,
    fencing_token: Option<u64>,
    details: &DetailsView,
) -> String {
    let dialect = client.capabilities().dialect;
    let has_queue = client.capabilities().queue;

    if context.settings.json {
        let record = Record { fencing_token, ..Record::free(name, dialect) };
        record.with_details(details, has_queue).to_line()
    } else if let Some(why) = notices::missing_table() {
        format!("lock `{name}`: {} [{}]\n", clean(why), client.store_display())
    } else {
        view::show_free(name, details, &client.store_display())
    }
}

fn report_foreign(
    context: &Context,
    client: &Client,
    name: &LockName,
    kind: &ForeignKind,
    is_requested: bool,
) {
    let store = client.store_display();
    if is_requested {
        let message = format!("lock `{name}` in {store}: its key contains {kind}");
        context.console.error(&format!(
            "{message}; it may be a live lock of another program, so check --dialect first; \
             otherwise use a different name, or delete the key if it is unused"
        ));
    } else {
        other_dialect::report_value(context, name, &store, kind);
    }
}
