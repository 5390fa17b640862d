//! Manages the folder of wakeup sockets. Each subscription has one, named after its listener.
//!
//! The folder is private or shared with a group, like the lock file. It is next to the file itself,
//! not next to a symbolic link: all clients must use one folder, or a live waiter would appear
//! dead.

use std::{
    cell::OnceCell,
    fs, io,
    os::{
        fd::OwnedFd,
        unix::{
            fs::{DirBuilderExt as _, MetadataExt as _, lchown},
            net::UnixDatagram,
        },
    },
    path::{Path, PathBuf},
    time::Duration,
};

use fencelock_core::ListenerId;
use fencelock_store::{Outcome, StoreError, StoreErrorKind, fork::CloseOnFork, rt};
use rustix::fs::{Mode, OFlags, RawMode};

use crate::{
    file::ownership,
    file::path::{self, FileId},
    platform::{chmod_no_follow, platform},
};

const SUFFIX: &str = ".wake";

const GROUP_READ_WRITE: u32 = 0o060;
const GROUP_ACCESS: RawMode = 0o070;
const OTHERS_ACCESS: RawMode = 0o007;

/// The result of connecting to a listener's socket.
#[derive(Debug)]
pub(crate) enum ListenerState {
    /// The listener is definitely gone.
    Gone,
    /// A non-blocking connection to the listener.
    Connected(UnixDatagram),
    Unknown,
}

/// Returns whether the error proves that the socket is closed or shut down, or its process is gone.
fn is_listener_gone(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::BrokenPipe
    )
}

/// Connects senders to the sockets in the folder.
#[derive(Debug)]
pub(crate) struct WakeFolder {
    database: PathBuf,
    path: OnceCell<PathBuf>,
}

impl WakeFolder {
    /// Creates a handle to a database's wakeup folder, without disk access.
    pub(crate) fn new(database: &Path) -> Self {
        Self { database: database.to_owned(), path: OnceCell::new() }
    }

    /// Checks whether a listener is alive, without blocking. Removes its socket if it is stale.
    pub(crate) fn probe(&self, listener: ListenerId) -> ListenerState {
        let Some(path) = self.path() else { return ListenerState::Unknown };
        // Reopen the folder each time, because it may have been replaced.
        let folder = match open(path) {
            Ok(folder) => folder,
            Err(error) if is_listener_gone(&error) => return ListenerState::Gone,
            Err(_) => return ListenerState::Unknown,
        };

        match connect(&address(&folder, listener)) {
            Ok(socket) => ListenerState::Connected(socket),
            Err(error) if is_listener_gone(&error) => {
                let _ = fs::remove_file(address(&folder, listener));
                ListenerState::Gone
            }
            Err(_) => ListenerState::Unknown,
        }
    }

    fn path(&self) -> Option<&Path> {
        if self.path.get().is_none() {
            let path = locate(&self.database).ok()?;
            let _ = self.path.set(path);
        }
        self.path.get().map(PathBuf::as_path)
    }
}

/// A socket file in the wakeup folder, removed on drop.
#[derive(Debug)]
pub(crate) struct SocketFile {
    pub(crate) listener: ListenerId,
    path: PathBuf,
    file: FileId,
    owner: u32,
}

impl SocketFile {
    /// Creates a socket, and the folder if needed. Blocks on disk I/O.
    pub(crate) fn take(database: &Path) -> Result<(Self, CloseOnFork<UnixDatagram>), StoreError> {
        take(database).map_err(|error| failure(database, error))
    }

    /// Returns whether the path still names this socket.
    pub(crate) fn is_there(&self) -> bool {
        path::is_still(&self.path, self.file)
    }

    /// The socket's path, and its folder.
    pub(crate) fn paths(&self) -> [&Path; 2] {
        [&self.path, path::folder(&self.path)]
    }

    /// Returns whether this process created the socket. It is `false` in a forked child.
    pub(crate) fn is_ours(&self) -> bool {
        self.owner == rt::process_id()
    }

    /// Unlinks the socket, unless this is a forked child.
    pub(crate) fn leave(&self) {
        if self.is_ours() {
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        self.leave();
    }
}

fn take(database: &Path) -> io::Result<(SocketFile, CloseOnFork<UnixDatagram>)> {
    let wanted = locate(database)?;
    let owner = fs::metadata(database)?;
    let is_shared = owner.mode() & GROUP_READ_WRITE == GROUP_READ_WRITE;
    // Files that root creates belong to the database's owner.
    let acts_for_owner = rustix::process::geteuid().is_root() && owner.uid() != 0;
    let user = if acts_for_owner { Some(owner.uid()) } else { None };

    let folder = open_or_create(&wanted, user, owner.gid(), is_shared)?;
    check_access(&folder, &owner, is_shared)?;
    remove_stale_sockets(&folder, &wanted);

    let listener = rt::fresh_listener();
    let socket = CloseOnFork::open(|| UnixDatagram::bind(address(&folder, listener)))?;
    let stat = rustix::fs::stat(address(&folder, listener))?;
    let socket_file = SocketFile {
        listener,
        path: wanted.join(listener.to_string()),
        file: FileId::of(&stat),
        owner: rt::process_id(),
    };

    if is_shared {
        chmod_no_follow(&folder.fd, &listener.to_string(), 0o660)?;
    }
    if user.is_some() {
        lchown(address(&folder, listener), user, Some(owner.gid()))?;
    }
    socket.set_nonblocking(true)?;
    Ok((socket_file, socket))
}

/// Opens the folder. A new one is given to `user` and `group`, and is private unless `is_shared`.
fn open_or_create(
    path: &Path,
    user: Option<u32>,
    group: u32,
    is_shared: bool,
) -> io::Result<OpenFolder> {
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return open(path),
        Err(error) => return Err(error),
    }

    let folder = open(path)?;
    let has_group = ownership::set_owner(&folder.fd, user, group).is_ok();
    let mode = if is_shared && has_group { 0o2770 } else { 0o700 };
    rustix::fs::fchmod(&folder.fd, Mode::from_raw_mode(mode))?;
    Ok(folder)
}

/// Refuses a folder in which users without access to the database could remove or forge sockets.
fn check_access(folder: &OpenFolder, database: &fs::Metadata, is_shared: bool) -> io::Result<()> {
    let stat = rustix::fs::fstat(&folder.fd)?;
    let is_safe = if is_shared && stat.st_gid == database.gid() {
        stat.st_mode & OTHERS_ACCESS == 0
    } else {
        let owners = [rustix::process::geteuid().as_raw(), database.uid()];
        let is_private = stat.st_mode & (GROUP_ACCESS | OTHERS_ACCESS) == 0;
        owners.contains(&stat.st_uid) && is_private
    };

    if !is_safe {
        let why = "the folder belongs to another user, or other users have access to it";
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
    }
    Ok(())
}

/// The maximum number of sockets that a new subscription checks.
const MAX_CHECKED_SOCKETS: usize = 32;
/// The minimum age of a socket to remove. A socket that is still being created briefly appears dead.
const MIN_STALE_AGE: Duration = Duration::from_secs(60);

/// Removes sockets that killed processes left behind.
fn remove_stale_sockets(folder: &OpenFolder, path: &Path) {
    let Ok(entries) = fs::read_dir(path) else { return };
    for entry in entries.flatten().take(MAX_CHECKED_SOCKETS) {
        let listener = ListenerId::from_hex(entry.file_name().as_encoded_bytes());
        let modified = entry.metadata().and_then(|metadata| metadata.modified());
        let age = modified.ok().and_then(rt::wall_age);
        let (Some(listener), Some(age)) = (listener, age) else { continue };
        if age <= MIN_STALE_AGE {
            continue;
        }

        let address = address(folder, listener);
        if let Err(error) = connect(&address)
            && is_listener_gone(&error)
        {
            let _ = fs::remove_file(address);
        }
    }
}

fn locate(database: &Path) -> io::Result<PathBuf> {
    let database = fs::canonicalize(database)?;
    Ok(path::beside(&database, SUFFIX))
}

struct OpenFolder {
    fd: OwnedFd,
    /// Valid while `fd` is open. A socket address has room for only about 100 bytes.
    short_path: PathBuf,
}

fn open(path: &Path) -> io::Result<OpenFolder> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let fd = rustix::fs::open(path, flags, Mode::empty())?;
    Ok(OpenFolder { short_path: platform().short_path(&fd, path), fd })
}

fn connect(address: &Path) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.connect(address)?;
    Ok(socket)
}

fn address(folder: &OpenFolder, listener: ListenerId) -> PathBuf {
    folder.short_path.join(listener.to_string())
}

fn failure(database: &Path, error: io::Error) -> StoreError {
    let kind = match error.kind() {
        io::ErrorKind::PermissionDenied
        | io::ErrorKind::ReadOnlyFilesystem
        | io::ErrorKind::NotADirectory
        // The database's file name leaves no room for the folder's suffix.
        | io::ErrorKind::InvalidFilename
        // The path does not fit in a socket address.
        | io::ErrorKind::InvalidInput
        | io::ErrorKind::Unsupported => StoreErrorKind::Unsupported,
        _ => StoreErrorKind::Unavailable,
    };

    let message = format!(
        "sqlite:{}: cannot create a wakeup socket in the {SUFFIX} folder next to the file, so \
         waiters will poll",
        database.display()
    );
    StoreError::new(kind, Outcome::NotDone, message).with_source(error)
}
