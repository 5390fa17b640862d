//! Runs a command so that it cannot outlive its lease.
//!
//! This module knows nothing about locks. The caller says how long the command may live
//! ([`Controls::kill_at`]) and when to stop it ([`Controls::stop`]).
//!
//! ```text
//!   wrapper (this process)
//!     +-- watchdog      `lock-minder`: kills the command if the wrapper cannot
//!     +-- reaper        Linux only: adopts orphans, so that every descendant can be found
//!           +-- command, in its own process group
//! ```
//!
//! | Failure                     | Who kills the command and its descendants | When                |
//! |-----------------------------|-------------------------------------------|---------------------|
//! | the lease is lost           | the wrapper, after a TERM                 | `Stop::kill_at`     |
//! | the wrapper dies            | the watchdog                              | at once             |
//! | the wrapper is suspended    | the watchdog                              | `Controls::kill_at` |
//! | the watchdog or reaper dies | the wrapper                               | at once             |
//!
//! `args/help/signals.txt` lists the processes that cannot be stopped.
//!
//! Call these in order, on the main thread: [`Watchdog::fork`], [`Signals::install`], acquire the
//! lock (racing [`Signals::interrupted`]), [`Signals::pending`], [`spawn()`], [`supervise()`],
//! release the lock, drop the watchdog, and [`die_of`] if [`Outcome::keyboard_signal`] is set.

mod activation;
mod capture;
mod clock;
mod keyboard;
mod message;
mod outcome;
mod platform;
mod probe;
mod signals;
mod spawn;
mod status;
mod supervise;
mod sys;
mod terminal;
mod timer;
mod tree;
mod watchdog;

pub(crate) use activation::is_own_pid;
pub(crate) use capture::capture;
pub(crate) use clock::{Clock, Deadline};
pub(crate) use keyboard::is_keyboard_interrupt;
pub(crate) use outcome::{Notice, Outcome, Stop, StopReason};
pub(crate) use platform::{edit_command_line, parent_of, start_time};
pub(crate) use probe::probe;
pub(crate) use signals::{ForwardTo, Signals, defer_reloads, die_of, suspend};
pub(crate) use spawn::{SpawnError, spawn};
pub(crate) use status::Status;
pub(crate) use supervise::{Controls, supervise};
pub(crate) use terminal::is_in_background;
pub(crate) use watchdog::{CommandCount, Watchdog};
