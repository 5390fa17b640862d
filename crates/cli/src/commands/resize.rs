//! `resize`: changes the limit of a semaphore, even while its permits are held.

use fencelock::admin::Inspection;

use crate::args::Resize;
use crate::base::failure::Failure;
use crate::base::names;
use crate::locking::context::Context;
use crate::settings::LockMode;
use crate::view::{self, Record};

pub(super) fn execute(arguments: &Resize) -> Result<u8, Failure> {
    let context = Context::load(arguments)?;
    let names =
        names::parse_all(std::slice::from_ref(&arguments.name), arguments.names.encoding())?;
    let name = names.first();
    let limit = arguments.limit;

    context.with_warm_client(async |client| {
        let failure = |error| context.failure(&error);
        let seen = client.inspect(name).await.map_err(failure)?;
        let change = client.semaphore(name, limit).set_limit(limit).await.map_err(failure)?;

        // Like `used`, this is the number before any waiter is served under the new limit.
        let queue = if let Inspection::Held(holder) = seen { holder.waiting.into() } else { 0 };
        let output = if context.settings.json {
            let mode = Some(LockMode::Permits { permits: 1, limit });
            let record = Record::taken(name, mode, client.capabilities().dialect);
            Record { used: Some(change.used), queue, ..record }.to_line()
        } else {
            let before = change.before.map_or("none".to_owned(), |before| before.to_string());
            let used = change.used;
            let store = client.store_display();
            format!(
                "semaphore `{name}` has a limit of {limit} (was {before}), {used} in use \
                 [{store}]\n"
            )
        };
        view::print(&output)?;
        Ok(0)
    })
}
