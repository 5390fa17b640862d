//! Detects settings that may select a different lock than the user expects.
//!
//! These cases only warn. Changing the outcome would move locks, so that hosts running different
//! versions would no longer exclude each other.

use std::slice;

use super::address::{same_store, sqlite_path};
use super::parent::Parent;
use super::{Dialect, Key, Layer, Origin, Settings, Sourced, effective, mode, stores, value};
use crate::base::failure::Failure;

/// Reports paths that depend on the working directory or expect shell expansion.
pub(super) fn unstable_paths(settings: &Settings) -> Vec<String> {
    let stores = settings.stores.iter().flat_map(|Sourced { value, origin }| {
        value.iter().filter_map(move |url| Some((sqlite_path(url)?, origin)))
    });
    let password_file =
        settings.store_password_file.iter().map(|file| (&*file.value, &file.origin));
    let warning = |(path, origin): (&str, &Origin)| {
        let cause =
            if path.contains('$') && !matches!(origin, Origin::Parent(_) | Origin::ParentDefault) {
                "contains `$`, but variables such as $HOME are not expanded"
            } else if !path.starts_with('/') && origin.is_global_file() {
                "is a relative path, so each working directory uses a different file"
            } else {
                return None;
            };
        Some(format!("{origin} {cause}; use an absolute path"))
    };
    stores.chain(password_file).filter_map(warning).collect()
}

/// Reports where a call that inherits its store disagrees with the parent or with its own `file`.
pub(super) fn nested_call(
    settings: &Settings,
    parent: &Parent,
    file: &Layer,
) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    let Some(inherited) = settings.inherited_store() else { return Ok(warnings) };
    if let Some(own) = stores(slice::from_ref(file))?
        && !same_store(&own.value, inherited)
    {
        warnings.push(format!(
            "{} is ignored because the enclosing fencelock exported another store; unset \
             FENCELOCK_STORE to use it",
            own.origin
        ));
    }
    let mut compare =
        |key: Key, origin: Option<&Origin>, ours: Option<&str>, theirs: Option<&str>| {
            if ours == theirs || matches!(origin, Some(Origin::Flag(_))) {
                return;
            }
            let show =
                |value: Option<&str>| value.map_or("the default".into(), |it| format!("`{it}`"));
            let source = origin.map_or(String::new(), |origin| format!(" ({origin})"));
            warnings.push(format!(
            "this call inherits the store of the enclosing fencelock but not its {name} ({}); it \
             uses {}{source}, which selects different locks; pass --{name} or export {}",
            show(theirs),
            show(ours),
            key.variable(),
            name = key.name(),
        ));
        };
    let origin = settings.dialect.as_ref().map(|dialect| &dialect.origin);
    compare(Key::Dialect, origin, Some(settings.dialect_name()), Some(&parent.dialect));
    let origin = settings.key_prefix.as_ref().map(|prefix| &prefix.origin);
    compare(Key::Prefix, origin, settings.custom_prefix(), parent.key_prefix.as_deref());
    Ok(warnings)
}

/// Reports settings in `./fencelock.toml` that change the lock selected by the `others` layers.
pub(super) fn local_overrides(
    settings: &Settings,
    local: &Layer,
    others: &[Layer],
) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    let store = stores(others)?.filter(|store| store.origin != Origin::ParentDefault);
    let inherits = settings.inherited_store().is_some();
    // Selecting a store also selects its default key format and mode. An inherited store is checked
    // against the parent's format in `nested_call` instead.
    let chooser = store.as_ref().map(|store| &store.origin);
    let format_chooser = chooser.filter(|_| !inherits);
    let mut warn = |what: &str, key: Key, chooser: Option<&Origin>| {
        if let (Some(setting), Some(chooser)) = (local.get(key), chooser) {
            warnings.push(format!(
                "{} in the working directory changes the {what} selected by {chooser}, so calls \
                 from other directories may not be excluded; choose with --config FILE or \
                 --no-config",
                setting.origin
            ));
        }
    };
    if let (Some(used), Some(other)) = (&settings.stores, &store)
        && used.origin != other.origin
        && !same_store(&used.value, &other.value)
    {
        warn("store", Key::Store, chooser);
    } else if let Some(required) = effective(others, Key::Distributed, value::switch)?
        && required.value
        && settings.distributed.is_none()
    {
        warn("kind of store", Key::Distributed, Some(&required.origin));
    }
    let dialect = effective(others, Key::Dialect, value::dialect)?;
    if dialect.as_ref().map_or(Dialect::NATIVE, |it| it.value).name() != settings.dialect_name() {
        warn("dialect", Key::Dialect, dialect.as_ref().map(|it| &it.origin).or(format_chooser));
    }
    let prefix = effective(others, Key::Prefix, value::key_prefix)?;
    if settings.unless_default_prefix(prefix.as_ref()) != settings.custom_prefix() {
        warn("key prefix", Key::Prefix, prefix.as_ref().map(|it| &it.origin).or(format_chooser));
    }
    // The other layers alone may be incomplete: `--permits` with the limit in the local file.
    if others.iter().any(|layer| layer.used.contains(&Key::Shared))
        && let Ok(mode) = mode::merge(others)
        && mode.map(|mode| mode.value) != settings.mode.as_ref().map(|mode| mode.value)
    {
        let keys = [Key::Limit, Key::Permits, Key::Shared];
        let explicit = others.iter().find_map(|layer| keys.iter().find_map(|key| layer.get(*key)));
        let implied = chooser.filter(|_| !inherits || local.stores().is_empty());
        if let Some(key) = keys.into_iter().find(|key| local.get(*key).is_some()) {
            warn("lock mode", key, explicit.map(|it| &it.origin).or(implied));
        }
    }
    Ok(warnings)
}
