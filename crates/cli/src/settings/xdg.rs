//! Locates the user-wide configuration file and the default store.
//!
//! An `XDG_CONFIG_HOME` or `XDG_STATE_HOME` that is not an absolute path is ignored, with a
//! warning.

use std::env;
use std::path::{Path, PathBuf};

use crate::base::stray;

/// The path of a file in one of the XDG base directories.
#[derive(Debug, Default)]
pub(crate) struct UserPath {
    /// `None` if no variable has an absolute path.
    pub(crate) path: Option<PathBuf>,
    /// Set if a mistake in a variable changes the path.
    pub(crate) mistake: Option<Mistake>,
}

#[derive(Debug)]
pub(crate) struct Mistake {
    /// Names the variable and its mistake.
    pub(crate) cause: String,
    /// The path without that mistake.
    pub(crate) intended: PathBuf,
    /// Whether the value is relative or unexpanded, as opposed to having only stray characters.
    pub(crate) is_relative: bool,
}

impl UserPath {
    pub(super) fn config(name: &str) -> Self {
        Self::find("XDG_CONFIG_HOME", ".config", name)
    }

    pub(crate) fn state(name: &str) -> Self {
        Self::find("XDG_STATE_HOME", ".local/state", name)
    }

    /// Ignores relative paths, as the XDG specification requires.
    fn find(variable: &str, below_home: &str, name: &str) -> Self {
        let mut found = Self::default();
        for (variable, below) in [(variable, ""), ("HOME", below_home)] {
            let Some(value) = env::var_os(variable) else { continue };

            if found.mistake.is_none()
                && let Some(text) = value.to_str()
            {
                found.mistake = mistake_in(variable, text, below, name);
            }

            found.path = absolute_file(Path::new(&value), below, name);
            if found.path.is_some() {
                break;
            }
        }

        if let Some(mistake) = &found.mistake
            && found.path.as_ref() == Some(&mistake.intended)
        {
            found.mistake = None;
        }
        found
    }
}

/// Detects stray characters or a relative path in the value of `variable`.
fn mistake_in(variable: &str, value: &str, below: &str, name: &str) -> Option<Mistake> {
    let trimmed = stray::trim(value);
    if let Some(problem) = stray::describe(value)
        && let Some(intended) = absolute_file(Path::new(trimmed), below, name)
    {
        let cause = format!("{variable} {problem}");
        return Some(Mistake { cause, intended, is_relative: false });
    }

    if variable != "HOME" && !trimmed.is_empty() && Path::new(trimmed).is_relative() {
        let cause =
            format!("{variable} is not an absolute path (`~` and variables are not expanded)");
        let intended = expand_home(trimmed).join("fencelock").join(name);
        return Some(Mistake { cause, intended, is_relative: true });
    }
    None
}

/// Returns `BASE/BELOW/fencelock/NAME`, unless that is a relative path.
fn absolute_file(base: &Path, below: &str, name: &str) -> Option<PathBuf> {
    let path = base.join(below).join("fencelock").join(name);
    if path.is_absolute() { Some(path) } else { None }
}

/// Replaces a leading `~` or `$HOME`, as a shell would have.
fn expand_home(text: &str) -> PathBuf {
    let path = Path::new(text);
    let rest = ["~", "$HOME", "${HOME}"].iter().find_map(|home| path.strip_prefix(home).ok());
    match (env::var_os("HOME"), rest) {
        (Some(home), Some(rest)) => Path::new(&home).join(rest),
        _ => path.to_owned(),
    }
}
