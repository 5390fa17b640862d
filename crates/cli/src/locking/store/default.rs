//! Locates and creates the default store, a SQLite file in the user's state directory.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::SQLITE;
use crate::base::exit::Exit;
use crate::base::failure::Failure;
use crate::settings::UserPath;

pub(super) fn url(distributed: bool) -> Result<String, Failure> {
    match default_path() {
        Some(path) => match path.to_str() {
            Some(path) => Ok(format!("{SQLITE}{path}")),
            None => Err(Failure::new(
                Exit::Config,
                format!(
                    "the default store's path {} is not valid UTF-8; set XDG_STATE_HOME or \
                     FENCELOCK_STORE, or pass --store",
                    path.display()
                ),
            )),
        },
        // The caller rejects this with a more useful message.
        None if distributed => Ok(SQLITE.to_owned()),
        None => Err(Failure::new(
            Exit::Config,
            "can't locate the default store: neither XDG_STATE_HOME nor HOME is an absolute path; \
             set one of them or FENCELOCK_STORE, or pass --store",
        )),
    }
}

/// Refuses to create a default store that stray characters in a variable have moved. If it exists,
/// other calls depend on it, so this only returns a warning. So does a relative path, which the
/// XDG specification says to ignore.
pub(super) fn check_path() -> Result<Option<String>, Failure> {
    let UserPath { path, mistake: Some(mistake) } = UserPath::state(DEFAULT_FILE) else {
        return Ok(None);
    };
    let (cause, intended) = (mistake.cause, mistake.intended.display());
    let message = format!(
        "{cause}, so the default store is not {intended}; correct the variable or pass --store"
    );
    match mistake.is_relative || path.is_some_and(|path| path.exists()) {
        true => Ok(Some(message)),
        false => Err(Failure::new(Exit::Config, message)),
    }
}

fn default_path() -> Option<PathBuf> {
    UserPath::state(DEFAULT_FILE).path
}

const DEFAULT_FILE: &str = "locks.db";

/// Creates the default store's directory, accessible only to its owner.
pub(super) fn make_folder() -> Result<(), Failure> {
    let Some(folder) = default_path().as_deref().and_then(Path::parent).map(Path::to_owned) else {
        return Ok(());
    };
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder).map_err(|error| {
        Failure::new(
            Exit::Unavailable,
            format!(
                "can't create directory {} for the default store: {error}; set XDG_STATE_HOME \
                     or pass --store",
                folder.display()
            ),
        )
    })
}
