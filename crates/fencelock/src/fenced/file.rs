//! A file that rejects writes from stale holders.
//!
//! For a file `state.json`, three more files are kept in the same directory:
//!
//! ```text
//!   state.json.fence-lock   flock(2) target that makes check and write atomic across processes
//!   state.json.fence        the highest token seen, as 16 digits
//!   state.json.fence-new    temporary file, which a crash may leave behind
//! ```
//!
//! A write takes the flock, checks the token, stores the token and then stores the content. Each is
//! written to the temporary file, synced and renamed, and the directory is synced. A crash between
//! the two leaves the old content with the new token, and the holder can retry. The reverse order
//! would let a stale holder overwrite the new content.
//!
//! Plain readers need no lock, and always see a complete version of the file.
//!
//! # Limits
//!
//! - Use a local file system. On a network file system, flock(2) may not exclude other machines.
//! - Writing the file directly or deleting the extra files bypasses the check.
//! - The flock is held for the duration of the disk I/O. A process that is *stopped* in that window
//!   blocks others until it resumes or is killed. This affects availability, not safety.
//! - Each write replaces the file. Its mode is preserved, and so are its owner and group if the
//!   writer may set them. Hard links and access control lists are not.
//! - If several users write, each must be able to read the file and to replace files in its
//!   directory. Create the file first, because the extra files take their readers from it.
//!
//! All calls block on the disk and on other writers. From async code, use `spawn_blocking`.
//!
//! # Examples
//!
//! ```
//! use fencelock::{FencingToken, fenced::{Checked, file::FencedFile}};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let path = folder.path().join("state.json");
//! let (old, new) = (FencingToken::new(33)?, FencingToken::new(34)?);
//! let state = FencedFile::new(path);
//! assert_eq!(state.raise_once(old)?, Checked::Accepted(None));
//! assert_eq!(state.write(old, b"by the first")?, Checked::Accepted(()));
//! // The next holder raises the token as it reads.
//! assert_eq!(state.raise_once(new)?, Checked::Accepted(Some(b"by the first".to_vec())));
//! // Writes from the previous holder are now rejected.
//! assert_eq!(state.write(old, b"much later")?, Checked::Stale { highest: new });
//! # Ok(()) }
//! ```

mod disk;

use std::{
    error,
    ffi::OsString,
    fmt, fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use fencelock_core::FencingToken;

use self::disk::{if_found, open_lock, remove_durably, replace_durably};
use super::{Checked, check, digits, from_digits, raise_once};

/// A file protected by fencing tokens.
///
/// Creating a handle opens no files. All processes that use the same path share the stored token.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FencedFile {
    path: PathBuf,
}

impl FencedFile {
    /// Creates a handle for `path`. The directory must exist, but the file need not.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// Returns the file's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Atomically raises the stored token to `token` and reads the file, as a holder's
    /// [first operation](super#the-rule).
    ///
    /// It is rejected unless `token` is higher than the stored one. The content is `None` if the
    /// file does not exist.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error or if the fence file is corrupt. The token may have been stored, in
    /// which case a retry is rejected.
    pub fn raise_once(&self, token: FencingToken) -> Result<Checked<Option<Vec<u8>>>, FileError> {
        self.with_lock(raise_once, token, || self.content())
    }

    /// Replaces the content unless `token` is lower than the stored one. An accepted write is
    /// durable when this returns.
    ///
    /// Call [`FencedFile::raise_once`] first, even if you do not need the content.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error or if the fence file is corrupt. The file then has either the complete
    /// old or the complete new content, and retrying is safe.
    pub fn write(&self, token: FencingToken, content: &[u8]) -> Result<Checked, FileError> {
        self.with_lock(check, token, || self.replace(&self.path, content))
    }

    /// Works like [`FencedFile::raise_once`], but also accepts an equal token. Use it for a holder's
    /// later reads.
    ///
    /// # Errors
    ///
    /// Same as [`FencedFile::write`].
    pub fn read(&self, token: FencingToken) -> Result<Checked<Option<Vec<u8>>>, FileError> {
        self.with_lock(check, token, || self.content())
    }

    /// Deletes the file, if it exists, unless `token` is stale. The stored token is kept.
    ///
    /// # Errors
    ///
    /// Same as [`FencedFile::write`].
    pub fn remove(&self, token: FencingToken) -> Result<Checked, FileError> {
        self.with_lock(check, token, || {
            remove_durably(&self.path).map_err(|source| self.error("removing the file", source))
        })
    }

    /// Returns the highest token seen. Use it for diagnostics only, since it can increase at any
    /// time.
    ///
    /// # Errors
    ///
    /// Same as [`FencedFile::write`].
    pub fn highest(&self) -> Result<Option<FencingToken>, FileError> {
        let reading = |source| self.error("reading its fence file", source);
        let content = content_of(&self.beside(".fence")).map_err(reading)?;
        let Some(text) = content else {
            return Ok(None);
        };

        let Some(token) = text.strip_suffix(b"\n").and_then(from_digits) else {
            let what =
                "the fence file has no valid token; write the highest token to it as 16 digits";
            return Err(reading(io::Error::new(ErrorKind::InvalidData, what)));
        };
        Ok(Some(token))
    }

    fn content(&self) -> Result<Option<Vec<u8>>, FileError> {
        content_of(&self.path).map_err(|source| self.error("reading the file", source))
    }

    /// Checks the token with `rule` and acts under the file lock.
    fn with_lock<T>(
        &self,
        rule: fn(Option<FencingToken>, FencingToken) -> Checked,
        token: FencingToken,
        act: impl FnOnce() -> Result<T, FileError>,
    ) -> Result<Checked<T>, FileError> {
        self.check_kind()?;

        let locking = |source| self.error("locking its fence file", source);
        let lock = open_lock(&self.beside(".fence-lock"), &self.path).map_err(locking)?;
        // The file lock ends with the descriptor, even if the process is killed.
        lock.lock().map_err(locking)?;

        let highest = self.highest()?;
        if let Checked::Stale { highest } = rule(highest, token) {
            return Ok(Checked::Stale { highest });
        }
        if highest != Some(token) {
            let line = format!("{}\n", digits(token));
            self.replace(&self.beside(".fence"), line.as_bytes())?;
        }

        act().map(Checked::Accepted)
    }

    /// A rename would replace a link with a file whose fence differs from that of the link's
    /// target.
    fn check_kind(&self) -> Result<(), FileError> {
        let looking = |source| self.error("checking its type", source);
        match fs::symlink_metadata(&self.path) {
            Ok(metadata) if metadata.is_file() => Ok(()),
            Ok(_) => {
                let what = "not a regular file; for a symbolic link, use the target's path";
                Err(looking(io::Error::new(ErrorKind::InvalidInput, what)))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(looking(error)),
        }
    }

    /// Replaces `target`. The caller holds the file lock, so one temporary name suffices.
    fn replace(&self, target: &Path, content: &[u8]) -> Result<(), FileError> {
        let temporary = self.beside(".fence-new");
        replace_durably(target, &temporary, content, &self.path)
            .map_err(|source| self.error("writing", source))
    }

    fn beside(&self, ending: &str) -> PathBuf {
        let mut path = OsString::from(&self.path);
        path.push(ending);
        path.into()
    }

    fn error(&self, doing: &'static str, source: io::Error) -> FileError {
        FileError { path: self.path.clone(), doing, source }
    }
}

fn content_of(path: &Path) -> io::Result<Option<Vec<u8>>> {
    if_found(fs::read(path))
}

/// An error from accessing a [`FencedFile`].
///
/// A write may or may not have happened, and you can retry it with the same token. A repeated
/// [`FencedFile::raise_once`] is rejected if the failed call stored its token. In that case,
/// acquire the lock again.
#[derive(Debug)]
pub struct FileError {
    path: PathBuf,
    doing: &'static str,
    source: io::Error,
}

impl FileError {
    /// Returns the kind of the underlying I/O error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.source.kind()
    }
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, doing, .. } = self;
        write!(f, "cannot access the fenced file {}: error while {doing}; ", path.display())?;
        write!(f, "the content is intact; retry, and acquire the lock again if that is rejected")
    }
}

impl error::Error for FileError {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        Some(&self.source)
    }
}
