//! Warns of settings that may be intended, but can select another lock than the user expects.

use fencelock::Client;

use super::{
    Dialect, Key, Layer, Origin, Settings, effective, enabled, mode, same_store, stores, value,
};
use crate::base::failure::Failure;

/// Reports paths that depend on the working directory or expect shell expansion.
pub(super) fn unstable_paths(settings: &Settings) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(stores) = &settings.stores {
        for url in &stores.value {
            // A path that the library refuses needs no warning beside that error.
            if let Some(warning) = url.file().and_then(|path| relative_path(path, &stores.origin))
                && Client::builder(url.reveal()).build().is_ok()
            {
                warnings.push(warning);
            }
        }
    }

    if let Some(file) = &settings.store_password_file {
        let variable = unexpanded_variable(&file.value, &file.origin);
        warnings.extend(variable.or_else(|| relative_path(&file.value, &file.origin)));
    }
    warnings
}

fn unexpanded_variable(path: &str, origin: &Origin) -> Option<String> {
    let is_inherited = matches!(origin, Origin::Parent(_));
    if !path.contains('$') || is_inherited {
        return None;
    }

    Some(format!(
        "{origin} contains `$`, but variables such as $HOME are not expanded; write the path in full"
    ))
}

fn relative_path(path: &str, origin: &Origin) -> Option<String> {
    if path.starts_with('/') || !origin.is_global_file() {
        return None;
    }

    Some(format!(
        "{origin} is a relative path, so each working directory uses a different file; use an \
         absolute path"
    ))
}

/// Reports that a call inherits another store than its own `file` names.
pub(super) fn ignored_store(settings: &Settings, file: &Layer) -> Result<Option<String>, Failure> {
    let Some(origin) = settings.displaced_store(file)? else { return Ok(None) };

    Ok(Some(format!(
        "{origin} is ignored because the enclosing fencelock exported another store; unset \
         FENCELOCK_STORE to use it"
    )))
}

/// Reports settings in `./fencelock.toml` that change the lock selected by the `others` layers.
pub(super) fn local_overrides(
    settings: &Settings,
    local: &Layer,
    others: &[&Layer],
) -> Result<Vec<String>, Failure> {
    let other_store = stores(others)?;
    let other_store = other_store.filter(|store| store.origin != Origin::ParentDefault);
    let inherits_store = settings.inherited_store().is_some();
    let ignores_local_store = inherits_store && !local.stores().is_empty();

    // Selecting a store also selects its default key format and mode.
    let store_origin = other_store.as_ref().map(|store| &store.origin);
    let default_mode_origin = if ignores_local_store { None } else { store_origin };

    let mut warnings = Vec::new();
    let mut warn = |what: &str, key: Key, origin: Option<&Origin>| {
        if let Some(setting) = local.get(key)
            && let Some(origin) = origin
        {
            warnings.push(format!(
                "{} in the working directory changes the {what} selected by {origin}, so calls \
                 from other directories may not be excluded; choose with --config FILE or \
                 --no-config",
                setting.origin
            ));
        }
    };

    if let Some(used) = &settings.stores
        && let Some(other) = &other_store
        && used.origin != other.origin
        && !same_store(&used.value, &other.value)
    {
        warn("store", Key::Store, store_origin);
    } else if let Some(required) = enabled(others, Key::Distributed)?
        && settings.distributed.is_none()
    {
        warn("kind of store", Key::Distributed, Some(&required.origin));
    }

    let dialect = effective(others, Key::Dialect, value::dialect)?;
    let other_dialect = dialect.as_ref().map_or(Dialect::NATIVE, |dialect| dialect.value);
    if other_dialect.name() != settings.dialect_name() {
        let explicit = dialect.as_ref().map(|dialect| &dialect.origin);
        warn("dialect", Key::Dialect, explicit.or(store_origin));
    }

    let prefix = super::key_prefix(others);
    let other_prefix = settings.unless_default_prefix(prefix);
    if other_prefix != settings.custom_prefix() {
        let explicit = prefix.map(|prefix| &prefix.origin);
        warn("key prefix", Key::Prefix, explicit.or(store_origin));
    }

    if selects_other_mode(settings, others)
        && let Some((key, _)) = mode_setting(local)
    {
        let explicit = others.iter().copied().find_map(mode_setting).map(|(_, origin)| origin);
        warn("lock mode", key, explicit.or(default_mode_origin));
    }

    Ok(warnings)
}

/// Returns whether the command has a lock mode, and the `others` layers alone select another one.
fn selects_other_mode(settings: &Settings, others: &[&Layer]) -> bool {
    let has_mode = others.iter().any(|layer| layer.used.contains(&Key::Shared));
    if !has_mode {
        return false;
    }

    // The other layers alone may be incomplete: `--permits` with the limit in the local file.
    let Ok(mode) = mode::merge(others) else { return false };
    let other_mode = mode.map(|mode| mode.value);
    let used_mode = settings.mode.as_ref().map(|mode| mode.value);
    other_mode != used_mode
}

/// Returns the first setting of `layer` that affects the lock mode.
fn mode_setting(layer: &Layer) -> Option<(Key, &Origin)> {
    for key in [Key::Limit, Key::Permits, Key::Shared] {
        if let Some(setting) = layer.get(key) {
            return Some((key, &setting.origin));
        }
    }
    None
}
