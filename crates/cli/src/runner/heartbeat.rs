//! Feeds systemd's watchdog while no command is running, so that a standby is not restarted.
//!
//! A running command sends its own notifications, so that systemd still detects when it hangs.

use std::cell::Cell;
use std::env;
use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use crate::child::is_own_pid;

/// A command may exit half a timeout after its last notification, so a half would be too late.
const BEATS_PER_TIMEOUT: u32 = 4;
const INTERVAL_MIN: Duration = Duration::from_millis(1);

/// The wrapper's notifications to the service manager.
pub(super) struct Heartbeat {
    /// The socket and interval, if the unit has a watchdog for this process.
    target: Option<(SocketAddr, Duration)>,
    is_paused: Cell<bool>,
}

impl Heartbeat {
    pub(super) fn from_environment() -> Self {
        Self { target: target_from_environment(), is_paused: Cell::new(false) }
    }

    /// Sends notifications for as long as it is polled. Never returns.
    pub(super) async fn run(&self) {
        let Some((_, interval)) = &self.target else { return std::future::pending().await };
        loop {
            self.beat();
            tokio::time::sleep(*interval).await;
        }
    }

    /// Leaves the watchdog to the command, with a whole timeout to start in, until `command` ends.
    pub(super) async fn pause_for<T>(&self, command: impl Future<Output = T>) -> T {
        self.beat();
        self.is_paused.set(true);
        let end = command.await;
        self.is_paused.set(false);
        end
    }

    fn beat(&self) {
        if self.is_paused.get() {
            return;
        }
        if let Some((address, _)) = &self.target {
            // The service manager reports a missed notification itself.
            let _ = notify(address);
        }
    }
}

fn target_from_environment() -> Option<(SocketAddr, Duration)> {
    if !is_own_pid("WATCHDOG_PID") {
        return None;
    }

    let micros = env::var("WATCHDOG_USEC").ok()?;
    let micros: u64 = micros.parse().ok()?;
    let timeout = Duration::from_micros(micros);
    let interval = INTERVAL_MIN.max(timeout / BEATS_PER_TIMEOUT);

    let socket = env::var_os("NOTIFY_SOCKET")?;
    let address = address(&socket).ok()?;
    Some((address, interval))
}

fn notify(address: &SocketAddr) -> io::Result<usize> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.send_to_addr(b"WATCHDOG=1", address)
}

fn address(text: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = text.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(text)
}
