//! Disk and network faults for processes that run under a [`ServerClock`], whose preloaded library
//! implements them. Other processes are not affected.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::{Proxy, RedisServer, ServerClock};

/// The positions of each fault's setting in the clock file.
const FULL_DISK: u64 = 8;
const ISOLATION: u64 = 16;

fn set(clock: &ServerClock, position: u64, value: i64) {
    clock.file.write_all_at(&value.to_ne_bytes(), position).expect("the clock file is writable");
}

/// Makes writes fail with `ENOSPC` until it is dropped.
///
/// This applies to files in subdirectories of the clock's directory, such as Redis's AOF.
#[derive(Debug)]
#[must_use = "the disk is full only until this is dropped"]
pub struct FullDisk<'a>(&'a ServerClock);

impl<'a> FullDisk<'a> {
    /// Fills the disk of the processes that run under `clock`.
    pub fn new(clock: &'a ServerClock) -> Self {
        let disk = Self(clock);
        // The marker exists only if the disk was full before.
        let _ = std::fs::remove_dir(disk.marker());
        set(clock, FULL_DISK, 1);
        disk
    }

    /// Returns `true` once a write has failed.
    #[must_use]
    pub fn has_refused(&self) -> bool {
        self.marker().exists()
    }

    fn marker(&self) -> PathBuf {
        self.0.path.with_file_name("write-refused")
    }
}

impl Drop for FullDisk<'_> {
    fn drop(&mut self) {
        set(self.0, FULL_DISK, 0);
    }
}

/// Resets a server's cluster bus and outgoing connections until it is dropped.
///
/// Connections to the server's client port keep working.
#[derive(Debug)]
#[must_use = "the server is isolated only until this is dropped"]
pub struct Isolation<'a>(&'a ServerClock);

impl<'a> Isolation<'a> {
    /// Isolates `server`, which must have been started with a clock.
    pub fn new(server: &'a RedisServer) -> Self {
        set(server.clock(), ISOLATION, server.port().into());
        Self(server.clock())
    }
}

impl Drop for Isolation<'_> {
    fn drop(&mut self) {
        set(self.0, ISOLATION, 0);
    }
}

/// Routes the command's connections to the loopback `port` through `proxy`, even if it learns the
/// address from Sentinel or Cluster. The command also needs [`ServerClock::apply_to`].
pub fn redirect(command: &mut Command, port: u16, proxy: &Proxy) {
    let variable = format!("TESTKIT_REDIRECT_{port}");
    command.env(variable, proxy.addr().trim_start_matches("127.0.0.1:"));
}

/// Makes every host name resolve to 127.0.0.1 after `delay`. The command also needs
/// [`ServerClock::apply_to`].
pub fn slow_dns(command: &mut Command, delay: Duration) {
    command.env("TESTKIT_DNS_DELAY_MS", delay.as_millis().to_string());
}
