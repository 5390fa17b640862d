//! libpq's defaults on Unix.

use std::{env, fs::Metadata, net::SocketAddr, os::unix::fs::PermissionsExt as _, path::PathBuf};

/// libpq's default is fixed when it is built: Linux distributions use the first, and others `/tmp`.
pub(crate) const DEFAULT_HOST: &str =
    if cfg!(target_os = "linux") { "/var/run/postgresql" } else { "/tmp" };
pub(crate) const HAS_UNIX_SOCKETS: bool = true;
/// Whether every version of the system has the options that tune keep-alive probes.
pub(crate) const HAS_KEEPALIVE_OPTIONS: bool = true;

/// The password file, within [`home`].
pub(crate) const PASSFILE: &str = ".pgpass";
/// The folder of the TLS files, within [`home`].
pub(crate) const TLS_FOLDER: &str = ".postgresql";

pub(crate) const NO_PASSWORD: &str =
    "requires a password; set a password file, PGPASSWORD or ~/.pgpass";
pub(crate) const SHOWN_ROOT_CERTIFICATE: &str = "~/.postgresql/root.crt";

/// Returns the folder of the user's files.
pub(crate) fn home() -> Option<PathBuf> {
    env::home_dir()
}

pub(crate) fn admits_other_users(file: &Metadata) -> bool {
    const GROUP_OR_OTHERS: u32 = 0o077;
    file.permissions().mode() & GROUP_OR_OTHERS != 0
}

/// Returns a host's addresses in the order in which to try them, which is the resolver's.
pub(crate) fn in_connection_order(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    addresses
}
