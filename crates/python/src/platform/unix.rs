//! The platform's interface on Unix.

use std::{
    io,
    os::{
        fd::{AsRawFd as _, RawFd},
        unix::net::UnixStream,
    },
};

use pyo3::prelude::*;

pub(crate) type Socket = UnixStream;
pub(crate) type Descriptor = RawFd;

/// Returns the reading and writing ends of a connection. Both block.
pub(crate) fn socket_pair() -> io::Result<(Socket, Socket)> {
    UnixStream::pair()
}

/// Returns the number by which Python knows the socket.
pub(crate) fn descriptor(socket: &Socket) -> Descriptor {
    socket.as_raw_fd()
}

/// Does nothing, because the library's own exit hook waits for pending releases.
pub(crate) fn release_at_exit(_py: Python<'_>) -> PyResult<()> {
    Ok(())
}
