//! Looks a password up in libpq's password file, such as `~/.pgpass`.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::Path,
};

use fencelock_store::byte_order_mark;

use super::{Config, Host};
use crate::sys;

/// A larger file is not a password file.
const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Returns the password of the first matching line, or why an existing file was ignored.
pub(crate) fn find(config: &Config, host: &Host, user: &str) -> Result<Option<Vec<u8>>, String> {
    let Some(path) = &config.passfile else { return Ok(None) };
    let name = if host.name == sys::DEFAULT_HOST { "localhost" } else { &host.name };

    match read(path) {
        Ok(text) => Ok(search(&text, [name, &host.port.to_string(), &config.database, user])),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("the password file {} was ignored: {error}", path.display())),
    }
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    // Opening a named pipe would block.
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
        return Err(io::Error::other("it is not a regular file of at most 4 MiB"));
    }
    if sys::admits_other_users(&metadata) {
        return Err(io::Error::other("other users have access to it; run `chmod 600` on it"));
    }

    let mut text = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut text)?;
    Ok(text)
}

/// Searches lines of the form `host:port:database:user:password`.
pub(super) fn search(text: &[u8], wanted: [&str; 4]) -> Option<Vec<u8>> {
    let text = byte_order_mark::strip(text);

    for line in text.split(|byte| matches!(byte, b'\n' | b'\r')) {
        if line.starts_with(b"#") {
            continue;
        }
        if let Some(rest) = wanted.into_iter().try_fold(line, skip_field) {
            let password = unescape_password(rest);
            return if password.is_empty() { None } else { Some(password) };
        }
    }
    None
}

/// Returns the rest of the line if its first field is `*` or `wanted`.
///
/// As in libpq, the colons of an IPv6 address match with or without a backslash.
fn skip_field<'l>(mut line: &'l [u8], wanted: &str) -> Option<&'l [u8]> {
    if let Some(rest) = line.strip_prefix(b"*:") {
        return Some(rest);
    }

    for byte in wanted.bytes() {
        line = line.strip_prefix(b"\\").unwrap_or(line);
        line = line.strip_prefix(&[byte])?;
    }
    line.strip_prefix(b":")
}

fn unescape_password(field: &[u8]) -> Vec<u8> {
    let mut password = Vec::new();
    let mut bytes = field.iter().copied();
    while let Some(byte) = bytes.next() {
        match byte {
            b':' => break,
            b'\\' => password.push(bytes.next().unwrap_or(b'\\')),
            _ => password.push(byte),
        }
    }
    password
}
