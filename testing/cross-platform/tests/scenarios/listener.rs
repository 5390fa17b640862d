//! Accepts connections from the programs of a test, without outwaiting one that has ended.

use std::{
    io::ErrorKind,
    net::{TcpListener, TcpStream},
};

use fencelock_testkit::{Process, eventually};

use crate::programs::LIMIT;

pub(crate) struct Listener(TcpListener);

impl Listener {
    pub(crate) fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        Self(listener)
    }

    pub(crate) fn address(&self) -> String {
        self.0.local_addr().unwrap().to_string()
    }

    /// Returns the next connection, or `None` once one of the processes has ended.
    pub(crate) fn accept(&self, processes: &mut [Process]) -> Option<TcpStream> {
        let mut accepted = None;
        eventually(LIMIT, "a program connects or ends", || {
            match self.0.accept() {
                Ok((stream, _)) => accepted = Some(stream),
                Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
            }
            accepted.is_some() || processes.iter_mut().any(|process| process.exited().is_some())
        });

        let stream = accepted?;
        stream.set_read_timeout(Some(LIMIT)).unwrap();
        Some(stream)
    }
}
