//! The four threads of one proxied connection.
//!
//! Each direction has a reader, a queue and a writer, so a delayed or held frame does not block the
//! next from arriving. The queues are unbounded, because tests send little data.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Instant;

use super::control::{Deliver, Direction, Forward, Shared};
use super::links::{Link, Passage};
use super::protocol::FrameLength;
use crate::resp::{self, Splitter};

/// A frame, or the end of its stream.
struct Arrival {
    at: Instant,
    frame: Option<Vec<u8>>,
}

/// Forwards frames between two sockets until either end or the proxy closes them. The connection
/// has a link if its proxy belongs to a network.
pub(super) fn run(
    shared: &Arc<Shared>,
    link: Option<&Link>,
    client: TcpStream,
    server: TcpStream,
) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (client_in, client_out) = (client.try_clone()?, client.try_clone()?);
    let (server_in, server_out) = (server.try_clone()?, server.try_clone()?);
    let id = shared.change(|control| {
        let id = control.connections;
        control.open(id, client, server);
        id
    });
    let (requests, requests_out) = channel();
    let (replies, replies_out) = channel();
    let [counting, forwarding, delivering] = [(); 3].map(|()| Arc::clone(shared));
    let [request_link, reply_link, forward_link, deliver_link] = [(); 4].map(|()| link.cloned());
    let protocol = shared.look(|control| control.protocol);

    let see_request = move |frame: Option<&[u8]>| {
        if let Some(frame) = frame {
            counting.change(|control| control.count_request(&resp::request_name(frame)));
        }
        if let Some(link) = &request_link {
            link.see_request(frame.and_then(|frame| protocol.label(frame)));
        }
    };
    let see_reply = move |_: Option<&[u8]>| {
        if let Some(link) = &reply_link {
            link.see_reply();
        }
    };

    std::thread::spawn(move || read(client_in, protocol.request_len(), &requests, see_request));
    std::thread::spawn(move || {
        forward(&forwarding, id, forward_link.as_ref(), server_out, &requests_out);
    });
    std::thread::spawn(move || read(server_in, protocol.reply_len(), &replies, see_reply));
    std::thread::spawn(move || {
        deliver(&delivering, id, deliver_link.as_ref(), client_out, &replies_out);
    });
    Ok(())
}

/// Splits a stream into frames, and finally queues an end-of-stream marker.
fn read(
    mut stream: TcpStream,
    len: FrameLength,
    queue: &Sender<Arrival>,
    seen: impl Fn(Option<&[u8]>),
) {
    let mut splitter = Splitter::default();
    let mut chunk = [0; 16 * 1024];
    loop {
        match splitter.next(len) {
            Ok(Some(frame)) => {
                seen(Some(&frame));
                if queue.send(Arrival { at: Instant::now(), frame: Some(frame) }).is_err() {
                    return;
                }
            }
            Ok(None) => match stream.read(&mut chunk) {
                Ok(count) if count > 0 => splitter.push(&chunk[..count]),
                _ => break,
            },
            Err(resp::Malformed) => break,
        }
    }
    seen(None);
    // The other thread may have ended first.
    let _ = queue.send(Arrival { at: Instant::now(), frame: None });
}

/// Forwards requests to the server.
fn forward(
    shared: &Shared,
    id: u64,
    link: Option<&Link>,
    mut server: TcpStream,
    queue: &Receiver<Arrival>,
) {
    for Arrival { at, frame } in queue {
        // The network counts the request as forwarded when this is dropped.
        let turn = link.map(Link::await_request_turn);
        if matches!(turn, Some(None)) {
            return;
        }

        let name = frame.as_deref().map(resp::request_name).unwrap_or_default();
        if !shared.wait_turn(id, Direction::Request, at, &name) {
            return;
        }
        let Some(frame) = frame else { break };
        let written = match shared.change(|control| control.decide_request(id, &name)) {
            Forward::Once => server.write_all(&frame),
            Forward::Twice => server.write_all(&[&frame[..], &frame[..]].concat()),
            Forward::Never => Ok(()),
        };
        // A server that is gone is reported by the other direction.
        if written.is_err() {
            return;
        }
    }
    if shared.look(|control| control.forwards_end(id)) {
        // The server reads what was sent, then the end, and closes; that ends `deliver`.
        let _ = server.shutdown(Shutdown::Write);
    }
}

/// Forwards replies to the client, and closes the connection at the end of the stream.
fn deliver(
    shared: &Shared,
    id: u64,
    link: Option<&Link>,
    mut client: TcpStream,
    queue: &Receiver<Arrival>,
) {
    for Arrival { at, frame } in queue {
        match link.map_or(Passage::Open, Link::await_reply_turn) {
            Passage::Open => {}
            Passage::Reset => return shared.change(|control| control.reset(id)),
            Passage::Closed => break,
        }

        let Some(mut frame) = frame else {
            if shared.wait_turn(id, Direction::Reply, at, "")
                && !shared.look(|control| control.shows_end(id))
            {
                // Closed by `heal`, `cut` or the proxy's drop.
                return;
            }
            break;
        };
        let decision = shared.change(|control| control.decide_reply(id, &frame));
        if decision == Deliver::Cut {
            break;
        }
        if decision == Deliver::No {
            continue;
        }
        if !shared.wait_turn(id, Direction::Reply, at, "") {
            return;
        }
        shared.look(|control| control.replace_ports(&mut frame));
        // The requests of a disconnected client are still executed.
        let _ = client.write_all(&frame);
    }
    shared.change(|control| control.close(id));
}
