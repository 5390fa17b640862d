//! Waits for a [`Deadline`].
//!
//! A relative timeout does not count the time that the machine is suspended. Where the platform has
//! no absolute timer, a wait is therefore split into short slices that each read the clock again.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::clock::Deadline;
use super::platform::platform;
use super::sys;

const SLICE: Duration = Duration::from_millis(100);

/// Waits until `deadline`, or for ever if there is none. Cancel safe.
pub(super) async fn sleep_until(deadline: Option<Deadline>) -> io::Result<()> {
    let Some(deadline) = deadline else { return std::future::pending().await };
    if let Some(timer) = timer(deadline) {
        let watched = sys::watch_fd(Arc::new(timer))?;
        return watched.readable().await.map(drop);
    }

    while !deadline.is_past() {
        tokio::time::sleep(deadline.left().min(SLICE)).await;
    }
    Ok(())
}

/// Blocks until one of `sources` is readable or closed. Returns `false` if `deadline` came first.
pub(super) fn poll_until(
    sources: &[BorrowedFd<'_>],
    deadline: Option<Deadline>,
) -> io::Result<bool> {
    let timer = deadline.and_then(timer);
    let mut polled: Vec<_> = sources.iter().map(|fd| PollFd::new(fd, PollFlags::IN)).collect();
    if let Some(timer) = &timer {
        polled.push(PollFd::new(timer, PollFlags::IN));
    }

    loop {
        let slice = if timer.is_some() { None } else { deadline.map(next_slice) };
        match poll(&mut polled, slice.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }

        let is_ready = polled[..sources.len()].iter().any(|source| !source.revents().is_empty());
        if is_ready || deadline.is_some_and(Deadline::is_past) {
            return Ok(is_ready);
        }
    }
}

/// Returns how long to wait before reading the clock again.
fn next_slice(deadline: Deadline) -> Timespec {
    Timespec::try_from(deadline.left().min(SLICE)).unwrap_or_default()
}

fn timer(deadline: Deadline) -> Option<OwnedFd> {
    let at = Duration::from_nanos(deadline.at_ns()).try_into().ok()?;
    platform().timer(deadline.clock().id(), at)
}
