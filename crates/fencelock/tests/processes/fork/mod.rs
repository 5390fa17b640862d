//! Tests what a forked child does with the guards and waits that it inherits.

mod blocking;
mod guards;
mod waiting;
