//! Checks whether a name that is free in the native dialect is held in another one. Each dialect
//! has its own locks, so reporting the name as free would be misleading.

use fencelock::{
    ErrorKind, LockName,
    admin::{ForeignKind, Inspection},
};

use crate::base::failure::Failure;
use crate::locking::context::{self, Context};
use crate::settings::Dialect;

/// A lock of the same name in another dialect.
pub(super) struct Other {
    pub(super) dialect: Dialect,
    /// The store's name for messages.
    pub(super) store: String,
}

/// Looks for a holder in the other default dialects, unless the user selected a dialect.
pub(super) async fn holds(context: &Context, name: &LockName) -> Result<Option<Other>, Failure> {
    if context.store.dialect().is_some() {
        return Ok(None);
    }

    for dialect in context.store.dialects() {
        if dialect == Dialect::NATIVE {
            continue;
        }

        let client = context.store.open_in(dialect)?;
        client.warm_up().await;
        let seen = client.inspect(name.clone()).await;
        let store = client.store_display();
        context::close(client).await;

        match seen {
            Ok(Inspection::Held(_)) => return Ok(Some(Other { dialect, store })),
            Ok(Inspection::Foreign(kind)) => report_value(context, name, &store, &kind),
            Ok(_) => {}
            // The ACL may cover only the native keys, and the user did not request this dialect.
            Err(error) if error.kind() == ErrorKind::Denied => {}
            Err(error) => return Err(context.failure(&error)),
        }
    }
    Ok(None)
}

/// Reports a value at the bare name: as a warning if it is a lock, and otherwise only with `-v`.
pub(super) fn report_value(context: &Context, name: &LockName, store: &str, kind: &ForeignKind) {
    let message = format!("lock `{name}` in {store}: its key contains {kind}");
    if matches!(kind, ForeignKind::Looks(_)) {
        context.console.warning(&format!("{message}; pass --dialect to select that lock"));
    } else {
        context.console.detail(|| message);
    }
}
