//! Pipelines requests over one stream.
//!
//! Callers append to a shared buffer. A single task writes all pending requests at once, reads all
//! available replies and matches them to requests in FIFO order.
//!
//! A request is submitted when [`Pipeline::send`] returns, even if its reply is never awaited. The
//! task stops when the stream closes, the runtime shuts down or the pipeline is dropped. Pending
//! requests then fail with [`Broken`].

mod bundle;
mod expected;
mod io_task;
mod requests;
mod shared;

use std::{
    fmt,
    future::Future,
    mem,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
};

use fencelock_core::Moment;
use fencelock_store::rt;
use redis::Value;

use self::{io_task::IoTask, requests::Interest, shared::Shared};
use super::{stream::Stream, subscribers::Subscribers};
use crate::{error::Broken, protocol::command::Command};

/// The callers' handle to a connection.
pub(crate) struct Pipeline(Arc<Shared>);

/// A future for a reply. Dropping it does not withdraw the request.
pub(crate) struct PendingReply<'a> {
    pipeline: &'a Pipeline,
    stage: Stage,
}

enum Stage {
    /// The request's index, which is reserved until this future ends.
    Sent(usize),
    /// The request was not sent.
    Not(Broken),
    Over,
}

impl Pipeline {
    /// More pending requests than this mean that the server has stopped replying.
    const UNANSWERED_MAX: usize = 1 << 17;

    /// Spawns the I/O task, which reports push messages and its own end to `subscribers`.
    pub(crate) fn new(stream: Stream, subscribers: Arc<Subscribers>) -> Self {
        let (reader, writer) = stream.split();
        let shared = Arc::<Shared>::default();
        shared.state().writer = Some(writer);
        shared.mark_read();

        // Outside a runtime the task is dropped, which marks the pipeline as broken.
        rt::try_spawn(IoTask::new(Arc::clone(&shared), subscribers, reader).run());
        Self(shared)
    }

    /// Sends a request.
    pub(crate) fn send(&self, request: &Command) -> PendingReply<'_> {
        self.begin(request, None, false)
    }

    /// Sends a request that fails with [`Broken::Overdue`] at `due`.
    pub(crate) fn send_until(&self, request: &Command, due: Moment) -> PendingReply<'_> {
        self.begin(request, Some(due), false)
    }

    /// Submits a command directly after an `ASKING`.
    pub(crate) fn send_asking(&self, request: &Command) -> PendingReply<'_> {
        self.begin(request, None, true)
    }

    fn begin(&self, request: &Command, due: Option<Moment>, asking: bool) -> PendingReply<'_> {
        let mut state = self.0.state();
        if let Some(broken) = &state.broken {
            return PendingReply { pipeline: self, stage: Stage::Not(broken.clone()) };
        }
        if state.requests.len() >= Self::UNANSWERED_MAX {
            let broken = Broken::Ended("too many requests are awaiting a reply".to_owned());
            return PendingReply { pipeline: self, stage: Stage::Not(broken) };
        }

        let was_idle = state.is_idle();
        let alarm_before = state.alarm;
        let slot = state.add(request, due, asking);
        let needs_new_timer = state.alarm != alarm_before;

        // On an idle connection, writing directly is faster than waking the task.
        let may_write = was_idle && !asking && !needs_new_timer;
        let is_written = may_write && state.write_at_once();
        let io_task = if is_written { None } else { state.idle.take() };
        drop(state);

        if let Some(io_task) = io_task {
            io_task.wake();
        }
        PendingReply { pipeline: self, stage: Stage::Sent(slot) }
    }

    /// Returns when data last arrived.
    pub(crate) fn last_read(&self) -> Moment {
        Moment::from_nanos(self.0.last_read.load(Ordering::Relaxed))
    }

    /// Returns whether every request has been answered.
    pub(crate) fn is_idle(&self) -> bool {
        self.0.state().is_idle()
    }

    /// Returns whether the connection is closed or abandoned.
    pub(crate) fn has_ended(&self) -> bool {
        self.0.has_ended.load(Ordering::Acquire)
    }

    /// Marks the connection as unusable. Requests already sent may still get their replies.
    pub(crate) fn abandon(&self) {
        self.0.has_ended.store(true, Ordering::Release);
    }

    /// Closes the connection and fails every request that has no reply yet.
    pub(crate) fn abort(&self, cause: &str) {
        self.0.end(Broken::Ended(cause.to_owned()));
        self.stop_task();
    }

    fn stop_task(&self) {
        self.0.is_dropped.store(true, Ordering::Release);
        let idle = self.0.state().idle.take();
        if let Some(idle) = idle {
            idle.wake();
        }
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        self.stop_task();
    }
}

impl Future for PendingReply<'_> {
    type Output = Result<Value, Broken>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let slot = match mem::replace(&mut this.stage, Stage::Over) {
            Stage::Sent(slot) => slot,
            Stage::Not(broken) => return Poll::Ready(Err(broken)),
            // The future was polled after completion.
            Stage::Over => return Poll::Ready(Err(Broken::Malformed)),
        };

        let mut state = this.pipeline.0.state();
        let state = &mut *state;
        // The index is reserved until this future ends, so the request is never absent or forgotten.
        let Some(request) = state.requests.get_mut(slot) else {
            return Poll::Ready(Err(Broken::Malformed));
        };

        if matches!(request.interest, Interest::Open(_)) && state.broken.is_none() {
            if request.is_overdue {
                request.interest = Interest::Forgotten;
                return Poll::Ready(Err(Broken::Overdue));
            }
            request.wakes(context.waker());
            this.stage = Stage::Sent(slot);
            return Poll::Pending;
        }

        let output = match (&mut request.interest, &state.broken) {
            (Interest::Answered(value), _) => Ok(mem::take(value)),
            (Interest::Open(_), Some(broken)) => Err(broken.clone()),
            _ => Err(Broken::Malformed),
        };
        state.requests.try_remove(slot);
        Poll::Ready(output)
    }
}

impl Drop for PendingReply<'_> {
    fn drop(&mut self) {
        let Stage::Sent(slot) = self.stage else { return };
        let mut state = self.pipeline.0.state();
        let is_over = state.broken.is_some();

        if !is_over
            && let Some(request) = state.requests.get_mut(slot)
            && matches!(request.interest, Interest::Open(_))
        {
            request.interest = Interest::Forgotten;
        } else {
            state.requests.try_remove(slot);
        }
    }
}

impl fmt::Debug for Pipeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.0.state();
        f.debug_struct("Pipeline")
            .field("unanswered", &state.unanswered.len())
            .field("broken", &state.broken)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use fencelock_store::fork;

    use super::*;

    /// Replies stay matched when the server and the client end a subscription at the same time. A
    /// real cluster cannot do this on demand, so a stand-in sends the push message and `MOVED`.
    #[tokio::test]
    async fn unsubscribe_consumes_no_other_reply() {
        const MESSAGE: &str = ">3\r\n$12\r\nsunsubscribe\r\n$2\r\nch\r\n:0\r\n";
        const MOVED: &str = "-MOVED 1 127.0.0.1:1\r\n";
        for reported in [MESSAGE.to_owned(), MOVED.to_owned(), [MESSAGE, MOVED].concat()] {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
            let address = listener.local_addr().expect("an address");
            let server = std::thread::spawn(move || {
                let (mut stream, _) = listener.accept().expect("a connection");
                let mut request = Vec::new();
                while !request.ends_with(b"PING\r\n") {
                    let mut byte = [0];
                    stream.read_exact(&mut byte).expect("the requests");
                    request.push(byte[0]);
                }
                let all = [&reported[..], "%1\r\n$5\r\nproto\r\n:3\r\n", "+PONG\r\n"].concat();
                stream.write_all(all.as_bytes()).expect("the client is reading");
                request
            });
            let stream = fork::connect_tcp(address).await.expect("the server is listening");
            let pipeline = Pipeline::new(Stream::Tcp(stream), Arc::default());
            let mut end = Command::new("SUNSUBSCRIBE");
            end.arg("ch");
            let (ended, next) = (pipeline.send(&end), pipeline.send(&Command::new("PING")));
            assert_eq!(next.await, Ok(Value::SimpleString("PONG".to_owned())));
            assert!(matches!(ended.await, Ok(Value::Map(_))));
            let request = server.join().expect("no panic");
            assert!(request.windows(5).any(|word| word == b"HELLO"));
        }
    }
}
