//! The I/O task that writes requests and dispatches replies.

use std::{
    future::{Future, poll_fn},
    io, mem,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, ready},
};

use fencelock_core::Moment;
use fencelock_store::rt::{self, net::ReadBuf};
use redis::Value;

use super::shared::Shared;
use crate::{
    connection::transport::{
        stream::{Reader, Writer},
        subscribers::Subscribers,
    },
    error::Broken,
    protocol::resp::{Decoder, Malformed},
};

/// Moves bytes between the stream and the shared state.
pub(super) struct IoTask {
    shared: Arc<Shared>,
    subscribers: Arc<Subscribers>,
    reader: Reader,
    decoder: Decoder,
    /// Held during a write, of which `sent` bytes of `sending` are done.
    writer: Option<Writer>,
    sending: Vec<u8>,
    sent: usize,
    /// The read buffer. The range `taken..filled` is not yet dispatched.
    received: Vec<u8>,
    taken: usize,
    filled: usize,
    /// The timer for request timeouts.
    alarm: Option<Alarm>,
}

struct Alarm {
    at: Moment,
    timer: Pin<Box<dyn Future<Output = ()> + Send>>,
}

/// Why the task stopped dispatching replies.
enum Dispatched {
    /// No complete reply is left in the buffer.
    All,
    /// The portion is used up, and more replies may be ready.
    Portion,
}

impl IoTask {
    /// Fits a few dozen replies. The buffer grows for a longer one.
    const RECEIVE_BYTES: usize = 4 * 1024;
    /// How many replies to dispatch before yielding. Dispatching all would make 64 tasks and the
    /// server idle in turn; dispatching one would cost a write per request.
    const PORTION: usize = 32;
    /// A buffer that grows beyond this size is freed after use.
    const KEEP_BYTES: usize = 256 * 1024;

    pub(super) fn new(shared: Arc<Shared>, subscribers: Arc<Subscribers>, reader: Reader) -> Self {
        Self {
            shared,
            subscribers,
            reader,
            decoder: Decoder::default(),
            writer: None,
            sending: Vec::new(),
            sent: 0,
            received: vec![0; Self::RECEIVE_BYTES],
            taken: 0,
            filled: 0,
            alarm: None,
        }
    }

    pub(super) async fn run(mut self) {
        let why = poll_fn(|context| self.poll(context)).await;
        self.shared.end(why);
    }

    /// Reads and writes until both would block. A server whose replies are not read would stop
    /// reading requests.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Broken> {
        if let Poll::Ready(broken) = self.receive(context) {
            return Poll::Ready(broken);
        }
        if let Poll::Ready(error) = self.send(context) {
            return Poll::Ready(Broken::Ended(error.to_string()));
        }
        self.poll_timer(context);

        // Everything that could be written without blocking has been written.
        if self.shared.is_dropped.load(Ordering::Acquire) {
            return Poll::Ready(Broken::Ended("the connection is no longer in use".to_owned()));
        }
        Poll::Pending
    }

    /// Keeps the timer up to date, and expires overdue requests when it fires.
    fn poll_timer(&mut self, context: &mut Context<'_>) {
        loop {
            let wanted = self.shared.state().alarm;
            let Some(wanted) = wanted else {
                self.alarm = None;
                return;
            };

            let mut alarm = match self.alarm.take() {
                Some(alarm) if alarm.at == wanted => alarm,
                _ => {
                    let span = wanted.saturating_since(rt::boottime_now());
                    Alarm { at: wanted, timer: Box::pin(rt::sleep(span)) }
                }
            };
            if alarm.timer.as_mut().poll(context).is_pending() {
                self.alarm = Some(alarm);
                return;
            }

            self.shared.expire(rt::boottime_now().max(wanted));
        }
    }

    /// Returns `Ready` only when the stream has failed or closed.
    fn receive(&mut self, context: &mut Context<'_>) -> Poll<Broken> {
        loop {
            match self.dispatch() {
                Ok(Dispatched::All) => {}
                // Yield to the woken tasks, so that the server works on their next requests while
                // the remaining replies are dispatched.
                Ok(Dispatched::Portion) => {
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
                Err(broken) => return Poll::Ready(broken),
            }

            let mut room = ReadBuf::new(&mut self.received[self.filled..]);
            let read = ready!(self.reader.as_mut().poll_read(context, &mut room));
            let count = room.filled().len();
            match read {
                Ok(()) if count == 0 => {
                    let cause = "the server closed the connection".to_owned();
                    return Poll::Ready(Broken::Ended(cause));
                }
                Ok(()) => {
                    self.filled += count;
                    self.shared.mark_read();
                }
                Err(error) => return Poll::Ready(Broken::Ended(error.to_string())),
            }
        }
    }

    /// Dispatches complete replies and compacts the buffer.
    fn dispatch(&mut self) -> Result<Dispatched, Broken> {
        let mut answered = 0;
        while answered < Self::PORTION && self.taken < self.filled {
            let unread = &self.received[self.taken..self.filled];
            let decoded = self.decoder.read(unread).map_err(|Malformed| Broken::Malformed)?;
            let Some((value, length)) = decoded else {
                self.make_room();
                return Ok(Dispatched::All);
            };
            self.taken += length;

            match value {
                Value::Push { kind, data } if !self.shared.confirms(&kind, &data) => {
                    self.subscribers.push(&kind, &data);
                    answered += 1;
                }
                value => {
                    let delivered = self.shared.deliver(value)?;
                    answered += delivered;
                }
            }
        }

        if self.taken < self.filled {
            return Ok(Dispatched::Portion);
        }
        self.make_room();
        Ok(Dispatched::All)
    }

    fn make_room(&mut self) {
        if self.taken > 0 {
            self.received.copy_within(self.taken..self.filled, 0);
        }
        self.filled -= self.taken;
        self.taken = 0;

        if self.filled == self.received.len() {
            self.received.resize(self.received.len() * 2, 0);
        } else if self.filled == 0 && self.received.len() > Self::KEEP_BYTES {
            self.received = vec![0; Self::RECEIVE_BYTES];
        }
    }

    /// Returns `Ready` only when the stream has failed or closed.
    fn send(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        loop {
            match self.write(context) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => return Poll::Ready(error),
                Poll::Pending => {
                    self.shared.state().park(context.waker());
                    return Poll::Pending;
                }
            }

            let mut state = self.shared.state();
            if let Some(writer) = self.writer.take() {
                state.writer = Some(writer);
            }
            state.close_bundle();
            if state.out.is_empty() {
                state.park(context.waker());
                return Poll::Pending;
            }

            mem::swap(&mut state.out, &mut self.sending);
            self.writer = state.writer.take();
        }
    }

    /// Writes and flushes `sending`.
    fn write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(writer) = &mut self.writer else { return Poll::Ready(Ok(())) };
        while self.sent < self.sending.len() {
            let unsent = &self.sending[self.sent..];
            let written = ready!(writer.poll_write(context, unsent))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.sent += written;
        }
        ready!(writer.poll_flush(context))?;

        self.sending.clear();
        self.sent = 0;
        if self.sending.capacity() > Self::KEEP_BYTES {
            self.sending = Vec::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for IoTask {
    fn drop(&mut self) {
        // Unless the task has already finished, its runtime is shutting down.
        self.shared.end(Broken::Ended("the connection's runtime has shut down".to_owned()));
        self.subscribers.end();
    }
}
