//! Runs the examples of the Rust guide. `testing/hosts/run demo` runs its fenced job and its shutdown.

mod busy;
mod cancellation;
mod database;
mod leader;
mod payment;
mod periodic;

const GUIDE: &str = include_str!("../../../../../docs/rust.md");

/// Fails unless the first Rust example under `heading` is part of `source`.
#[track_caller]
fn assert_example_is_in(heading: &str, source: &str) {
    let (_, section) = GUIDE.split_once(&format!("\n## {heading}\n")).expect("the heading");
    let (_, rest) = section.split_once("```rust").expect("an example");
    let (_, rest) = rest.split_once('\n').expect("the example's first line");
    let (example, _) = rest.split_once("```").expect("the example's end");

    assert!(source.contains(example), "the example under {heading:?} is not the tested one");
}
