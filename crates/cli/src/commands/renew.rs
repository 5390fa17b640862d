//! `renew`: extends a lease that another process acquired.

use std::time::Duration;

use fencelock::{Client, LockName, admin::Inspection, token::TokenLease};

use super::token;
use crate::args::Renew;
use crate::base::failure::Failure;
use crate::base::{duration, names};
use crate::locking::context::{self, Context};
use crate::locking::credential::Credential;
use crate::settings::Parent;
use crate::view::{self, Record, millis};

pub(super) fn execute(arguments: &Renew) -> Result<u8, Failure> {
    let token = token::read(&arguments.token);
    let valid_token = token.as_ref().ok().map(Credential::token);
    let context = Context::load_for(arguments, valid_token)?;
    context.check_lease(context.settings.ttl.as_ref())?;
    let names = names::parse_all(&arguments.names, arguments.name.encoding())?;

    let token = token?;
    if arguments.exact && Parent::holds(token.token()) {
        return Err(Failure::usage(
            "--exact can't be used on the lock of the enclosing `run` or `elect`, which would not \
             notice the earlier expiry",
        ));
    }

    let client = context.store.open()?;
    context::block_on(async {
        let lease = token.lease(&client, &names)?;
        let ttl = context.ttl();
        context.warm_up(&client).await?;
        let renewed = if arguments.exact {
            lease.refresh(ttl).await.map(|()| ttl)
        } else {
            lease.renew(ttl).await
        };

        let store = client.store_display();
        let dialect = client.capabilities().dialect;
        let renewed = renewed.map_err(|error| context.failure(&error));
        let mut lines = String::new();
        if context.settings.json
            && let Ok(left) = renewed
        {
            for name in &names {
                let record = record(&client, name, &lease, left, dialect).await;
                lines.push_str(&record.to_line());
            }
        }
        context::close(client).await;

        let left = renewed?;
        context.console.detail(|| {
            format!("renewed {}: {} left [{store}]", names::shown(&names), duration::show(left))
        });
        if context.settings.json {
            view::print(&lines)?;
        }
        Ok(0)
    })
}

/// Builds the record of a renewed lock, with the holder's details if the store still has them.
async fn record(
    client: &Client,
    name: &LockName,
    lease: &TokenLease,
    left: Duration,
    dialect: &str,
) -> Record {
    let hash = lease.token_hash();
    let seen = client.inspect(name.clone()).await;

    let record = if let Ok(Inspection::Held(holder)) = &seen
        && let Some(entry) = view::find_holder(holder, &hash)
    {
        Record::held(name, holder, dialect).for_holder(&entry)
    } else {
        // The renewal succeeded even if the inspection did not.
        Record { token_hash: Some(Some(hash)), ..Record::new(name, dialect) }
    };
    Record { ttl_ms: Some(millis(left)), ..record }
}
