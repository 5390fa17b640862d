//! Receives a subscription's wakeups on a Unix socket.
//!
//! The reader task sleeps until a message arrives or the socket or its folder is removed or moved.
//! It stops when the subscription is dropped. If the runtime shuts down, the folder disappears or
//! the sink panics, the subscription is reported broken once.

use std::{
    io,
    mem::MaybeUninit,
    net::Shutdown,
    os::fd::OwnedFd,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fencelock_store::{
    StoreError, Subscription, WakeupSink,
    fork::CloseOnFork,
    rt,
    transactional::message::{self, BUFFER_BYTES},
};

use crate::{platform::platform, wakeups::wake_folder::SocketFile};

/// Begins to read the socket, in the caller's runtime.
pub(crate) fn listen(
    socket_file: SocketFile,
    socket: CloseOnFork<std::os::unix::net::UnixDatagram>,
    sink: Arc<dyn WakeupSink>,
) -> Result<Subscription, StoreError> {
    let failed = |error| {
        StoreError::unsupported("wakeups require a tokio runtime with I/O enabled")
            .with_source(error)
    };
    let socket = socket.try_map(rt::datagram).map_err(failed)?;
    let watch = Watch::of(&socket_file);
    let listener = socket_file.listener;

    let state = Arc::new(State {
        over: AtomicBool::new(false),
        ended: rt::sync::Notify::new(),
        socket,
        socket_file,
    });
    let subscriber = Subscriber { sink, state: Arc::clone(&state) };
    let end = End(state);

    let is_spawned = rt::try_spawn(async move { subscriber.read(watch).await });
    if !is_spawned {
        return Err(StoreError::unavailable("the runtime is shutting down"));
    }
    Ok(Subscription::new(listener, end))
}

struct State {
    /// Whether the subscription was dropped or broke. The sink receives nothing afterwards.
    over: AtomicBool,
    ended: rt::sync::Notify,
    socket: CloseOnFork<rt::net::UnixDatagram>,
    socket_file: SocketFile,
}

impl State {
    /// Ends the subscription. Returns `true` for the first call.
    fn end(&self) -> bool {
        let was_over = self.over.swap(true, Ordering::AcqRel);
        self.socket_file.leave();
        if self.socket_file.is_ours() {
            // A sender that is already connected must get an error.
            let _ = self.socket.shutdown(Shutdown::Both);
        }
        !was_over
    }
}

/// Ends a subscription on drop.
struct End(Arc<State>);

impl Drop for End {
    fn drop(&mut self) {
        self.0.end();
        self.0.ended.notify_one();
    }
}

/// Reads the socket, and reports the subscription as broken if it stops unexpectedly.
struct Subscriber {
    sink: Arc<dyn WakeupSink>,
    state: Arc<State>,
}

impl Subscriber {
    async fn read(self, watch: Option<Watch>) {
        let state = &self.state;
        let mut buffer = [0; BUFFER_BYTES];

        // The folder may have vanished before it was watched.
        if !state.socket_file.is_there() {
            return;
        }

        loop {
            // Avoid `recv`, which spins without yielding after a shutdown: the socket is then
            // always ready but has no data (https://github.com/tokio-rs/tokio/issues/1679).
            let ready = rt::select! {
                ready = state.socket.readable() => ready,
                () = state.ended.notified() => return,
                () = changed(watch.as_ref()) => {
                    if state.socket_file.is_there() {
                        continue;
                    }
                    return;
                }
            };
            // `over` is set before the socket is shut down.
            if ready.is_err() || state.over.load(Ordering::Acquire) {
                return;
            }

            let length = match state.socket.try_recv(&mut buffer) {
                Ok(length) => length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                Err(_) => return,
            };
            if let Some(wakeup) = message::decode(&buffer[..length]) {
                self.sink.wake(wakeup);
            }
        }
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let was_active = self.state.end();
        if was_active {
            self.sink.broken();
        }
    }
}

/// Reports the removal of the socket or its folder.
struct Watch(CloseOnFork<rt::net::AsyncFd<OwnedFd>>);

impl Watch {
    fn of(socket_file: &SocketFile) -> Option<Self> {
        let events = CloseOnFork::open(|| platform().watch_removal(&socket_file.paths()));
        match events.and_then(|events| events.try_map(rt::watched)) {
            Ok(events) => Some(Self(events)),
            Err(error) => {
                tracing::debug!(%error, "cannot watch the wakeup folder");
                None
            }
        }
    }

    /// Waits for any file system event.
    async fn notice(&self) -> io::Result<()> {
        loop {
            let mut ready = self.0.readable().await?;
            let read = |notices: &rt::net::AsyncFd<OwnedFd>| {
                let mut buffer = [MaybeUninit::<u8>::uninit(); 1024];
                let (filled, _) = rustix::io::read(notices.get_ref(), &mut buffer)?;
                Ok(filled.len())
            };
            if let Ok(result) = ready.try_io(read) {
                return result.map(|_| ());
            }
        }
    }
}

/// Waits until the socket may have been removed. Without a watch, that is once a second.
async fn changed(watch: Option<&Watch>) {
    if let Some(watch) = watch
        && watch.notice().await.is_ok()
    {
        return;
    }
    rt::sleep(Duration::from_secs(1)).await;
}
