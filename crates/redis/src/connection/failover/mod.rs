//! Finds the current primary, and keeps requests away from a server that has lost that role.

mod demoted;
mod router;
mod sentinels;

pub(super) use self::{demoted::Demoted, router::Router};
