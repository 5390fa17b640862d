//! A scripted stand-in for a Redis server.
//!
//! Use it only for replies that no installable server produces on demand, such as a permanent
//! `NOSCRIPT`, exactly three `LOADING` errors, or a reply of the wrong type. It does not implement
//! keys, expiry or scripts. Test everything else on a [`RedisServer`].
//!
//! [`RedisServer`]: crate::RedisServer

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex};

use crate::acceptor::Acceptor;
use crate::port::ReservedPort;
use crate::resp::{self, Splitter};

/// A reply, encoded in the protocol that the client selected (RESP2 or RESP3).
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Reply {
    /// `-NOSCRIPT no matching script`, given without the dash.
    Error(String),
    /// `+OK`, given without the plus.
    Simple(String),
    /// A string.
    Bulk(Vec<u8>),
    /// A number.
    Int(i64),
    /// A null.
    Null,
    /// A boolean; 1 or 0 in RESP2.
    Bool(bool),
    /// A floating point number; a string in RESP2.
    Double(f64),
    /// A list.
    Array(Vec<Reply>),
    /// Pairs; a flat list in RESP2.
    Map(Vec<(Reply, Reply)>),
    /// An out-of-band message; a list in RESP2.
    Push(Vec<Reply>),
    /// Raw bytes, which may be malformed.
    Raw(Vec<u8>),
    /// Several frames in order, such as a push followed by a reply.
    Sequence(Vec<Reply>),
    /// Sends no reply.
    Silence,
    /// Closes the connection without replying.
    Close,
    /// The default reply: success for HELLO, AUTH, SELECT, CLIENT and PING, and otherwise an error.
    Default,
}

impl Reply {
    /// An error; the first word is its code.
    pub fn error(text: impl Into<String>) -> Self {
        Self::Error(text.into())
    }

    /// Returns a status.
    pub fn simple(text: impl Into<String>) -> Self {
        Self::Simple(text.into())
    }

    /// `+OK`.
    #[must_use]
    pub fn ok() -> Self {
        Self::simple("OK")
    }

    /// Returns a string.
    pub fn bulk(bytes: impl AsRef<[u8]>) -> Self {
        Self::Bulk(bytes.as_ref().to_vec())
    }

    fn encode(&self, version: Version, out: &mut Vec<u8>) {
        let resp3 = version == Version::Resp3;
        let mut line = |text: String| out.extend_from_slice(format!("{text}\r\n").as_bytes());
        match self {
            Self::Error(text) => line(format!("-{text}")),
            Self::Simple(text) => line(format!("+{text}")),
            Self::Int(number) => line(format!(":{number}")),
            Self::Null => line(if resp3 { "_" } else { "$-1" }.to_owned()),
            Self::Bool(value) if resp3 => line(format!("#{}", if *value { 't' } else { 'f' })),
            Self::Bool(value) => line(format!(":{}", i32::from(*value))),
            Self::Double(value) if resp3 => line(format!(",{value}")),
            Self::Double(value) => Self::bulk(value.to_string()).encode(version, out),
            Self::Bulk(bytes) => {
                line(format!("${}", bytes.len()));
                out.extend_from_slice(bytes);
                out.extend_from_slice(b"\r\n");
            }
            Self::Map(pairs) => {
                line(if resp3 {
                    format!("%{}", pairs.len())
                } else {
                    format!("*{}", 2 * pairs.len())
                });
                for (key, value) in pairs {
                    key.encode(version, out);
                    value.encode(version, out);
                }
            }
            Self::Array(elements) | Self::Push(elements) => {
                let push = resp3 && matches!(self, Self::Push(_));
                line(format!("{}{}", if push { '>' } else { '*' }, elements.len()));
                elements.iter().for_each(|element| element.encode(version, out));
            }
            Self::Raw(bytes) => out.extend_from_slice(bytes),
            Self::Sequence(replies) => replies.iter().for_each(|reply| reply.encode(version, out)),
            // These have no encoding, and are handled by the caller.
            Self::Silence | Self::Close | Self::Default => {}
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    Resp2,
    Resp3,
}

type Script = dyn Fn(&[Vec<u8>]) -> Reply + Send + Sync;

/// A running stand-in.
#[derive(Debug)]
pub struct FakeServer {
    port: ReservedPort,
    shared: Arc<Shared>,
    _acceptor: Acceptor,
}

struct Shared {
    script: Box<Script>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    requests: Vec<Vec<Vec<u8>>>,
    streams: Vec<TcpStream>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("state", &self.state).finish_non_exhaustive()
    }
}

impl FakeServer {
    /// Starts a server that passes each command and its arguments to `script`. HELLO, AUTH, SELECT
    /// and CLIENT get the default reply instead.
    ///
    /// # Panics
    ///
    /// Panics if no port is available.
    pub fn start(script: impl Fn(&[Vec<u8>]) -> Reply + Send + Sync + 'static) -> Self {
        Self::start_with_scripted_handshake(move |args| match name(args).as_str() {
            "HELLO" | "AUTH" | "SELECT" | "CLIENT" => Reply::Default,
            _ => script(args),
        })
    }

    /// Starts a server that also passes handshake commands to `script`. See [`Reply::Default`].
    ///
    /// # Panics
    ///
    /// Panics if no port is available.
    pub fn start_with_scripted_handshake(
        script: impl Fn(&[Vec<u8>]) -> Reply + Send + Sync + 'static,
    ) -> Self {
        let port = ReservedPort::random();
        let shared = Arc::new(Shared { script: Box::new(script), state: Mutex::default() });
        let serving = Arc::clone(&shared);
        let acceptor = Acceptor::start(port.port(), move |stream| {
            let shared = Arc::clone(&serving);
            if let Ok(handle) = stream.try_clone() {
                shared.state.lock().expect("not poisoned").streams.push(handle);
                std::thread::spawn(move || serve(&shared, stream));
            }
        });
        Self { port, shared, _acceptor: acceptor }
    }

    /// Returns the URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("redis://{}/0", self.addr())
    }

    /// Returns `127.0.0.1:port`.
    #[must_use]
    pub fn addr(&self) -> String {
        format!("127.0.0.1:{}", self.port.port())
    }

    /// Returns the requests received since the last call, including handshakes.
    ///
    /// # Panics
    ///
    /// Panics if a connection's thread has panicked.
    #[must_use]
    pub fn take_requests(&self) -> Vec<Vec<Vec<u8>>> {
        std::mem::take(&mut self.shared.state.lock().expect("not poisoned").requests)
    }
}

impl Drop for FakeServer {
    fn drop(&mut self) {
        if let Ok(state) = self.shared.state.lock() {
            for stream in &state.streams {
                // It may be closed already.
                let _ = stream.shutdown(Shutdown::Both);
            }
        }
    }
}

fn serve(shared: &Shared, mut stream: TcpStream) {
    let mut version = Version::Resp2;
    let mut splitter = Splitter::default();
    let mut chunk = [0; 4096];
    while let Ok(count) = stream.read(&mut chunk)
        && count > 0
    {
        splitter.push(&chunk[..count]);
        while let Ok(Some(frame)) = splitter.next(resp::request_len) {
            let mut args = resp::request_args(&frame).unwrap_or_default();
            let is_probe = resp::is_script_probe(&args);
            let tag = take_tag(&mut args);
            let reply = if is_probe && version == Version::Resp3 {
                // The handshake finds an empty script cache.
                Reply::error("NOSCRIPT No matching script.")
            } else {
                shared.state.lock().expect("not poisoned").requests.push(args.clone());
                match (shared.script)(&args) {
                    Reply::Default => usual(&args, &mut version),
                    reply => tagged(reply, tag),
                }
            };
            let mut bytes = Vec::new();
            reply.encode(version, &mut bytes);
            if reply == Reply::Close || stream.write_all(&bytes).is_err() {
                // Also closes the handle that is kept for `drop`.
                let _ = stream.shutdown(Shutdown::Both);
                return;
            }
        }
    }
    let _ = stream.shutdown(Shutdown::Both);
}

/// Removes the tag that Fencelock appends to a script call, as its script wrapper would.
fn take_tag(args: &mut Vec<Vec<u8>>) -> Option<Vec<u8>> {
    let is_script = name(args).starts_with("EVAL");
    args.pop_if(|last| is_script && last.len() == 17 && matches!(last[0], b'?' | b'!'))
}

/// Pairs a script's result with its tag. [`Reply::Raw`] sends a reply without one.
fn tagged(reply: Reply, tag: Option<Vec<u8>>) -> Reply {
    let Some(tag) = tag else { return reply };
    match reply {
        Reply::Error(_) | Reply::Push(_) | Reply::Raw(_) | Reply::Silence | Reply::Close => reply,
        Reply::Sequence(all) => {
            Reply::Sequence(all.into_iter().map(|one| tagged(one, Some(tag.clone()))).collect())
        }
        result => Reply::Array(vec![Reply::Bulk(tag), result]),
    }
}

fn usual(args: &[Vec<u8>], version: &mut Version) -> Reply {
    match name(args).as_str() {
        "HELLO" => {
            match args.get(1).map(Vec::as_slice) {
                Some(b"3") => *version = Version::Resp3,
                Some(b"2") => *version = Version::Resp2,
                Some(_) => return Reply::error("NOPROTO unsupported protocol version"),
                None => {}
            }
            let proto = if *version == Version::Resp3 { 3 } else { 2 };
            Reply::Map(vec![
                (Reply::bulk("server"), Reply::bulk("redis")),
                (Reply::bulk("version"), Reply::bulk("7.0.15")),
                (Reply::bulk("proto"), Reply::Int(proto)),
                (Reply::bulk("id"), Reply::Int(1)),
                (Reply::bulk("mode"), Reply::bulk("standalone")),
                (Reply::bulk("role"), Reply::bulk("master")),
                (Reply::bulk("modules"), Reply::Array(Vec::new())),
            ])
        }
        "AUTH" | "SELECT" | "CLIENT" => Reply::ok(),
        "PING" => Reply::simple("PONG"),
        other => Reply::error(format!("ERR unknown command '{other}'")),
    }
}

fn name(args: &[Vec<u8>]) -> String {
    args.first().map(|name| String::from_utf8_lossy(name).to_uppercase()).unwrap_or_default()
}
