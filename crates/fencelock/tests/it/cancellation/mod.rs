//! Tests cancel safety: futures dropped at each poll, aborted tasks, runtime shutdown and panics.

mod checks;
mod cluster;
mod guards;
mod hand_off;
mod kept;
mod late_renewal;
mod mutex;
mod queue;
mod quorum;
mod real_stores;
mod runtimes;
mod sharing;
mod streams;
mod stress;
mod waiters;
