//! Tests the scripts, stored formats and ACL requirements of each dialect.

#[path = "../support/mod.rs"]
mod support;

mod acl;
mod differential;
mod notifications;
mod plain;
mod queue;
mod redisson;
mod refusals;
mod released_scripts;
mod renewals;
mod scripts;
mod sharing;
mod symfony;
