//! Controls a server through the Linux test that owns it, with one line for each request and reply.

use std::{
    cell::RefCell,
    env,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
};

pub(crate) struct Remote(RefCell<BufReader<TcpStream>>);

impl Remote {
    /// Asks for a server, and returns its URL too.
    pub(crate) fn open() -> (Self, String) {
        let address = env::var("SERVERS").expect("testing/cross-platform/run starts this program");
        let stream = TcpStream::connect(address).expect("the Linux test listens");

        let remote = Self(RefCell::new(BufReader::new(stream)));
        let url = remote.reply();
        (remote, url)
    }

    pub(crate) fn ask(&self, request: &str) -> String {
        let line = format!("{request}\n");
        self.0.borrow_mut().get_mut().write_all(line.as_bytes()).expect("the Linux test reads");
        self.reply()
    }

    fn reply(&self) -> String {
        let line = (&mut *self.0.borrow_mut()).lines().next();
        line.expect("the Linux test replies").expect("the reply is text")
    }
}
