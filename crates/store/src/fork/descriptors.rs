//! Closes the parent's sockets and locked files in a forked child.
//!
//! A copy in the child would keep a dead parent's subscription alive, so the store would hand a lock
//! to a waiter that no longer exists. The child keeps each descriptor's number, but it refers to an
//! unconnected socket, so a later drop affects neither the parent nor an unrelated file.

use std::{
    collections::BTreeSet,
    future::poll_fn,
    io,
    net::SocketAddr,
    ops::{Deref, DerefMut},
    path::Path,
    pin::Pin,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicU32, Ordering},
    },
    task::{Context, Poll, ready},
};

use super::{PerProcess, delay};
use crate::rt::{
    self, IgnorePoison,
    net::{AsyncRead, AsyncWrite, ReadBuf, TcpSocket, TcpStream, UnixStream},
    sys::{self, AsDescriptor, Descriptor},
};

/// Changed only during a [`delay`], together with the opening or closing of the descriptor.
static OPEN: PerProcess<Mutex<BTreeSet<Descriptor>>> = PerProcess::new();
/// The process that forked most recently.
static PARENT: AtomicU32 = AtomicU32::new(0);

/// The owner of a descriptor that forked children do not share. Never replace the inner value.
#[derive(Debug)]
pub struct CloseOnFork<T>(Option<(Entry, T)>);

/// A descriptor's membership of [`OPEN`].
#[derive(Debug)]
struct Entry {
    descriptor: Descriptor,
    process: u32,
}

impl<T> CloseOnFork<T> {
    /// Opens a descriptor, with no fork in between.
    ///
    /// # Errors
    ///
    /// Returns the error of `open`.
    pub fn open<E>(open: impl FnOnce() -> Result<T, E>) -> Result<Self, E>
    where
        T: AsDescriptor,
    {
        let _delay = delay();
        let value = open()?;
        let descriptor = sys::descriptor(&value);
        descriptors().insert(descriptor);

        let entry = Entry { descriptor, process: rt::process_id() };
        Ok(Self(Some((entry, value))))
    }

    /// Moves the descriptor to another owner.
    ///
    /// # Errors
    ///
    /// Returns the error of `convert`.
    pub fn try_map<U, E>(
        self,
        convert: impl FnOnce(T) -> Result<U, E>,
    ) -> Result<CloseOnFork<U>, E> {
        let _delay = delay();
        let (entry, value) = self.into_parts();
        let converted = convert(value)?;
        Ok(CloseOnFork(Some((entry, converted))))
    }

    /// Splits the owner in two. The first part must keep the descriptor open.
    pub fn split<A, B>(self, split: impl FnOnce(T) -> (A, B)) -> (CloseOnFork<A>, B) {
        let (entry, value) = self.into_parts();
        let (first, second) = split(value);
        (CloseOnFork(Some((entry, first))), second)
    }

    fn into_parts(mut self) -> (Entry, T) {
        self.0.take().expect(PRESENT)
    }
}

const PRESENT: &str = "the value is taken only when its owner is consumed";

impl<T> Deref for CloseOnFork<T> {
    type Target = T;

    fn deref(&self) -> &T {
        let (_, value) = self.0.as_ref().expect(PRESENT);
        value
    }
}

impl<T> DerefMut for CloseOnFork<T> {
    fn deref_mut(&mut self) -> &mut T {
        let (_, value) = self.0.as_mut().expect(PRESENT);
        value
    }
}

impl<T> Drop for CloseOnFork<T> {
    fn drop(&mut self) {
        if let Some(parts) = self.0.take() {
            let _delay = delay();
            drop(parts);
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if self.process == rt::process_id() {
            descriptors().remove(&self.descriptor);
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for CloseOnFork<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut **self.get_mut()).poll_read(context, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for CloseOnFork<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut **self.get_mut()).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut **self.get_mut()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut **self.get_mut()).poll_shutdown(context)
    }
}

/// Opens a TCP connection that forked children do not share.
///
/// # Errors
///
/// Fails as [`TcpStream::connect`] does.
pub async fn connect_tcp(address: SocketAddr) -> io::Result<CloseOnFork<TcpStream>> {
    let open = if address.is_ipv4() { TcpSocket::new_v4 } else { TcpSocket::new_v6 };
    let socket = CloseOnFork::open(open)?;
    connect(socket, |socket| socket.connect(address)).await
}

/// Opens a connection to a Unix socket that forked children do not share.
///
/// # Errors
///
/// Fails as [`UnixStream::connect`] does, and always on Windows.
pub async fn connect_unix(path: &Path) -> io::Result<CloseOnFork<UnixStream>> {
    let socket = CloseOnFork::open(sys::unix_socket)?;
    connect(socket, |socket| sys::connect_unix(socket, path)).await
}

async fn connect<S, T, F: Future<Output = io::Result<T>>>(
    socket: CloseOnFork<S>,
    start: impl FnOnce(S) -> F,
) -> io::Result<CloseOnFork<T>> {
    let (mut connecting, ()) = socket.split(|socket| (Box::pin(start(socket)), ()));
    poll_fn(|context| {
        // A failure closes the socket, so its entry must be gone before the next fork.
        let _delay = delay();
        let result = ready!(connecting.as_mut().poll(context));

        let (entry, _finished) = connecting.0.take().expect(PRESENT);
        Poll::Ready(result.map(|stream| CloseOnFork(Some((entry, stream)))))
    })
    .await
}

fn descriptors() -> MutexGuard<'static, BTreeSet<Descriptor>> {
    OPEN.get().lock().ignore_poison()
}

pub(super) fn note_parent() {
    PARENT.store(rt::process_id(), Ordering::Relaxed);
}

/// Neither allocates nor waits.
pub(super) fn close_inherited() {
    let parent = PARENT.load(Ordering::Relaxed);
    if let Some(inherited) = OPEN.of(parent)
        && let Ok(open) = inherited.try_lock()
    {
        sys::disconnect(open.iter().copied());
    }
}
