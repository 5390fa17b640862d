//! A TCP proxy that injects network faults at run time.
//!
//! ```text
//! client ──▶ reader ──▶ [delay, hold] ──▶ decide ──▶ writer ──▶ server
//! client ◀── writer ◀── [delay, hold] ◀── decide ◀── reader ◀── server
//! ```
//!
//! It counts RESP commands instead of packets, so a fault can target one command. Counted faults
//! (`cut_after_requests`, `drop_next_replies`, `duplicate_next_request`) and holds apply to the
//! targeted commands. These are all commands except the handshake (HELLO, AUTH, SELECT, CLIENT), or
//! those named with [`Proxy::target_commands`].
//!
//! Like TCP, the proxy never leaves a gap in a stream. Once it has dropped a frame, the connection
//! delivers nothing more in that direction, and [`Proxy::heal`] closes it. A client therefore never
//! receives another request's reply. `CLIENT REPLY OFF` is not supported.
//!
//! A [`Network`] joins the proxies of one client, and starts a fault on all of them at one message.

mod connection;
mod control;
mod links;
mod network;
mod protocol;

use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::acceptor::Acceptor;
use crate::port::ReservedPort;
use crate::process::eventually;
use crate::redis::RedisServer;
use control::{Control, Shared};

pub use network::{Fault, Message, Network};
pub use protocol::Protocol;

/// The timeout for a connection or request to reach the proxy.
const ARRIVE_WITHIN: Duration = Duration::from_secs(10);

/// A proxy for one server, listening on its own port.
#[derive(Debug)]
pub struct Proxy {
    port: ReservedPort,
    url: String,
    shared: Arc<Shared>,
    acceptor: Mutex<Option<Acceptor>>,
}

impl Proxy {
    /// Starts a proxy for `server`. Its URL includes the server's password.
    ///
    /// # Panics
    ///
    /// Panics if no port is available.
    #[must_use]
    pub fn start(server: &RedisServer) -> Self {
        let mut proxy = Self::start_for_addr(&server.addr());
        proxy.url = server.url().replace(&server.addr(), &proxy.addr());
        proxy
    }

    /// Starts a proxy for a `host:port` address.
    ///
    /// # Panics
    ///
    /// Panics if no port is available.
    #[must_use]
    pub fn start_for_addr(upstream: &str) -> Self {
        let port = ReservedPort::random();
        let proxy = Self {
            url: format!("redis://127.0.0.1:{}/0", port.port()),
            port,
            shared: Arc::new(Shared::new(upstream)),
            acceptor: Mutex::new(None),
        };
        proxy.accept();
        proxy
    }

    /// Starts a proxy for a loopback port whose protocol is not RESP. Each read from a socket counts
    /// as one request or reply.
    ///
    /// # Panics
    ///
    /// Panics if no port is available.
    #[must_use]
    pub fn before_stream(port: u16) -> Self {
        let proxy = Self::start_for_addr(&format!("127.0.0.1:{port}"));
        proxy.shared.change(|control| control.protocol = Protocol::Stream);
        proxy
    }

    /// Returns the URL that reaches the server through the proxy.
    #[must_use]
    pub fn url(&self) -> String {
        self.url.clone()
    }

    /// Returns the port on which the proxy listens.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port.port()
    }

    /// Returns `127.0.0.1:port`.
    #[must_use]
    pub fn addr(&self) -> String {
        format!("127.0.0.1:{}", self.port.port())
    }

    /// Selects the commands that counted faults, holds and [`Proxy::requests`] apply to. An empty
    /// list selects all commands except the handshake.
    pub fn target_commands(&self, commands: &[&str]) {
        let aim = commands.iter().map(|name| name.to_uppercase()).collect();
        self.shared.change(|control| control.aim = aim);
    }

    /// Delays every request. The delays of pipelined requests overlap. Zero removes the delay.
    pub fn delay_requests(&self, by: Duration) {
        self.shared.change(|control| control.requests_lane.delay = by);
    }

    /// Delays every reply and push. Zero removes the delay.
    pub fn delay_replies(&self, by: Duration) {
        self.shared.change(|control| control.replies_lane.delay = by);
    }

    /// Accepts connections and requests but forwards nothing, including on open connections.
    pub fn blackhole(&self) {
        self.shared.change(|control| control.blackhole = true);
    }

    /// Forwards requests and drops all replies.
    pub fn drop_replies(&self) {
        self.shared.change(|control| control.drop_replies = true);
    }

    /// Closes all open connections. New connections are still accepted.
    pub fn cut(&self) {
        self.shared.change(Control::close_all);
    }

    /// Refuses new connections (`ECONNREFUSED`) until [`Proxy::accept`] or [`Proxy::heal`]; those
    /// that are open stay.
    ///
    /// # Panics
    ///
    /// Panics if the thread that accepts has panicked.
    pub fn refuse(&self) {
        // Dropping the acceptor closes its listener.
        self.acceptor.lock().expect("not poisoned").take();
    }

    /// Accepts new connections again.
    ///
    /// # Panics
    ///
    /// Panics if the port was taken by a process outside of the testkit.
    pub fn accept(&self) {
        let mut acceptor = self.acceptor.lock().expect("not poisoned");
        if acceptor.is_none() {
            let shared = Arc::clone(&self.shared);
            *acceptor =
                Some(Acceptor::start(self.port.port(), move |client| open(&shared, client)));
        }
    }

    /// Closes a connection once the server has executed the `count`-th request from now. Its reply
    /// is lost, and later requests are not forwarded.
    pub fn cut_after_requests(&self, count: u64) {
        self.shared.change(|control| control.cut_in = count);
    }

    /// Makes the connection that carries the `count`-th request from now silent in both directions,
    /// starting with that request. Every request counts, whether or not it is targeted.
    pub fn silence_at_request(&self, count: u64) {
        self.shared.change(|control| (control.silence_in, control.forwards_last) = (count, false));
    }

    /// Works like [`Proxy::silence_at_request`], but the server still receives that request.
    pub fn silence_after_request(&self, count: u64) {
        self.shared.change(|control| (control.silence_in, control.forwards_last) = (count, true));
    }

    /// Returns whether one of those two faults has occurred.
    #[must_use]
    pub fn has_silenced(&self) -> bool {
        self.shared.look(|control| control.has_silenced)
    }

    /// Replaces `port` in replies with the port of `proxy`, so that a client which follows a
    /// Sentinel or a cluster's slot map connects through that proxy.
    ///
    /// # Panics
    ///
    /// Panics if the two ports differ in length.
    pub fn announce(&self, port: u16, proxy: &Self) {
        let (port, own) = (port.to_string(), proxy.port.port().to_string());
        assert_eq!(port.len(), own.len(), "a reply must keep its length");
        self.shared.change(|control| control.ports.push((port, own)));
    }

    /// Drops the replies to the next `count` requests, and all later replies on their connections.
    pub fn drop_next_replies(&self, count: u64) {
        self.shared.change(|control| control.swallow_left = count);
    }

    /// Sends the next request twice and returns only the second reply, as if the driver had resent
    /// it after a lost reply.
    pub fn duplicate_next_request(&self) {
        self.shared.change(|control| control.double_left += 1);
    }

    /// Holds requests in order. A held request is forwarded on release, even if its client has
    /// disconnected.
    pub fn hold_requests(&self) {
        self.shared.change(|control| control.requests_lane.holding = true);
    }

    /// Forwards the held requests.
    pub fn release_requests(&self) {
        self.shared.change(|control| control.requests_lane.holding = false);
    }

    /// Holds replies and pushes. The server still executes the requests.
    pub fn hold_replies(&self) {
        self.shared.change(|control| control.replies_lane.holding = true);
    }

    /// Delivers the replies that were held.
    pub fn release_replies(&self) {
        self.shared.change(|control| control.replies_lane.holding = false);
    }

    /// Removes all faults, and closes the connections on which a frame was dropped.
    ///
    /// # Panics
    ///
    /// Panics under the same conditions as [`Proxy::accept`].
    pub fn heal(&self) {
        self.shared.change(Control::heal);
        self.accept();
    }

    /// Returns the number of targeted requests received, whether or not they were forwarded.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.shared.look(|control| control.requests)
    }

    /// Returns the number of connections accepted.
    #[must_use]
    pub fn connections(&self) -> u64 {
        self.shared.look(|control| control.connections)
    }

    /// Returns the number of open connections.
    #[must_use]
    pub fn live_connections(&self) -> usize {
        self.shared.look(|control| control.live.len())
    }

    /// Returns the number of connections with a held request.
    #[must_use]
    pub fn held_requests(&self) -> u64 {
        self.shared.look(|control| control.requests_lane.held)
    }

    /// Returns the number of connections with a held reply.
    #[must_use]
    pub fn held_replies(&self) -> u64 {
        self.shared.look(|control| control.replies_lane.held)
    }

    /// Waits until `count` connections have a held request.
    ///
    /// # Panics
    ///
    /// Panics if they do not arrive in time.
    #[track_caller]
    pub fn wait_for_held_requests(&self, count: u64) {
        eventually(ARRIVE_WITHIN, &format!("{count} requests are held"), || {
            self.held_requests() >= count
        });
    }

    /// Waits until `count` connections have a held reply.
    ///
    /// # Panics
    ///
    /// Panics if they do not arrive in time.
    #[track_caller]
    pub fn wait_for_held_replies(&self, count: u64) {
        eventually(ARRIVE_WITHIN, &format!("{count} replies are held"), || {
            self.held_replies() >= count
        });
    }

    /// Waits until `count` requests have arrived since the proxy started.
    ///
    /// # Panics
    ///
    /// Panics if they do not arrive in time.
    #[track_caller]
    pub fn wait_for_requests(&self, count: u64) {
        eventually(ARRIVE_WITHIN, &format!("{count} requests have arrived"), || {
            self.requests() >= count
        });
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.refuse();
        self.cut();
    }
}

/// Connects a new client to the server, or closes it if the server is down.
fn open(shared: &Arc<Shared>, client: TcpStream) {
    shared.change(|control| control.connections += 1);

    let mut link = None;
    if let Some(member) = shared.look(|control| control.member.clone()) {
        let Some(admitted) = member.admit() else { return };
        link = Some(admitted);
    }

    if let Ok(server) = TcpStream::connect(&shared.upstream) {
        // Fails only when the process is out of descriptors; the client then sees a close.
        let _ = connection::run(shared, link.as_ref(), client, server);
    }
}
