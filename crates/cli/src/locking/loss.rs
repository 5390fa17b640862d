//! Explains why a release found its lock gone.

use fencelock::{Client, admin::Inspection, sync::Names};

/// Describes the first foreign value at one of the names, if the store shows one.
pub(crate) async fn foreign_value(client: &Client, names: &Names) -> Option<String> {
    for name in names {
        let seen = client.inspect(name).await.ok()?;
        if let Inspection::Foreign(kind) = seen {
            return Some(format!("the key of `{name}` contains {kind}"));
        }
    }
    None
}
