//! Reads `fencelock.toml` files.
//!
//! An unknown key is an error, because ignoring a misspelt `store` or `distributed` would select
//! the wrong lock.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::key::{Key, suggest};
use super::layer::{Config, Layer, Origin};
use super::xdg::{Mistake, UserPath};
use crate::base::exit::Exit;
use crate::base::failure::Failure;
use crate::base::redact::shown_path;

/// The contents of the configuration files. A missing file gives an empty layer.
#[derive(Default)]
pub(super) struct Files {
    /// `./fencelock.toml`.
    pub(super) local: Layer,
    /// The user-wide file, or the one named by `--config`.
    pub(super) global: Layer,
    pub(super) warnings: Vec<String>,
    /// One message per file that may exist but cannot be reached, as behind a broken link.
    pub(super) inaccessible: Vec<String>,
}

/// Reads the selected files.
///
/// # Errors
/// Fails if a file is unreadable, is not valid TOML or has an unknown key.
pub(super) fn read_all(config: &Config) -> Result<Files, Failure> {
    let mut files = Files::default();
    match config {
        Config::Search => {
            files.local = files.read_optional(Path::new(FILE_NAME))?;
            files.global = files.read_user_file()?;
        }
        Config::UserWide => files.global = files.read_user_file()?,
        Config::File(path) => {
            let text = text_of(path)?;
            files.global = parse(path, &text)?;
            // A failed template can leave an empty file, whereas /dev/null is deliberate.
            if files.global.is_empty() && path.is_file() {
                files.warnings.push(format!(
                    "--config {} has no settings, so it selects no store; pass --no-config if that \
                     is intended",
                    shown_path(&path.to_string_lossy())
                ));
            }
        }
        Config::Disabled => {}
    }
    Ok(files)
}

impl Files {
    fn read_user_file(&mut self) -> Result<Layer, Failure> {
        let UserPath { path, mistake } = UserPath::config(FILE_NAME);

        // A relative path may be meant for another working directory, so it always warns.
        if let Some(Mistake { cause, intended, is_relative }) = mistake
            && (is_relative || intended.exists())
        {
            let problem = format!("{} is not read because {cause}", intended.display());
            // Existing calls may depend on the file that is found instead.
            let misses_only_file = intended.exists() && !path.as_deref().is_some_and(Path::exists);
            if misses_only_file {
                self.inaccessible.push(problem);
            } else {
                self.warnings.push(problem);
            }
        }

        match path {
            Some(path) => self.read_optional(&path),
            None => Ok(Layer::default()),
        }
    }

    fn read_optional(&mut self, path: &Path) -> Result<Layer, Failure> {
        let is_denied = |error: io::Error| error.kind() == io::ErrorKind::PermissionDenied;
        match fs::metadata(path) {
            Err(error) if is_absent(&error) => {
                if let Some(link) = broken_link(path) {
                    self.inaccessible.push(format!(
                        "can't read {}: {} is a broken symbolic link",
                        path.display(),
                        link.display()
                    ));
                }
                Ok(Layer::default())
            }
            Err(_) if fs::symlink_metadata(path).is_err_and(is_denied) => {
                let path = path.display();
                self.inaccessible
                    .push(format!("can't look for {path}: no permission to enter its directory"));
                Ok(Layer::default())
            }
            // In a world-writable directory, another user's file could redirect our locks.
            Ok(metadata) if !is_trusted(metadata.uid()) => {
                let problem = format!(
                    "owned by user {}, not by you or root; pass --config to trust it or \
                     --no-config to ignore it",
                    metadata.uid()
                );
                Err(invalid(path, &problem))
            }
            _ => {
                let text = text_of(path)?;
                parse(path, &text)
            }
        }
    }
}

/// Returns the symbolic link on the way to a missing `path` whose target does not exist, if any.
fn broken_link(path: &Path) -> Option<&Path> {
    let nearest = path.ancestors().find(|part| fs::symlink_metadata(part).is_ok())?;
    if fs::metadata(nearest).is_err() { Some(nearest) } else { None }
}

fn invalid(path: &Path, problem: &str) -> Failure {
    Failure::new(Exit::Config, format!("{}: {problem}", shown_path(&path.to_string_lossy())))
}

fn text_of(path: &Path) -> Result<String, Failure> {
    // Opening a pipe would block until another process writes to it.
    if fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_fifo()) {
        return Err(invalid(path, "expected a configuration file, found a pipe"));
    }

    // Limit the read itself: a device reports no length and may never end.
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| invalid(path, &format!("can't read the configuration file: {error}")))?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(invalid(path, &format!("the file is larger than {BYTES_MAX} bytes")));
    }

    match String::from_utf8(bytes) {
        // UTF-16 without a byte order mark is valid UTF-8 with NUL bytes.
        Ok(text) if !text.contains('\0') => Ok(text),
        _ => Err(invalid(path, "unsupported text encoding; save the file as UTF-8")),
    }
}

fn is_trusted(owner: u32) -> bool {
    owner == 0 || owner == rustix::process::geteuid().as_raw()
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

fn parse(path: &Path, text: &str) -> Result<Layer, Failure> {
    let table = DeTable::parse(text).map_err(|error| syntax_error(path, text, &error))?;

    let shared = Arc::new(path.to_owned());
    let mut layer = Layer::default();
    for (name, value) in table.get_ref() {
        let line = line_of(text, name.span().start);
        let Some(key) = Key::of_name(name.get_ref()) else {
            return Err(invalid_line(path, line, &unknown_key(name.get_ref())));
        };

        let origin = Origin::File { path: Arc::clone(&shared), line, key };
        match key {
            Key::Meta => read_meta(&mut layer, text, &origin, value)?,
            Key::Store => read_stores(&mut layer, &origin, value.get_ref())?,
            _ => {
                let value = scalar(value.get_ref()).ok_or_else(|| {
                    origin.fail(
                        "must be a string, integer or boolean; quote durations, as in \"1.5s\"",
                    )
                })?;
                layer.set(origin, key, Some(value));
            }
        }
    }
    Ok(layer)
}

fn syntax_error(path: &Path, text: &str, error: &toml::de::Error) -> Failure {
    let line = error.span().map_or(1, |span| line_of(text, span.start));
    let source = text.lines().nth(line - 1).unwrap_or_default();
    let is_pasted = source.contains(['\u{a0}', '“', '”', '‘', '’']);
    let hint = if is_pasted { "; the line has a no-break space or curly quotes" } else { "" };
    invalid_line(path, line, &format!("invalid TOML: {}{hint}", error.message()))
}

fn invalid_line(path: &Path, line: usize, message: &str) -> Failure {
    Failure::new(Exit::Config, format!("{}:{line}: {message}", path.display()))
}

/// Reads one store URL, or a list of them for a quorum.
fn read_stores(layer: &mut Layer, origin: &Origin, value: &DeValue<'_>) -> Result<(), Failure> {
    let urls: Option<Vec<String>> = match value {
        DeValue::Array(list) => list.iter().map(|url| scalar(url.get_ref())).collect(),
        one => scalar(one).map(|url| vec![url]),
    };
    let urls = urls.unwrap_or_default();
    if urls.is_empty() {
        return Err(origin.fail("must be a quoted URL or a list of quoted URLs"));
    }

    for url in urls {
        layer.add_store(origin.clone(), url);
    }
    Ok(())
}

fn read_meta(
    layer: &mut Layer,
    text: &str,
    origin: &Origin,
    value: &Spanned<DeValue<'_>>,
) -> Result<(), Failure> {
    let DeValue::Table(table) = value.get_ref() else {
        return Err(origin.fail("must be a table: `[meta]`, followed by `key = \"value\"` lines"));
    };

    for (name, value) in table {
        let own = match origin {
            Origin::File { path, key, .. } => {
                let line = line_of(text, name.span().start);
                Origin::File { path: Arc::clone(path), line, key: *key }
            }
            other => other.clone(),
        };

        let name = name.get_ref();
        let shown = name.escape_debug();
        let normalised = name.to_lowercase().replace('_', "-");
        if Key::of_name(&normalised).is_some() {
            return Err(own.fail(&format!(
                "entry `{shown}` would be only metadata, and not the setting; move it above \
                 [meta], or rename it"
            )));
        }

        let Some(value) = scalar(value.get_ref()) else {
            return Err(own.fail(&format!("entry `{shown}` must be a string")));
        };
        layer.add_meta(own, format!("{name}={value}"));
    }
    Ok(())
}

/// Converts a TOML scalar to the text that a flag would take.
fn scalar(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => Some(number.to_string()),
        DeValue::Boolean(switch) => Some(switch.to_string()),
        _ => None,
    }
}

fn unknown_key(name: &str) -> String {
    let shown = name.escape_debug();
    match suggest(name, Key::ALL.map(Key::name)) {
        Some(near) => format!("unknown setting `{shown}`; did you mean `{near}`?"),
        None => format!("unknown setting `{shown}`; `fencelock --help` lists the settings"),
    }
}

fn line_of(text: &str, offset: usize) -> usize {
    let lines_before = text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
    lines_before + 1
}

const FILE_NAME: &str = "fencelock.toml";
/// Enough for every setting with a page of comment to each.
const BYTES_MAX: u64 = 256 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_key_reports_line_and_suggestion() {
        let failure =
            parse(Path::new("f.toml"), "# c\nttl = \"3s\"\nstroe = \"x\"\n").expect_err("unknown");
        assert_eq!(failure.code(), 78);
        assert_eq!(
            failure.message(),
            Some("f.toml:3: unknown setting `stroe`; did you mean `store`?")
        );
    }

    #[test]
    fn broken_files_name_the_line() {
        for (text, line) in
            [("ttl = \n", "1"), ("ttl = \"1s\"\n[[meta]]\n", "2"), ("\nttl = [1]", "2")]
        {
            let failure = parse(Path::new("f.toml"), text).expect_err(text);
            let message = failure.message().expect("a message");
            assert!(message.starts_with(&format!("f.toml:{line}:")), "{message}");
            assert!(!message.contains('\n'), "{message}");
        }
    }
}
