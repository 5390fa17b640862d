//! Joins two sockets over the loopback interface, because Windows has no `socketpair`.
//!
//! They use UDP. Windows can close an idle TCP connection while the machine sleeps, even on
//! loopback, and a task would then not be told that the same sleep has cost it its lock.

use std::{
    io::{self, ErrorKind, Read, Write},
    net::{Ipv4Addr, Shutdown, UdpSocket},
    os::windows::io::{AsRawSocket as _, RawSocket},
};

/// One end of a pair, with the methods of a `UnixStream` that the binding uses.
pub(crate) struct Socket(UdpSocket);

/// Returns the reading and writing ends of a connection. Both block.
pub(crate) fn socket_pair() -> io::Result<(Socket, Socket)> {
    let reader = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    let writer = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;

    // From now on, the system discards datagrams from any other address.
    reader.connect(writer.local_addr()?)?;
    writer.connect(reader.local_addr()?)?;

    discard_received(&reader)?;
    Ok((Socket(reader), Socket(writer)))
}

/// Discards what other programs have sent before the socket was connected.
fn discard_received(socket: &UdpSocket) -> io::Result<()> {
    /// A shorter buffer would turn a long datagram into an error.
    const LARGEST_DATAGRAM: usize = 65_535;

    socket.set_nonblocking(true)?;
    let mut buffer = vec![0; LARGEST_DATAGRAM];
    loop {
        match socket.recv(&mut buffer) {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) => return Err(error),
        }
    }
    socket.set_nonblocking(false)
}

/// Returns the number by which Python knows the socket.
pub(crate) fn descriptor(socket: &Socket) -> RawSocket {
    socket.0.as_raw_socket()
}

impl Socket {
    pub(crate) fn set_nonblocking(&self, is_nonblocking: bool) -> io::Result<()> {
        self.0.set_nonblocking(is_nonblocking)
    }

    /// Sends an empty datagram, which the other end reads as it would the end of a stream.
    pub(crate) fn shutdown(&self, _: Shutdown) -> io::Result<()> {
        self.0.send(&[]).map(drop)
    }
}

impl Read for &Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.recv(buffer)
    }
}

impl Write for &Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
