//! The clocks and sockets of Windows, which has no `fork`.
//!
//! A lease expires while the machine sleeps, so its clock must count that time. Microsoft's
//! [Acquiring high-resolution time stamps][counter] says that the performance counter includes
//! standby, hibernation and connected standby. `Instant` also reads it, but does not promise to.
//!
//! The [timeouts of wait functions][waits], and so Tokio's timers, do not count that time.
//! [`Clock`](crate::Clock) therefore reads the counter at least once a second while the keeper waits.
//!
//! [counter]: https://learn.microsoft.com/windows/win32/sysinfo/acquiring-high-resolution-time-stamps
//! [waits]: https://learn.microsoft.com/windows/win32/api/synchapi/nf-synchapi-waitforsingleobject
#![allow(unsafe_code)]

pub(crate) use std::os::windows::io::{AsSocket as AsDescriptor, RawSocket as Descriptor};
use std::{
    io,
    net::Ipv4Addr,
    os::windows::io::AsRawSocket as _,
    path::Path,
    time::{Duration, SystemTime},
};

use fencelock_core::{Moment, StoreTime};
use tokio::net::{TcpSocket, UdpSocket};
use windows_sys::Win32::System::Performance::{QueryPerformanceCounter, QueryPerformanceFrequency};

/// The part of `rt::net` that differs between systems.
///
/// Tokio has no Unix sockets here. These types have the same methods, so the stores compile
/// unchanged, but no such stream is ever opened.
pub(crate) mod net {
    pub use tokio::net::{TcpStream as UnixStream, tcp as unix};
}

/// Reads the clock that advances during system suspend.
#[must_use]
pub fn boottime_now() -> Moment {
    let mut ticks = 0;
    let mut ticks_per_second = 1;
    // SAFETY: each call writes one integer, and neither can fail with a valid pointer.
    unsafe {
        QueryPerformanceFrequency(&raw mut ticks_per_second);
        QueryPerformanceCounter(&raw mut ticks);
    }

    // At the usual 10 MHz, this product would overflow 64 bits after a quarter of an hour.
    let nanos = i128::from(ticks) * 1_000_000_000 / i128::from(ticks_per_second);
    Moment::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// Reads the same clock as [`boottime_now`], as on macOS.
#[must_use]
pub fn monotonic_now() -> Moment {
    boottime_now()
}

/// Reads the wall clock, in microseconds since 1970. It can step, so use it only for fencing tokens
/// and display.
#[must_use]
pub fn wall_now() -> StoreTime {
    let age = SystemTime::UNIX_EPOCH.elapsed().unwrap_or(Duration::ZERO);
    StoreTime::from_micros(u64::try_from(age.as_micros()).unwrap_or(u64::MAX))
}

/// Panics in a runtime that has no I/O driver.
pub(crate) fn register_a_socket() -> io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

pub(crate) fn unix_socket() -> io::Result<TcpSocket> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) async fn connect_unix(_: TcpSocket, _: &Path) -> io::Result<net::UnixStream> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn descriptor(owner: &impl AsDescriptor) -> Descriptor {
    owner.as_socket().as_raw_socket()
}

/// Does nothing. A new process shares no memory, and inherits none of Tokio's sockets.
pub(crate) fn at_fork(_: extern "C" fn(), _: extern "C" fn(), _: extern "C" fn()) {}

/// Does nothing, because only a fork handler calls it.
pub(crate) fn disconnect(_: impl Iterator<Item = Descriptor>) {}
