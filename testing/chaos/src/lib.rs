//! The fault campaign behind `testing/campaign`.
//!
//! `plan` expands the options into scenarios. For each, `run` starts `servers`, library clients
//! (`worker`) and command-line clients (`command`), and injects `faults`. Holders update a fenced
//! `counter`. Every process appends to one `history`, which `check` judges without access to the
//! store.

mod campaign;
mod check;
mod clients;
mod command;
mod counter;
mod faults;
mod history;
mod leftovers;
mod machine;
mod options;
mod pacing;
pub mod plan;
mod random;
mod run;
mod servers;
mod target;
mod time;
mod worker;

pub use campaign::main;
