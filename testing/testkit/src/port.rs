//! Reserves TCP ports, even while nothing listens on them.
//!
//! Binding `:0` gives an ephemeral port, which the kernel can assign to any client while a killed
//! server is down. The restart would then fail. A [`ReservedPort`] is below the ephemeral range,
//! and a lock file keeps this user's other test processes from using it until it is dropped.
//!
//! A test's client can outlive its server, and keep connecting until its leases end. The lock file
//! therefore names the last process that used the port, and others avoid it while that process runs.

use std::fs::{File, OpenOptions};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use rustix::process::{Pid, test_kill_process};

/// The number of random ports to try. It is enough while fewer than 90% of the ports are in use.
const DRAWS_MAX: u32 = 200;

/// The number of those draws that avoid ports with old clients. A long run can use up all others.
const CAREFUL_DRAWS: u32 = 100;

/// The lowest port to use. Well-known services use lower ones.
const PORT_MIN: u16 = 10_240;

/// A port on 127.0.0.1 that no other test of this user will pick.
#[derive(Debug)]
#[must_use = "dropping the value gives the port back"]
pub struct ReservedPort {
    port: u16,
    lock: File,
}

impl ReservedPort {
    /// Reserves a random unused port.
    ///
    /// # Panics
    ///
    /// Panics if no port is available.
    pub fn random() -> Self {
        let above = first_ephemeral_port();
        for draw in 0..DRAWS_MAX {
            let span = u64::from(above - PORT_MIN);
            let offset = u16::try_from(random() % span).expect("smaller than a u16 by the modulus");
            let port = PORT_MIN + offset;
            if draw < CAREFUL_DRAWS && may_have_old_clients(port) {
                continue;
            }

            if let Some(reserved) = Self::try_exact(port) {
                return reserved;
            }
        }
        panic!("found no free port between {PORT_MIN} and {above} in {DRAWS_MAX} draws");
    }

    /// Reserves `port`, or returns `None` if it is reserved or in use.
    #[must_use]
    pub fn try_exact(port: u16) -> Option<Self> {
        let path = lock_path(port);
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .unwrap_or_else(|e| panic!("cannot open {}: {e}", path.display()));
        lock.try_lock().ok()?;
        let probe = OwnedFd::from(TcpListener::bind(("127.0.0.1", port)).ok()?);
        // Closing is not enough: a child that is being forked would keep the socket listening.
        TcpStream::from(probe).shutdown(Shutdown::Both).ok()?;

        std::fs::write(&path, std::process::id().to_string())
            .unwrap_or_else(|e| panic!("cannot write {}: {e}", path.display()));
        Some(Self { port, lock })
    }

    /// Returns the port number.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }
}

impl Drop for ReservedPort {
    fn drop(&mut self) {
        // Unlock explicitly, because a child that is being forked may share the descriptor.
        let _ = self.lock.unlock();
    }
}

/// Returns a random number derived from the hasher's random keys.
pub(crate) fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

fn first_ephemeral_port() -> u16 {
    std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")
        .ok()
        .and_then(|range| range.split_whitespace().next()?.parse().ok())
        .filter(|first| *first > PORT_MIN + 1000)
        .unwrap_or(32_768)
}

/// Returns whether the last process that reserved `port` is still running.
fn may_have_old_clients(port: u16) -> bool {
    let Ok(text) = std::fs::read_to_string(lock_path(port)) else { return false };
    let Some(pid) = text.parse().ok().and_then(Pid::from_raw) else { return false };

    test_kill_process(pid).is_ok()
}

fn lock_path(port: u16) -> PathBuf {
    lock_directory().join(port.to_string())
}

fn lock_directory() -> PathBuf {
    let user = rustix::process::getuid().as_raw();
    let path = std::env::temp_dir().join(format!("fencelock-testkit-ports-{user}"));
    std::fs::create_dir_all(&path)
        .unwrap_or_else(|e| panic!("cannot create {}: {e}", path.display()));
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_reserved_until_dropped() {
        let first = ReservedPort::random();
        let port = first.port();
        assert!(ReservedPort::try_exact(port).is_none());
        drop(first);
        assert_eq!(ReservedPort::try_exact(port).map(|again| again.port()), Some(port));
    }

    #[test]
    fn dropped_port_is_not_drawn_again_while_its_process_runs() {
        let mut drawn = std::collections::BTreeSet::new();

        // Independent draws would almost certainly repeat a port.
        for _ in 0..600 {
            let port = ReservedPort::random().port();

            assert!(drawn.insert(port), "{port}");
        }
    }

    #[test]
    fn port_of_an_ended_process_has_no_old_clients() {
        let reserved = ReservedPort::random();
        let mut process = std::process::Command::new("true").spawn().expect("a process");
        process.wait().expect("its status");

        std::fs::write(lock_path(reserved.port()), process.id().to_string()).expect("a write");

        assert!(!may_have_old_clients(reserved.port()));
    }

    #[test]
    fn port_in_use_is_refused() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
        let port = listener.local_addr().expect("address").port();
        assert!(ReservedPort::try_exact(port).is_none());
    }

    #[test]
    fn ports_are_below_the_ephemeral_range() {
        let drawn = ReservedPort::random();
        assert!((PORT_MIN..first_ephemeral_port()).contains(&drawn.port()));
    }
}
