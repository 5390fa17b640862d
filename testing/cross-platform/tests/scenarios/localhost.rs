//! `localhost`, with a server that listens only on IPv4.
//!
//! Windows takes 2 s to refuse a connection to `::1`, but Wine refuses at once. As an imitation,
//! these tests listen there with a full backlog, so that Linux leaves each attempt unanswered.

use std::{
    io::ErrorKind,
    net::{Ipv6Addr, TcpListener, TcpStream},
    time::Duration,
};

use fencelock_testkit::{Postgres, RedisServer};

use crate::programs::Driver;

/// Silences the port on `::1` until the result is dropped.
fn silence_ipv6(port: u16) -> (TcpListener, TcpStream) {
    let listener = TcpListener::bind((Ipv6Addr::LOCALHOST, port)).unwrap();
    let address = listener.local_addr().unwrap();
    rustix::net::listen(&listener, 0).unwrap();
    let occupant = TcpStream::connect(address).unwrap();

    let next = TcpStream::connect_timeout(&address, Duration::from_secs(2));
    assert_eq!(next.unwrap_err().kind(), ErrorKind::TimedOut);
    (listener, occupant)
}

fn assert_first_try_succeeds(url: &str, port: u16) {
    let store = url.replace("127.0.0.1", "localhost");
    let _silence = silence_ipv6(port);
    assert_eq!(Driver::start(&store, "resolve").fact("first"), "::1");

    assert_eq!(Driver::start(&store, "try").fact("outcome"), "granted");
}

#[test]
#[ignore = "needs Wine"]
fn try_lock_reaches_redis_on_ipv4() {
    let server = RedisServer::start();

    assert_first_try_succeeds(&server.url(), server.port());
}

#[test]
#[ignore = "needs Wine"]
fn try_lock_reaches_postgres_on_ipv4() {
    let server = Postgres::start();

    assert_first_try_succeeds(&server.url(), server.port());
}
