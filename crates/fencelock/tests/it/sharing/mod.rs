//! Tests read-write locks, semaphores, re-entrant mutexes, latches, barriers and composites.

mod ended_shares;
mod latch_barrier;
mod leases;
mod model;
mod operating;
mod options;
mod real_stores;
mod reentrant;
mod reentrant_ttl;
mod resize;
