//! libpq's defaults on Windows.
#![allow(unsafe_code)]

use std::{
    ffi::OsString, fs::Metadata, net::SocketAddr, os::windows::ffi::OsStringExt as _,
    path::PathBuf, ptr,
};

use windows_sys::Win32::{
    Foundation::{MAX_PATH, S_OK},
    UI::Shell::{CSIDL_APPDATA, SHGetFolderPathW},
};

pub(crate) const DEFAULT_HOST: &str = "localhost";
pub(crate) const HAS_UNIX_SOCKETS: bool = false;
/// The options that tune keep-alive probes need Windows 10, version 1709.
pub(crate) const HAS_KEEPALIVE_OPTIONS: bool = false;

/// The password file, within [`home`].
pub(crate) const PASSFILE: &str = r"postgresql\pgpass.conf";
/// The folder of the TLS files, within [`home`].
pub(crate) const TLS_FOLDER: &str = "postgresql";

pub(crate) const NO_PASSWORD: &str =
    r"requires a password; set PGPASSWORD or %APPDATA%\postgresql\pgpass.conf";
pub(crate) const SHOWN_ROOT_CERTIFICATE: &str = r"%APPDATA%\postgresql\root.crt";

/// Returns the folder of the user's application data.
///
/// Like libpq's `pqGetHomeDirectory`, this asks the system. A service may lack the variable
/// `APPDATA`, and `sslmode=require` would then miss the root certificate and verify nothing.
pub(crate) fn home() -> Option<PathBuf> {
    let mut path = [0; MAX_PATH as usize];
    let folder = CSIDL_APPDATA.cast_signed();

    // SAFETY: the call accepts null handles, and writes at most `MAX_PATH` characters.
    let status =
        unsafe { SHGetFolderPathW(ptr::null_mut(), folder, ptr::null_mut(), 0, path.as_mut_ptr()) };
    if status != S_OK {
        return None;
    }

    let length = path.iter().position(|&unit| unit == 0)?;
    Some(OsString::from_wide(&path[..length]).into())
}

/// Returns `false`. Like libpq, this relies on the permissions of the user's profile.
pub(crate) fn admits_other_users(_: &Metadata) -> bool {
    false
}

/// Returns a host's addresses in the order in which to try them, with `::1` last.
///
/// Windows takes two seconds to refuse a connection, which is longer than a request may take. It
/// resolves `localhost` to `::1` first, but a container's published port often has only IPv4.
pub(crate) fn in_connection_order(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    addresses.sort_by_key(|address| address.is_ipv6() && address.ip().is_loopback());
    addresses
}
