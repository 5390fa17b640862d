//! Tests each fault of a network between raw clients and a real server.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use fencelock_testkit::proxy::{Fault, Message, Network, Protocol};
use fencelock_testkit::{RedisServer, eventually};
use redis::Commands;

/// How long to wait before concluding that no reply is coming.
const SILENCE: Duration = Duration::from_millis(60);
const TIMEOUT: Duration = Duration::from_secs(10);

/// A server behind a network whose fault starts at the second `INCR`. The first has been answered.
struct Fixture {
    server: RedisServer,
    network: Network,
    old: TcpStream,
}

impl Fixture {
    fn new(fault: Fault) -> Self {
        let server = RedisServer::start();
        let message = Message { server: 0, label: "INCR".to_owned(), occurrence: 2 };
        let mut network = Network::failing_at(message, fault);
        network.front(server.port(), Protocol::Resp);

        let mut old = connect(&network);
        send(&mut old, "INCR k\r\n");
        expect(&mut old, ":1\r\n");
        Self { server, network, old }
    }

    fn start_fault(&mut self) {
        send(&mut self.old, "INCR k\r\n");
        eventually(TIMEOUT, "the fault starts", || self.network.fault_age().is_some());
    }

    fn value(&self) -> i64 {
        self.server.connect().get("k").expect("the server answers")
    }

    fn await_value(&self, value: i64) {
        eventually(TIMEOUT, "the request is executed", || self.value() == value);
    }
}

fn connect(network: &Network) -> TcpStream {
    TcpStream::connect(network.proxies()[0].addr()).expect("connects")
}

fn send(stream: &mut TcpStream, text: &str) {
    stream.write_all(text.as_bytes()).expect("sent");
}

#[track_caller]
fn expect(stream: &mut TcpStream, text: &str) {
    let mut reply = vec![0; text.len()];
    stream.set_read_timeout(Some(TIMEOUT)).expect("set");
    stream.read_exact(&mut reply).expect("answered");
    assert_eq!(String::from_utf8_lossy(&reply), text);
}

fn read(stream: &mut TcpStream, within: Duration) -> Result<usize, ErrorKind> {
    stream.set_read_timeout(Some(within)).expect("set");
    stream.read(&mut [0; 64]).map_err(|error| error.kind())
}

#[test]
fn messages_are_numbered_by_server_and_label() {
    let server = RedisServer::start();
    let mut network = Network::healthy();
    let ports = [(); 2].map(|()| network.front(server.port(), Protocol::Resp));

    for port in ports {
        let mut client = TcpStream::connect(("127.0.0.1", port)).expect("connects");
        send(&mut client, "PING\r\nCLIENT SETNAME a\r\nPING\r\n");
        expect(&mut client, "+PONG\r\n+OK\r\n+PONG\r\n");
    }

    let messages: Vec<_> = network.messages().iter().map(Message::to_string).collect();
    assert_eq!(messages, ["0:PING:1", "0:PING:2", "1:PING:1", "1:PING:2"]);
}

#[test]
fn late_requests_are_delivered_one_at_a_time() {
    let mut fixture = Fixture::new(Fault::Late);
    fixture.start_fault();
    send(&mut fixture.old, "INCR k\r\n");
    eventually(TIMEOUT, "both requests are held", || fixture.network.held() == 2);

    let mut new = connect(&fixture.network);
    send(&mut new, "GET k\r\n");
    expect(&mut new, "$1\r\n1\r\n");

    for occurrence in [2, 3] {
        let message = fixture.network.deliver_next().expect("a request is held");

        assert_eq!(message.occurrence, occurrence);
        fixture.await_value(i64::try_from(occurrence).expect("small"));
        assert_eq!(read(&mut fixture.old, SILENCE), Err(ErrorKind::WouldBlock));
        assert_eq!(Ok(fixture.value()), i64::try_from(occurrence));
    }

    fixture.network.resume();
    expect(&mut fixture.old, ":2\r\n:3\r\n");
}

#[test]
fn outage_stalls_new_connections() {
    let length = Duration::from_millis(300);
    let mut fixture = Fixture::new(Fault::Outage(length));
    let start = Instant::now();
    fixture.start_fault();

    let mut new = connect(&fixture.network);
    send(&mut new, "GET k\r\n");

    expect(&mut new, "$1\r\n1\r\n");
    assert!(start.elapsed() >= length);
}

#[test]
fn reset_follows_the_execution() {
    let mut fixture = Fixture::new(Fault::Reset);

    fixture.start_fault();

    assert_eq!(read(&mut fixture.old, TIMEOUT), Err(ErrorKind::ConnectionReset));
    assert_eq!(fixture.value(), 2);
}

#[test]
fn silent_connection_carries_only_the_first_message() {
    let mut fixture = Fixture::new(Fault::Silent);

    fixture.start_fault();
    send(&mut fixture.old, "INCR k\r\n");
    fixture.network.resume();

    fixture.await_value(2);
    assert_eq!(read(&mut fixture.old, SILENCE), Err(ErrorKind::WouldBlock));
    assert_eq!(fixture.value(), 2);
}

#[test]
fn refused_connections_are_closed_at_once() {
    let mut fixture = Fixture::new(Fault::Refused(Duration::from_secs(3600)));
    fixture.start_fault();

    let mut new = connect(&fixture.network);

    assert_eq!(read(&mut new, TIMEOUT), Ok(0));
}
