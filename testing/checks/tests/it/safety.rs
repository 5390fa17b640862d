//! Checks the table at the top of SAFETY.md against the tests that it names.

use std::{fs, path::Path};

use fencelock_chaos::plan::{Effect, Fault, Store, all, name};

struct Row {
    stores: Vec<Store>,
    excludes: bool,
    fences: bool,
    tests: Vec<String>,
}

fn read(path: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn rows() -> Vec<Row> {
    let text = read("SAFETY.md");
    let is_row = |line: &&str| line.starts_with('|');
    text.lines().skip_while(|line| !is_row(line)).take_while(is_row).skip(2).map(parse).collect()
}

fn parse(line: &str) -> Row {
    let cells: Vec<_> = line.trim_matches('|').split('|').map(str::trim).collect();
    let [_, label, exclusion, fencing, _, tests] = cells[..] else {
        panic!("not six cells: {line}")
    };
    let stores = label.to_lowercase().split(", ").flat_map(stores).collect();
    let tests = tests.split(", ").map(|test| test.replace('`', "")).collect();
    Row { stores, excludes: exclusion.starts_with("Yes"), fences: fencing == "Yes", tests }
}

/// Returns the stores that one term of the second column stands for.
fn stores(term: &str) -> Vec<Store> {
    let mut stores = all::<Store>();
    stores.retain(|&store| match term {
        "all" => true,
        "remote" => store != Store::Sqlite,
        "any redis" => store.is_redis(),
        "native quorum" => store == Store::Quorum,
        "postgresql" => store.is_postgres(),
        "synchronous" => store == Store::PostgresSync,
        "asynchronous" => store == Store::PostgresAsync,
        _ => term == name(&store),
    });
    assert!(!stores.is_empty(), "no store is called {term:?}");
    stores
}

#[test]
fn every_named_test_exists_and_enforces_its_row() {
    for row in rows() {
        for test in &row.tests {
            let fault = all::<Fault>().into_iter().find(|fault| name(fault) == *test);
            let fault = fault.unwrap_or_else(|| panic!("the campaign has no fault {test:?}"));
            for store in &row.stores {
                let enforced = fault.effect(*store).map(|effect| effect < Effect::Overlap);
                assert_eq!(enforced, Some(row.excludes), "exclusion for {test} on {store:?}");
                assert!(
                    !(row.fences && fault.sets_clock_back(*store)),
                    "fencing for {test} on {store:?}"
                );
            }
        }
    }
}

#[test]
fn every_store_and_fault_has_one_row() {
    let rows = rows();
    for fault in all::<Fault>() {
        for store in all::<Store>().into_iter().filter(|store| fault.effect(*store).is_some()) {
            let lists =
                |row: &&Row| row.stores.contains(&store) && row.tests.contains(&name(&fault));
            assert_eq!(rows.iter().filter(lists).count(), 1, "rows for {fault:?} on {store:?}");
        }
    }
}
