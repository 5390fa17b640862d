//! Runs `windows_conformance`, and controls the servers for it. Each case opens a connection, on
//! which it receives a server's URL and then a line in reply to each of its own.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
    thread,
    time::Duration,
};

use fencelock_testkit::{Postgres, Process, RedisServer};

use crate::{
    listener::Listener,
    programs::{built, succeed, wine},
};

/// Runs the cases of one module, and calls `serve` for each.
fn assert_conforms(module: &str, serve: impl Fn(&TcpStream) + Sync) {
    let listener = Listener::new();
    let mut command = wine(built("WINDOWS_CONFORMANCE"));
    command.args([module, "--test-threads=2"]).env("SERVERS", listener.address());
    let mut suite = [Process::spawn(command)];

    thread::scope(|scope| {
        while let Some(case) = listener.accept(&mut suite) {
            let serve = &serve;
            scope.spawn(move || serve(&case));
        }
    });

    let output = succeed(&mut suite[0]);
    let summary = output.trim_end().lines().last().unwrap();
    println!("{module} {summary}");
    assert!(!summary.contains(" 0 passed"), "{output}");
    assert!(summary.contains(" 0 ignored"), "{output}");
}

fn answer(mut case: &TcpStream, url: &str, reply_to: impl Fn(&str) -> String) {
    case.write_all(format!("{url}\n").as_bytes()).unwrap();

    for request in BufReader::new(case).lines() {
        let reply = reply_to(&request.unwrap());
        case.write_all(format!("{reply}\n").as_bytes()).unwrap();
    }
}

#[test]
#[ignore = "needs Wine"]
fn windows_conforms_on_redis() {
    assert_conforms("on_redis::", |case| {
        let server = RedisServer::builder().clock().start();
        answer(case, &server.url(), |nanos| {
            server.clock().advance(Duration::from_nanos(nanos.parse().unwrap()));
            String::new()
        });
    });
}

#[test]
#[ignore = "needs Wine"]
fn windows_conforms_on_postgres() {
    let server = Postgres::start();

    assert_conforms("on_postgres::", |case| answer(case, &server.url(), |sql| server.sql(sql)));
}
