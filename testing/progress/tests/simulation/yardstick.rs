//! A free lock must be granted wherever a naive client would get it.
//!
//! A *cell* is one combination of latency, capacity and callers. After a change to the waiting code,
//! run the whole grid and compare its output with that of the last release:
//!
//! ```text
//! cargo test --profile simulation -p fencelock-progress whole_grid -- --ignored --nocapture
//! ```

mod cell;

use self::cell::{
    Caller, Cell,
    Shape::{self, Constant, Jitter, Step},
    Slow::{self, Batches, Grants, Network},
};
use crate::scenario::{
    StoreKind::{self, HandOffs, Quorum},
    ms,
};

/// A client succeeds in a cell if less than this percentage of its calls fail.
const FEW: u32 = 10;
const MOST: u32 = 50;

/// Returns a cell whose store becomes slow, but has no limit on its capacity.
fn slowing(store: StoreKind, slow: Slow, latency: u64, callers: u32) -> Cell {
    Cell { store, slow, shape: Step, latency: ms(latency), capacity: None, callers }
}

#[track_caller]
fn assert_both_succeed(cell: Cell, wait: u64) {
    for caller in [Caller::Naive, Caller::Real { wait: Some(ms(wait)) }] {
        let tally = cell.run(caller, 0);
        assert!(tally.percent_failed() < FEW, "{caller:?}: {tally:?} in {cell:?}");
    }
}

#[test]
fn calls_that_the_window_held_back_do_not_shrink_it() {
    assert_both_succeed(slowing(HandOffs, Grants, 700, 100), 50);
}

#[test]
fn fast_releases_do_not_make_grants_look_late() {
    assert_both_succeed(Cell { shape: Constant, ..slowing(HandOffs, Batches, 300, 100) }, 50);
}

#[test]
fn waits_of_a_request_timeout_learn_that_a_quorum_is_slow() {
    assert_both_succeed(slowing(Quorum, Network, 700, 100), 1_000);
}

#[test]
fn new_client_learns_that_a_quorum_is_slow() {
    assert_both_succeed(Cell { shape: Constant, ..slowing(Quorum, Network, 700, 100) }, 1_000);
}

#[test]
fn window_of_a_quorum_grows_although_its_calls_need_no_clean_up() {
    assert_both_succeed(Cell { capacity: Some(500), ..slowing(Quorum, Grants, 700, 100) }, 50);
}

#[test]
fn overloaded_store_keeps_granting_where_the_naive_client_collapses() {
    for store in [HandOffs, Quorum] {
        let cell = Cell { capacity: Some(500), ..slowing(store, Network, 300, 1_000) };
        assert!(cell.run(Caller::Naive, 0).percent_failed() >= MOST);

        // The capacity allows for 2,500 grants and their releases.
        let tally = cell.run(Caller::Real { wait: Some(ms(1_000)) }, 0);
        assert!(tally.granted >= 960, "{tally:?} in {cell:?}");
    }
}

/// These calls fail, but a backlog that kept growing would also cost the holders their locks.
#[test]
fn short_waits_do_not_bury_an_overloaded_store() {
    for store in [HandOffs, Quorum] {
        let cell = Cell { capacity: Some(500), ..slowing(store, Grants, 700, 1_000) };
        let tally = cell.run(Caller::Real { wait: Some(ms(50)) }, 0);
        assert!(tally.backlog < ms(10_000), "{tally:?} in {cell:?}");
    }
}

/// Returns each of `cells` with each of `values`.
fn vary<T: Copy>(cells: &[Cell], values: &[T], set: impl Fn(Cell, T) -> Cell) -> Vec<Cell> {
    cells.iter().flat_map(|cell| values.iter().map(|value| set(*cell, *value))).collect()
}

fn grid() -> Vec<Cell> {
    const SHAPES: [Shape; 3] = [Constant, Jitter, Step];

    let stores = [
        (HandOffs, Network),
        (HandOffs, Grants),
        (HandOffs, Batches),
        (Quorum, Network),
        (Quorum, Grants),
    ];
    let cells = stores.map(|(store, slow)| slowing(store, slow, 0, 0));
    let cells = vary(&cells, &SHAPES, |cell, shape| Cell { shape, ..cell });
    let cells = vary(&cells, &[100, 300, 700].map(ms), |cell, latency| Cell { latency, ..cell });
    let cells = vary(&cells, &[None, Some(500)], |cell, capacity| Cell { capacity, ..cell });
    let mut cells = vary(&cells, &[1, 10, 100, 1_000], |cell, callers| Cell { callers, ..cell });

    // The largest cells take most of the time, so they get only the hardest shape.
    cells.retain(|cell| cell.callers <= 100 || cell.shape == Step);
    cells
}

#[test]
#[ignore = "takes minutes, so testing/nightly runs it"]
fn whole_grid() {
    let seed = crate::seeds().start;
    let mut judged = 0;
    let mut impaired = Vec::new();
    let mut collapsed = Vec::new();

    for cell in grid() {
        let naive = cell.run(Caller::Naive, seed);
        for wait in [Some(0), Some(50), Some(1_000), Some(5_000), None] {
            let real = cell.run(Caller::Real { wait: wait.map(ms) }, seed);
            let line = format!("{cell:?}, wait {wait:?}: real {real:?}, naive {naive:?}");
            println!("{line}");
            if naive.percent_failed() >= FEW {
                continue;
            }

            judged += 1;
            match real.percent_failed() {
                MOST.. => collapsed.push(line),
                FEW.. => impaired.push(line),
                _ => {}
            }
        }
    }

    assert!(collapsed.is_empty(), "most calls fail: {collapsed:#?}");
    // Some grants outlast the request timeout in a few cells, and each of those closes the window.
    assert!(impaired.len() < judged / 100, "many calls fail in over 1% of {judged}: {impaired:#?}");
}
