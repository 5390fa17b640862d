//! Connects two sockets over the loopback interface, because Windows has no `socketpair`.
//!
//! Any local process can connect to the listener during the moment that it exists.

use std::{
    io::{self, ErrorKind},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

/// How long to wait for a connection that a firewall or a proxy may have diverted.
const ACCEPT_LIMIT: Duration = Duration::from_secs(10);
const ACCEPT_INTERVAL: Duration = Duration::from_micros(100);

/// Returns the reading and writing ends of a connection. Both block.
pub(crate) fn socket_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    connect_through(&listener)
}

fn connect_through(listener: &TcpListener) -> io::Result<(TcpStream, TcpStream)> {
    let writer = TcpStream::connect(listener.local_addr()?)?;
    // A wakeup is one byte, which must not wait for the acknowledgement of the one before.
    writer.set_nodelay(true)?;

    let reader = accept_from(listener, writer.local_addr()?, ACCEPT_LIMIT)?;
    Ok((reader, writer))
}

/// Accepts the connection from `peer`, and closes any that came before it.
fn accept_from(listener: &TcpListener, peer: SocketAddr, limit: Duration) -> io::Result<TcpStream> {
    listener.set_nonblocking(true)?;

    let start = Instant::now();
    loop {
        match listener.accept() {
            Ok((socket, address)) if address == peer => {
                // The socket has inherited the listener's mode.
                socket.set_nonblocking(false)?;
                return Ok(socket);
            }
            Ok(_stranger) => {}
            Err(error) => match error.kind() {
                ErrorKind::WouldBlock => thread::sleep(ACCEPT_INTERVAL),
                // A stranger has connected and left again.
                ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset => {}
                _ => return Err(error),
            },
        }

        if start.elapsed() >= limit {
            let message = "fencelock could not connect to itself; allow connections to 127.0.0.1";
            return Err(io::Error::new(ErrorKind::TimedOut, message));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    fn listener() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    fn next_byte(mut reader: &TcpStream) -> u8 {
        let mut byte = [0];
        reader.read_exact(&mut byte).unwrap();
        byte[0]
    }

    #[test]
    fn reader_gets_what_the_writer_sends() {
        let (reader, mut writer) = socket_pair().unwrap();

        writer.write_all(&[1]).unwrap();

        assert_eq!(next_byte(&reader), 1);
    }

    #[test]
    fn strangers_that_connect_first_are_passed_over() {
        let (listener, address) = listener();
        drop(TcpStream::connect(address).unwrap());
        let mut stranger = TcpStream::connect(address).unwrap();
        stranger.write_all(&[2]).unwrap();

        let (reader, mut writer) = connect_through(&listener).unwrap();
        writer.write_all(&[1]).unwrap();

        assert_eq!(next_byte(&reader), 1);
    }

    #[test]
    fn connection_that_never_arrives_is_an_error() {
        let (listener, address) = listener();
        let _stranger = TcpStream::connect(address).unwrap();

        // No connection comes from the listener's own address.
        let error = accept_from(&listener, address, Duration::from_millis(10)).unwrap_err();

        assert_eq!(error.kind(), ErrorKind::TimedOut);
    }
}
