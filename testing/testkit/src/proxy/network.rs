//! Joins the proxies of one client, so that a fault can start on all of them at a chosen message.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::links::{Links, Member};
use super::{Protocol, Proxy};

/// A network fault that starts at one message. The *old* connections are those that are open then.
///
/// No fault reorders the bytes of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// Holds the message, and all later traffic on the old connections. New connections work.
    Late,
    /// Works like `Late`, but new connections also stall for this long.
    Outage(Duration),
    /// Forwards the message, loses its reply and resets its connection.
    Reset,
    /// Forwards the message, after which the old connections never carry anything again.
    Silent,
    /// Works like `Silent`, but also closes new connections at once for this long.
    Refused(Duration),
}

/// Identifies a request, in a way that other servers' traffic and other kinds of request do not shift.
///
/// It is displayed as `SERVER:LABEL:OCCURRENCE`, such as `0:WAIT:1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The index of the server, in the order of the calls to [`Network::front`].
    pub server: usize,
    /// The Redis command, with the start of a script's hash, or the verbs of the SQL statements.
    pub label: String,
    /// The position among that server's requests with this label, starting at 1.
    pub occurrence: usize,
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.server, self.label, self.occurrence)
    }
}

/// The proxies between one client and its servers. Dropping it closes their connections.
#[derive(Debug)]
pub struct Network {
    links: Arc<Links>,
    proxies: Vec<Proxy>,
}

impl Network {
    /// Creates a network that only records messages.
    #[must_use]
    pub fn healthy() -> Self {
        Self { links: Arc::new(Links::new(None)), proxies: Vec::new() }
    }

    /// Creates a network in which `fault` starts at `message`.
    #[must_use]
    pub fn failing_at(message: Message, fault: Fault) -> Self {
        Self { links: Arc::new(Links::new(Some((message, fault)))), proxies: Vec::new() }
    }

    /// Starts a proxy for a loopback port, and returns the proxy's port.
    ///
    /// # Panics
    ///
    /// Panics if no port is available.
    pub fn front(&mut self, port: u16, protocol: Protocol) -> u16 {
        let proxy = Proxy::start_for_addr(&format!("127.0.0.1:{port}"));
        let member = Member::new(&self.links, self.proxies.len());
        proxy.shared.change(|control| {
            control.protocol = protocol;
            control.member = Some(member);
        });

        let own_port = proxy.port();
        self.proxies.push(proxy);
        own_port
    }

    /// Returns the proxies, in the order of the calls to [`Network::front`].
    #[must_use]
    pub fn proxies(&self) -> &[Proxy] {
        &self.proxies
    }

    /// Returns the messages that the client has sent, whether or not they were forwarded.
    #[must_use]
    pub fn messages(&self) -> Vec<Message> {
        self.links.messages()
    }

    /// Returns how long ago the fault started, or `None` if it has not.
    #[must_use]
    pub fn fault_age(&self) -> Option<Duration> {
        self.links.fault_age()
    }

    /// Returns the number of held messages.
    #[must_use]
    pub fn held(&self) -> usize {
        self.links.held()
    }

    /// Forwards the oldest held message, and waits briefly for the server's reply, which stays held.
    /// Returns `None` if no message is held.
    #[must_use]
    pub fn deliver_next(&self) -> Option<Message> {
        self.links.deliver_next()
    }

    /// Forwards everything that is held, and stops holding the old connections' traffic.
    pub fn resume(&self) {
        self.links.resume();
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.links.close();
    }
}
