//! Combines primitives, options and the actions of holders through the public API.
//!
//! A *recipe* is a set of [choices](choice) that describes one call from its start to its end. Each
//! seed builds a recipe around an allowed pair or triple of choices. The tasks of several clients
//! follow it, beside others with different recipes. [`ledger::Check`] lists what must then be true.
//! Only the tests in [`faulty_link`] inject faults.
//!
//! To add an option, give it a variant in `choice.rs`. The compiler then asks where it is allowed
//! and what it does.
//!
//! | Variable | Effect |
//! |---|---|
//! | `FENCELOCK_SEEDS` | Selects one seed, or a range such as `0..300`. |
//! | `FENCELOCK_DIALECT` | Limits the test of the dialects to one. |
//! | `TEST_FENCELOCK_TRACE` | Prints what each holder does, and each request to a simulated store. |
//!
//! A seed replays exactly on a simulated store. On a real one, it repeats the recipes but not the
//! timing. A new choice changes the meaning of every seed, so give each fault a test of its own.

mod acquire;
mod actions;
mod agreement;
mod allowed;
mod call;
mod choice;
mod faulty_link;
mod handle;
mod hold;
mod ledger;
mod limits;
mod lock;
mod public_options;
mod real;
mod recipe;
mod rendezvous;
mod run;
mod scenario;
mod seeds;
mod simulated;
