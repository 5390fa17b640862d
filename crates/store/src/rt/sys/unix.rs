//! The clocks, sockets and fork handlers of Unix.
#![allow(unsafe_code)]

pub(crate) use std::os::fd::{AsFd as AsDescriptor, RawFd as Descriptor};
use std::{
    io,
    os::fd::{AsRawFd as _, OwnedFd},
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
};

use fencelock_core::{Moment, StoreTime};
use rustix::time::{ClockId, Timespec, clock_gettime};
use tokio::net::UnixSocket;

/// The part of `rt::net` that differs between systems.
pub(crate) mod net {
    pub use tokio::{
        io::unix::AsyncFd,
        net::{UnixDatagram, UnixStream, unix},
    };
}

/// Reads the clock that advances during system suspend.
#[must_use]
pub fn boottime_now() -> Moment {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let clock = ClockId::Boottime;
    // On other systems, either the monotonic clock counts suspended time or no clock does.
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let clock = ClockId::Monotonic;
    Moment::from_nanos(nanos(clock_gettime(clock)))
}

/// Reads the clock that pauses during system suspend on Linux. On macOS, it keeps advancing.
#[must_use]
pub fn monotonic_now() -> Moment {
    Moment::from_nanos(nanos(clock_gettime(ClockId::Monotonic)))
}

/// Reads the wall clock, in microseconds since 1970. It can step, so use it only for fencing tokens
/// and display.
#[must_use]
pub fn wall_now() -> StoreTime {
    StoreTime::from_micros(nanos(clock_gettime(ClockId::Realtime)) / 1_000)
}

fn nanos(time: Timespec) -> u64 {
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let rest = u64::try_from(time.tv_nsec).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(rest)
}

/// Registers a non-blocking socket with the current runtime.
///
/// # Errors
///
/// Fails outside a runtime, or if the runtime has no I/O driver.
pub fn datagram(socket: std::os::unix::net::UnixDatagram) -> io::Result<net::UnixDatagram> {
    registered(|| net::UnixDatagram::from_std(socket))
}

/// Registers a non-blocking file descriptor with the current runtime.
///
/// # Errors
///
/// Fails outside a runtime, or if the runtime has no I/O driver.
pub fn watched(descriptor: OwnedFd) -> io::Result<net::AsyncFd<OwnedFd>> {
    // The deprecation concerns types that may misreport their descriptor. `OwnedFd` owns it.
    #[allow(deprecated)]
    registered(|| net::AsyncFd::with_interest(descriptor, tokio::io::Interest::READABLE))
}

/// Converts the panic of a runtime without an I/O driver into an error. Tokio offers no way to
/// check in advance.
fn registered<T>(register: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(register))
        .unwrap_or_else(|_| Err(io::Error::other("the runtime was built without I/O")))
}

/// Panics in a runtime that has no I/O driver.
pub(crate) fn register_a_socket() -> io::Result<net::UnixDatagram> {
    let socket = std::os::unix::net::UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    net::UnixDatagram::from_std(socket)
}

pub(crate) fn unix_socket() -> io::Result<UnixSocket> {
    UnixSocket::new_stream()
}

pub(crate) async fn connect_unix(socket: UnixSocket, path: &Path) -> io::Result<net::UnixStream> {
    socket.connect(path).await
}

pub(crate) fn descriptor(owner: &impl AsDescriptor) -> Descriptor {
    owner.as_fd().as_raw_fd()
}

/// Registers the handlers on first use. Concurrent threads may each do so, which the handlers
/// tolerate. A `Once` could be left locked by the very fork that it is meant to prepare for.
///
/// `in_child` must be async-signal-safe.
pub(crate) fn at_fork(
    before: extern "C" fn(),
    in_parent: extern "C" fn(),
    in_child: extern "C" fn(),
) {
    static REGISTERED: AtomicBool = AtomicBool::new(false);

    if !REGISTERED.load(Ordering::Acquire) {
        // SAFETY: the handlers are safe functions, and the child's is async-signal-safe.
        let error = unsafe { libc::pthread_atfork(Some(before), Some(in_parent), Some(in_child)) };
        if error == 0 {
            REGISTERED.store(true, Ordering::Release);
        }
    }
}

/// Makes each descriptor refer to an unconnected socket, unless none can be created.
pub(crate) fn disconnect(descriptors: impl Iterator<Item = Descriptor>) {
    // SAFETY: these calls take no pointers and are async-signal-safe. Each descriptor belongs to a
    // `CloseOnFork`, and stays open for its owner to close.
    unsafe {
        let dead = libc::socket(libc::AF_UNIX, libc::SOCK_STREAM, 0);
        if dead == -1 {
            return;
        }

        for descriptor in descriptors {
            libc::dup2(dead, descriptor);
            libc::fcntl(descriptor, libc::F_SETFD, libc::FD_CLOEXEC);
        }
        libc::close(dead);
    }
}
