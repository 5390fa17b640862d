//! Test support for Fencelock: real servers, adjustable clocks, a faulty network, process control,
//! and a witness that detects overlapping holders independently of the store.
//!
//! Helpers panic with a message instead of returning errors. The crate depends on no other
//! workspace crate, so it cannot share their bugs. It requires Linux (`/proc`, `PDEATHSIG` and
//! `LD_PRELOAD`), but must compile elsewhere, because Cargo builds it for the examples.
#![deny(unsafe_code)]

mod acceptor;
pub mod certificates;
pub mod clock;
pub mod fake;
mod isolation;
pub mod monitor;
pub mod port;
mod postgres;
pub mod preload;
pub mod process;
pub mod proxy;
pub mod redis;
mod resp;
#[cfg(target_os = "linux")]
mod sandbox;
pub mod seeds;
mod sys;
pub mod witness;

pub use certificates::{Authority, Certificate};
pub use clock::ServerClock;
pub use fake::{FakeServer, Reply};
pub use isolation::in_own_process;
pub use monitor::{Monitor, Seen};
pub use postgres::{PgBouncer, Postgres, PostgresBuilder};
pub use process::{Process, eventually, process_exists};
pub use proxy::Proxy;
pub use redis::{
    Persistence, RedisCluster, RedisClusterBuilder, RedisServer, RedisServerBuilder, Replicated,
};
#[cfg(target_os = "linux")]
pub use sandbox::forbidding_chown;
pub use witness::Witness;
