//! Exports the lease to the command's environment.

use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fencelock::sync::Names;

use crate::base::names::NameEncoding;
use crate::settings::LEASE_VARIABLES;

/// The values to export.
#[derive(Debug)]
pub(super) struct LeaseVariables<'a> {
    pub(super) names: &'a Names,
    pub(super) encoding: NameEncoding,
    pub(super) fencing_token: Option<u64>,
    pub(super) validity_left: Duration,
    /// Without a password.
    pub(super) store: String,
    /// Only with `--export-token`.
    pub(super) token: Option<String>,
}

/// Sets the variables, replacing or removing those of an enclosing `run`.
pub(super) fn set(command: &mut Command, variables: &LeaseVariables<'_>) {
    for variable in LEASE_VARIABLES {
        command.env_remove(variable);
    }

    command.env("FENCELOCK_NAME", names(variables));
    command.env("FENCELOCK_STORE", &variables.store);
    if let Some(fencing_token) = variables.fencing_token {
        command.env("FENCELOCK_FENCING_TOKEN", fencing_token.to_string());
    }
    if let Some(until) = SystemTime::now().checked_add(variables.validity_left)
        && let Ok(since_1970) = until.duration_since(UNIX_EPOCH)
    {
        command.env("FENCELOCK_DEADLINE_MS", since_1970.as_millis().to_string());
    }
    if let Some(token) = &variables.token {
        command.env("FENCELOCK_TOKEN", token);
    }
}

/// Lists one name per line. Text names have no control characters; others are hexadecimal.
fn names(variables: &LeaseVariables<'_>) -> String {
    let names = variables.names.iter().map(|name| match (variables.encoding, name.as_str()) {
        (NameEncoding::Text, Some(text)) => text.to_owned(),
        _ => hex::encode(name.as_bytes()),
    });
    names.collect::<Vec<_>>().join("\n")
}
