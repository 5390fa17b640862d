//! Reads settings from `FENCELOCK_*` variables.
//!
//! The variables that describe an enclosing lock are skipped. Any other unknown name causes a
//! warning.

use std::env;

use super::key::{Key, PREFIX, suggest};
use super::layer::{Layer, Origin};
use crate::base::failure::Failure;
use crate::base::stray;

/// The variables of an enclosing `run` that a command must not inherit.
pub(crate) const LEASE_VARIABLES: [&str; 4] =
    ["FENCELOCK_NAME", "FENCELOCK_FENCING_TOKEN", "FENCELOCK_DEADLINE_MS", "FENCELOCK_TOKEN"];

/// Reads the environment, and returns a warning if it has unknown variables.
///
/// # Errors
/// Fails on an empty or non-UTF-8 value. An empty `FENCELOCK_STORE` must not select the default.
pub(super) fn read() -> Result<(Layer, Option<String>), Failure> {
    let mut layer = Layer::default();
    let mut unknown = Vec::new();

    for (variable, value) in env::vars_os() {
        let Some(variable) = variable.to_str() else { continue };
        // An environment file can leave a byte order mark or a space before the name.
        let is_ours = stray::trim(variable).starts_with(PREFIX);
        if !is_ours || LEASE_VARIABLES.contains(&variable) {
            continue;
        }
        let Some(key) = Key::of_variable(variable) else {
            unknown.push(variable.to_owned());
            continue;
        };

        let origin = Origin::Variable(key);
        let Some(value) = value.to_str() else { return Err(origin.fail("is not UTF-8")) };
        if value.is_empty() {
            return Err(origin.fail("is empty; set a value or unset it"));
        }

        match key {
            Key::Store => layer.add_store(origin, value.to_owned()),
            Key::Meta => {
                for pair in value.lines() {
                    layer.add_meta(origin.clone(), pair.to_owned());
                }
            }
            _ => layer.set(origin, key, Some(value.to_owned())),
        }
    }

    Ok((layer, warning(unknown)))
}

fn warning(mut unknown: Vec<String>) -> Option<String> {
    if unknown.is_empty() {
        return None;
    }

    unknown.sort();
    let known = Key::ALL.map(Key::name);
    let named: Vec<String> = unknown
        .iter()
        .map(|variable| match suggest(bare(variable), known).and_then(Key::of_name) {
            Some(key) => format!("{} (did you mean {}?)", shown(variable), key.variable()),
            None => shown(variable),
        })
        .collect();
    Some(format!("ignoring unknown environment variables: {}", named.join(", ")))
}

fn bare(variable: &str) -> &str {
    stray::trim(variable).trim_start_matches(PREFIX)
}

/// Quotes a name if that is needed to see its stray characters.
fn shown(variable: &str) -> String {
    if stray::trim(variable) == variable { variable.to_owned() } else { format!("{variable:?}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_variables_are_named_in_one_line() {
        let unknown = ["FENCELOCK_TLL", "FENCELOCK_STORES", "FENCELOCK_VERSION"];
        let warning = warning(unknown.map(str::to_owned).into());
        let warning = warning.expect("a warning");
        assert!(warning.contains("FENCELOCK_TLL (did you mean FENCELOCK_TTL?)"), "{warning}");
        assert!(warning.contains("FENCELOCK_STORES (did you mean FENCELOCK_STORE?)"), "{warning}");
        assert!(warning.ends_with("FENCELOCK_VERSION"), "unexpected suggestion: {warning}");
        assert!(!warning.contains('\n'));
    }
}
