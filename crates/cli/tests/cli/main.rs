//! Tests the program end to end on real stores. Each test has its own home directory.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used)] // Tests report failures by panicking.

mod acl;
mod advice;
mod cluster;
mod connections;
mod conventions;
mod cron;
mod daemons;
mod descendants;
mod doctor;
mod elect;
mod embedded;
mod environment;
mod exit_codes;
mod fencing;
mod finishing;
mod first_request;
mod first_steps;
mod forward_to;
mod help;
mod hold_limits;
mod init;
mod json;
mod label;
mod leadership;
mod like_flock;
mod lock_selection;
mod loss;
mod mistakes;
mod moving;
mod nested;
mod one_term;
mod operating;
mod outages;
mod passwords;
mod postgres;
mod quorum;
mod redis;
mod released;
mod revoke;
mod settings;
mod sharing;
mod slips;
mod standby;
#[path = "../support/mod.rs"]
mod support;
mod systemd;
mod terminal_pause;
mod tls;
mod tokens;
mod top;
mod usage;
mod waiting;
mod watch;
