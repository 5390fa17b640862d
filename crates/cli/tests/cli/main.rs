//! Tests the program end to end on real stores. Each test has its own home directory.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used)] // Tests report failures by panicking.

mod acl;
mod advice;
mod chosen_tokens;
mod cluster;
mod connections;
mod conventions;
mod cron;
#[path = "../child_process/default_signals.rs"]
mod default_signals;
mod descendants;
mod doctor;
mod elect;
mod embedded;
mod environment;
mod exit_codes;
mod faults;
mod forward_to;
mod help;
mod holding;
mod init;
mod json;
mod kill_deadline;
mod label;
mod lock_selection;
mod loss;
mod mistakes;
mod nested;
mod outages;
mod passwords;
mod quorum;
mod redis;
mod released;
mod revoke;
mod settings;
mod sharing;
mod sharing_display;
mod support;
mod systemd;
mod tls;
mod tokens;
mod top;
mod usage;
mod waiting;
mod watch;
