//! Renders the results table in `README.md`, and checks that it lists every peer.

use std::{fs, path::PathBuf};

use crate::{
    checks::{Check, Outcome},
    peers::{PEERS, Peer},
};

/// The results for one peer.
#[derive(Debug)]
pub struct Row {
    /// The peer under test.
    pub peer: &'static Peer,
    /// The library's name and version with each check's outcome, or the reason for skipping.
    pub result: Result<(String, Vec<Outcome>), String>,
}

/// Returns `readme` with its results table replaced.
///
/// # Panics
/// Panics if the table's markers are missing.
#[must_use]
pub fn with_table(readme: &str, server: &str, rows: &[Row]) -> String {
    let (before, rest) = readme.split_once(BEGIN).expect("the start marker");
    let (_, after) = rest.split_once(END).expect("the end marker");
    format!("{before}{BEGIN}\n{}\n{END}{after}", table(server, rows))
}

/// Returns the header row.
#[must_use]
pub fn heads() -> String {
    let checks: Vec<&str> = Check::ALL.iter().map(|check| check.title()).collect();
    format!("| peer | our dialect, key | version | {} |", checks.join(" | "))
}

/// Returns the first two cells of a peer's row, which do not depend on the results.
#[must_use]
pub fn beginning(peer: &Peer) -> String {
    format!("| {} ({}) | {}, `{}` |", peer.name, peer.language, peer.dialect, peer.key)
}

/// Returns the differences between the README's table and [`PEERS`].
#[must_use]
pub fn stale(readme: &str) -> Vec<String> {
    let lines: Vec<&str> = readme.lines().collect();
    let mut stale = Vec::new();
    if !lines.contains(&heads().as_str()) {
        stale.push(format!("its heads are not {}", heads()));
    }
    for peer in PEERS {
        if !lines.iter().any(|line| line.starts_with(&beginning(peer))) {
            stale.push(format!("it has no row {}", beginning(peer)));
        }
    }
    // The two extra lines are the header and its separator.
    let rows = lines.iter().filter(|line| line.starts_with('|')).count();
    if rows != PEERS.len() + 2 {
        stale.push(format!("it has {} lines for {} peers", rows.saturating_sub(2), PEERS.len()));
    }
    stale
}

/// Returns the path of the README.
#[must_use]
pub fn path() -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/README.md"))
}

/// Writes the table into the README.
///
/// # Panics
/// Panics if the file cannot be read or written.
pub fn write(server: &str, rows: &[Row]) {
    let readme = fs::read_to_string(path()).expect("the README");
    fs::write(path(), with_table(&readme, server, rows)).expect("it can be written");
}

/// Renders the server version and the results table.
#[must_use]
pub fn table(server: &str, rows: &[Row]) -> String {
    let mut text = format!("Server: {server}. Times are medians from release to grant.\n\n");
    text += &format!("{}\n{}\n", heads(), "|---".repeat(3 + Check::ALL.len()) + "|");
    for row in rows {
        text += &line(row);
    }
    text
}

/// Renders one row.
#[must_use]
pub fn line(row: &Row) -> String {
    let cells = match &row.result {
        Ok((version, outcomes)) => {
            let mut cells = vec![version.clone()];
            cells.extend(outcomes.iter().map(cell));
            cells
        }
        Err(why) => {
            let mut cells = vec![format!("skipped: {why}")];
            cells.resize(1 + Check::ALL.len(), "-".to_owned());
            cells
        }
    };
    format!("{} {} |\n", beginning(row.peer), cells.join(" | "))
}

fn cell(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Holds => "ok".to_owned(),
        Outcome::Woken(latency) => format!("ok, {:.1} ms", latency.as_secs_f64() * 1e3),
    }
}

const BEGIN: &str = "<!-- matrix: testing/interop/run --write -->";
const END: &str = "<!-- end of matrix -->";
