//! Test support for Fencelock: real servers, adjustable clocks, a faulty network, process control,
//! and a witness that detects overlapping holders independently of the store.
//!
//! Helpers panic with a message instead of returning errors. The crate depends on no other
//! workspace crate, so it cannot share their bugs. It requires Linux (`/proc`, `PDEATHSIG` and
//! `LD_PRELOAD`), but must compile elsewhere, because Cargo builds it for the examples and for the
//! tests without servers.
#![deny(unsafe_code)]

pub mod certificates;
pub mod seeds;
mod wait;

pub use certificates::{Authority, Certificate};
#[cfg(unix)]
pub use unix::*;
pub use wait::{eventually, poll_interval};

/// Everything that starts a server or controls a process.
#[cfg(unix)]
#[path = "."]
mod unix {
    pub(crate) mod acceptor;
    pub mod clock;
    pub mod fake;
    pub(crate) mod isolation;
    pub mod monitor;
    pub mod port;
    pub(crate) mod postgres;
    pub mod preload;
    pub mod process;
    pub mod proxy;
    pub mod redis;
    pub(crate) mod resp;
    #[cfg(target_os = "linux")]
    pub(crate) mod sandbox;
    pub(crate) mod sys;
    pub mod witness;

    pub use clock::ServerClock;
    pub use fake::{FakeServer, Reply};
    pub use isolation::in_own_process;
    pub use monitor::{Monitor, Seen};
    pub use postgres::{PgBouncer, Postgres, PostgresBuilder};
    pub use process::{Process, process_exists};
    pub use proxy::Proxy;
    pub use redis::{
        Persistence, RedisCluster, RedisClusterBuilder, RedisServer, RedisServerBuilder, Replicated,
    };
    #[cfg(target_os = "linux")]
    pub use sandbox::forbidding_chown;
    pub use witness::Witness;
}
