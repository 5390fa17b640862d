//! Warns about a SQLite URL that selects another file in other libraries.
//!
//! The URL keeps its meaning, because new and released clients must use the same file.

use std::path::Path;

use fencelock_store::warn_once;

const SLASHES: &str = "three slashes start an absolute path";
const OPTIONS: &str = "SQLite URLs take no options here, so the text from `?` is part of the name";
const CHANGE_TOGETHER: &str = "to use another file, stop all clients and change them together, \
     because clients of different files do not exclude each other";

/// Warns if `url`, which selects `file`, is in another library's spelling. Each process warns once
/// for each file.
pub(super) fn warn_if_misread(url: &str, file: &Path) {
    let Some(explanation) = explain(url, file) else { return };

    let is_new = warn_once::record("sqlite::path", &file.to_string_lossy());
    if is_new {
        tracing::warn!(
            target: "fencelock_sqlite::path",
            "the SQLite URL selects the lock file {:?}, because {explanation}; {CHANGE_TOGETHER}",
            file.display()
        );
    }
}

/// Returns why `url` selects `file`, if other libraries read it differently.
fn explain(url: &str, file: &Path) -> Option<String> {
    let (_scheme, rest) = url.split_once(':')?;
    let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
    let has_options = query.contains('=');

    // Only a URL without options has another spelling that keeps the file and ends the warning.
    match (looks_relative(location), has_options) {
        (false, false) => None,
        (false, true) => Some(OPTIONS.to_owned()),
        (true, true) => Some(format!("{SLASHES} and {OPTIONS}")),
        (true, false) => {
            let plain = format!("sqlite:{}", file.display());
            Some(format!("{SLASHES}; to keep this file, write {plain:?}"))
        }
    }
}

/// Returns whether three slashes are followed by a file name alone, or by `.` or `..`.
///
/// SQLAlchemy also reads `///data/locks.db` as relative, but that is a usual absolute URL here.
fn looks_relative(location: &str) -> bool {
    let Some(path) = location.strip_prefix("///") else { return false };
    let first_folder = path.split_once('/').map(|(folder, _)| folder);
    matches!(first_folder, None | Some("." | ".."))
}
