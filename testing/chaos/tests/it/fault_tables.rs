//! Checks the fault tables in `SAFETY.md` against the fault campaign.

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

/// Returns the rows of every store's table.
fn rows() -> Vec<Row> {
    let text = read("SAFETY.md");
    let is_row = |line: &&str| line.starts_with('|');
    let mut rows = Vec::new();
    for section in text.split("\n### ").filter(|section| section.contains("\n| Fault |")) {
        let heading = section.lines().next().expect("a heading");
        let table = section.lines().skip_while(|line| !is_row(line)).take_while(is_row);
        rows.extend(table.skip(2).map(|line| parse(heading, line)));
    }
    rows
}

fn parse(heading: &str, line: &str) -> Row {
    let cells: Vec<_> = line.trim_matches('|').split('|').map(str::trim).collect();
    let (fault, set_ups, exclusion, fencing) = match cells[..] {
        [fault, set_ups, exclusion, fencing, _] => (fault, set_ups, exclusion, fencing),
        [fault, exclusion, fencing, _] => (fault, "All", exclusion, fencing),
        _ => panic!("not four or five cells: {line}"),
    };
    let stores = set_ups.split(", ").flat_map(|set_up| stores(heading, set_up)).copied().collect();
    let tests = tests_of(fault);
    let (excludes, fences) = (exclusion.starts_with("Kept"), fencing == "Kept");
    assert!(excludes || exclusion.starts_with("**Broken**"), "unknown exclusion: {line}");
    assert!(fences || fencing == "By clock", "unknown fencing: {line}");
    Row { stores, excludes, fences, tests }
}

/// Returns the tests that the campaign's README lists for the rows called `fault`.
fn tests_of(fault: &str) -> Vec<String> {
    let readme = read("testing/chaos/README.md");
    let (_, table) = readme.split_once("## Which faults check each row").expect("the heading");
    let (_, tests) = table
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.split_once(" | "))
        .find(|(labels, _)| labels.split("; ").any(|label| label == fault))
        .unwrap_or_else(|| panic!("testing/chaos/README.md lists no test for {fault:?}"));
    tests.trim_end_matches(" |").split(", ").map(|test| test.replace('`', "")).collect()
}

/// Returns the campaign's stores for one set-up in the table under `heading`.
fn stores(heading: &str, set_up: &str) -> &'static [Store] {
    use Store::{
        Acknowledged, Cluster, Pgbouncer, Postgres, PostgresAsync, PostgresSync, Quorum, Redis,
        Sentinel, Sqlite,
    };
    match (heading, set_up) {
        ("PostgreSQL", "All") => &[Postgres, Pgbouncer, PostgresSync, PostgresAsync],
        ("PostgreSQL", "Any connected replica") => &[PostgresSync, PostgresAsync],
        ("PostgreSQL", "Synchronous replica") => &[PostgresSync],
        ("PostgreSQL", "Asynchronous replica") => &[PostgresAsync],
        ("Redis and Valkey", "All") => &[Redis, Sentinel, Acknowledged, Cluster],
        ("Redis and Valkey", "One server") => &[Redis],
        ("Redis and Valkey", "Sentinel") => &[Sentinel],
        ("Redis and Valkey", "Sentinel with `replicas=N`") => &[Acknowledged],
        ("Redis and Valkey", "Cluster") => &[Cluster],
        ("Quorum", "All") => &[Quorum],
        ("SQLite", "All") => &[Sqlite],
        _ => panic!("{heading} has no set-up called {set_up:?}"),
    }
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
                let by_clock =
                    fault.sets_clock_back(*store) || fault.forgets_fencing_tokens(*store);
                assert_eq!(by_clock, !row.fences, "fencing for {test} on {store:?}");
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
