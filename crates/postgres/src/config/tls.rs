//! The TLS settings, with libpq's meanings and default files.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use fencelock_store::StoreError;

use super::{invalid, parameters::Parameters};
use crate::sys;

/// The `sslmode`, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Version {
    Tls12,
    Tls13,
}

/// A source of PEM data. `Debug` never shows the data.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Pem {
    File(PathBuf),
    /// A file in libpq's default folder, which is used only if it exists.
    Default(PathBuf),
    Memory(Arc<[u8]>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Roots {
    System,
    Given(Option<Pem>),
}

#[derive(Clone, Debug)]
pub(crate) struct Tls {
    /// `None` if neither the URL nor the environment sets `sslmode`.
    mode: Option<Mode>,
    pub(crate) roots: Roots,
    pub(crate) revocations: Option<Pem>,
    pub(crate) certificate: Option<Pem>,
    pub(crate) key: Option<Pem>,
    pub(crate) versions: [Version; 2],
    pub(crate) sends_name: bool,
    /// Starts the handshake without asking first, which PostgreSQL 17 and later accept.
    pub(crate) is_direct: bool,
}

impl Tls {
    pub(super) fn new(given: &Parameters, home: Option<&Path>) -> Result<Self, StoreError> {
        let file = |name: &str, default: &str| match given.text(name) {
            Some(path) => Some(Pem::File(path.into())),
            None => home.map(|home| Pem::Default(home.join(sys::TLS_FOLDER).join(default))),
        };
        let modes = [
            ("disable", Mode::Disable),
            ("allow", Mode::Allow),
            ("prefer", Mode::Prefer),
            ("require", Mode::Require),
            ("verify-ca", Mode::VerifyCa),
            ("verify-full", Mode::VerifyFull),
        ];
        let min_versions = [
            ("TLSv1", Version::Tls12),
            ("TLSv1.1", Version::Tls12),
            ("TLSv1.2", Version::Tls12),
            ("TLSv1.3", Version::Tls13),
        ];
        let max_versions = [("TLSv1.2", Version::Tls12), ("TLSv1.3", Version::Tls13)];

        let mode = given.choice("sslmode", &modes)?;
        let min_version = given.choice("ssl_min_protocol_version", &min_versions)?;
        let max_version = given.choice("ssl_max_protocol_version", &max_versions)?;
        let sends_name = given.choice("sslsni", &[("0", false), ("1", true)])?;
        let is_direct = given.choice("sslnegotiation", &[("postgres", false), ("direct", true)])?;

        let min_version = min_version.unwrap_or(Version::Tls12);
        let max_version = max_version.unwrap_or(Version::Tls13);
        let mut tls = Self {
            mode,
            roots: Roots::Given(file("sslrootcert", "root.crt")),
            revocations: file("sslcrl", "root.crl"),
            certificate: file("sslcert", "postgresql.crt"),
            key: file("sslkey", "postgresql.key"),
            versions: [min_version, max_version],
            sends_name: sends_name.unwrap_or(true),
            is_direct: is_direct.unwrap_or(false),
        };

        if given.text("sslrootcert") == Some("system") {
            tls.roots = Roots::System;
            // Anyone can get a certificate from a public authority, so the name must be checked.
            let mode = *tls.mode.get_or_insert(Mode::VerifyFull);
            if mode != Mode::VerifyFull {
                return Err(given.error("sslrootcert", "is `system`, so use sslmode=verify-full"));
            }
        }

        if tls.is_direct && tls.mode() < Mode::Require {
            return Err(given.error("sslnegotiation", "needs sslmode=require or stronger"));
        }
        if min_version > max_version {
            return Err(given.error("ssl_min_protocol_version", "is above the maximum version"));
        }

        Ok(tls)
    }

    pub(crate) fn mode(&self) -> Mode {
        self.mode.unwrap_or(Mode::Prefer)
    }

    /// Ensures that a certificate given in code is never bypassed by a connection without TLS.
    pub(crate) fn require(&mut self, default: Mode) -> Result<(), StoreError> {
        let mode = *self.mode.get_or_insert(default);
        if mode < Mode::Require {
            return Err(invalid(
                "a certificate was given, but sslmode or PGSSLMODE allows connections without \
                 TLS; use sslmode=verify-full",
            ));
        }
        Ok(())
    }
}

impl fmt::Debug for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) | Self::Default(path) => write!(f, "{}", path.display()),
            Self::Memory(_) => f.write_str("the given bytes"),
        }
    }
}
