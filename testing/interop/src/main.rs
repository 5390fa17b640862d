//! Runs the full matrix and prints the results, or writes them to the README with `--write`.
//!
//! Other arguments select the peers whose names contain one of them.

use fencelock_interop::{
    checks::{Check, Iterations},
    fixture::Fixture,
    peers::{BuildStatus, PEERS, Peer},
    report::{self, Row},
};

fn main() {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let write = matches!(&words[..], [word] if word == "--write");
    let is_asked =
        |peer: &&Peer| write || words.is_empty() || words.iter().any(|w| peer.name.contains(w));
    let peers: Vec<_> = PEERS.iter().filter(is_asked).collect();
    if peers.is_empty() {
        eprintln!("testing/interop/run takes nothing, --write, or words of the names of peers");
        std::process::exit(64);
    }
    // Peers run in parallel, because each has its own server and mostly waits.
    let rows: Vec<(Row, String)> = std::thread::scope(|scope| {
        let rows: Vec<_> = peers.into_iter().map(|peer| scope.spawn(move || row(peer))).collect();
        rows.into_iter().map(|row| row.join().expect("all checks hold")).collect()
    });
    let server = rows.iter().map(|(_, server)| server.clone()).max().unwrap_or_default();
    let rows: Vec<Row> = rows.into_iter().map(|(row, _)| row).collect();
    if write {
        report::write(&server, &rows);
    } else {
        print!("{}", report::table(&server, &rows));
    }
}

/// Runs all checks for `peer`. Also returns the server version, which is empty if the peer was
/// skipped.
fn row(peer: &'static Peer) -> (Row, String) {
    if let BuildStatus::Skipped(why) = peer.build() {
        return (Row { peer, result: Err(why) }, String::new());
    }
    let fixture = Fixture::start(peer);
    let driver = fixture.driver();
    let version = format!("{} {}", driver.library, driver.version);
    let outcomes = Check::ALL.map(|check| {
        eprintln!("{}: {}", peer.name, check.title());
        check.make(&fixture, Iterations::WHOLE)
    });
    (Row { peer, result: Ok((version, outcomes.to_vec())) }, fixture.server_version())
}
