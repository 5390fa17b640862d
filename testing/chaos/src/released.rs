//! A released binary, from which an upgrade starts.

use std::{io, path::PathBuf, process::Command};

use crate::plan::Store;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Released {
    pub(crate) path: PathBuf,
    /// The claims of version 0.1.0 are so short that they can expire without any fault.
    pub(crate) has_short_claims: bool,
    pub(crate) has_postgres: bool,
}

impl Released {
    /// Runs the binary at `path` to find out what it can do.
    pub(crate) fn probe(path: &str) -> io::Result<Self> {
        let path = std::fs::canonicalize(path)?;
        let output = |arguments: &[&str]| {
            let output = Command::new(&path).args(arguments).output()?;
            io::Result::Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        };
        Ok(Self {
            has_short_claims: output(&["--version"])?.split_whitespace().any(|it| it == "0.1.0"),
            // The version cannot tell, because 0.1.2 calls itself 0.1.1.
            has_postgres: output(&["run", "--help"])?.contains("postgres://"),
            path,
        })
    }

    pub(crate) fn supports(&self, store: Store) -> bool {
        self.has_postgres || !store.is_postgres()
    }
}
