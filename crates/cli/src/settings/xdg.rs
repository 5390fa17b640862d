//! Locates the user-wide configuration file and the default store.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;

use crate::base::stray;

/// The path of a file in one of the XDG base directories.
#[derive(Debug, Default)]
pub(crate) struct UserPath {
    /// `None` if no variable has an absolute path.
    pub(crate) path: Option<PathBuf>,
    /// Set if stray characters in a variable change the path.
    pub(crate) mistake: Option<Mistake>,
}

#[derive(Debug)]
pub(crate) struct Mistake {
    /// Names the variable and its stray characters.
    pub(crate) cause: String,
    /// The path without those characters.
    pub(crate) intended: PathBuf,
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
            let path = |base: OsString| {
                let path = PathBuf::from(base).join(below).join("fencelock").join(name);
                path.is_absolute().then_some(path)
            };
            if let Some(text) = value.to_str()
                && let Some(problem) = stray::describe(text)
                && let Some(intended) = path(stray::trim(text).into())
            {
                let cause = format!("{variable} {problem}");
                found.mistake.get_or_insert(Mistake { cause, intended });
            }
            found.path = path(value);
            if found.path.is_some() {
                break;
            }
        }
        found.mistake.take_if(|mistake| found.path.as_ref() == Some(&mistake.intended));
        found
    }
}
