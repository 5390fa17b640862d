//! What differs between Unix and Windows: the sockets through which a Rust thread wakes a Python
//! one, and how the exit waits for pending releases.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
use unix as system;
#[cfg(windows)]
use windows as system;

pub(crate) use self::system::{Descriptor, Socket, descriptor, release_at_exit, socket_pair};
