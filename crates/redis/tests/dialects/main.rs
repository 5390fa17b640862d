//! Tests the scripts, stored formats and ACL requirements of each dialect.

#[path = "../support/mod.rs"]
mod support;

mod acl;
mod acl_denials;
mod acl_dialects;
mod acl_partial;
mod differential;
mod differential_shares;
mod layout;
mod many_holders;
mod notification_list;
mod notifications;
mod plain_family;
mod queue;
mod redislock_fenced;
mod redisson;
mod redisson_holds;
mod redisson_latch;
mod redisson_readers;
mod refusals;
mod released_scripts;
mod renewals;
mod scripts;
mod sharing;
mod sharing_cluster;
mod sharing_sentinel;
mod symfony;
