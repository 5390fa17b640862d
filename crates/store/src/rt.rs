//! The library's only access to the async runtime, clocks and random numbers.
//!
//! Switching to another runtime, or a simulated one, requires changing only this module.

mod poison;
pub(crate) mod sys;
mod timer;
mod tokio_clock;

use std::{
    cell::{Cell, RefCell},
    future::Future,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{Arc, Condvar, Mutex},
    task::{Context, Poll, Wake, Waker},
    thread,
    time::Duration,
};

use fencelock_core::{ListenerId, Token};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

#[cfg(unix)]
pub use self::sys::{datagram, watched};
pub(crate) use self::timer::CAN_PAUSE;
pub use self::{
    poison::IgnorePoison,
    sys::{boottime_now, monotonic_now, wall_now},
    timer::{has_timers, sleep, timeout},
    tokio_clock::TokioClock,
};
use crate::fork;

/// Synchronisation primitives for tasks.
pub mod sync {
    pub use tokio::sync::{
        Mutex, MutexGuard, Notify, OnceCell, OwnedMutexGuard, Semaphore, SemaphorePermit, SetOnce,
        broadcast, mpsc, oneshot, watch,
    };
}

/// Asynchronous sockets and file descriptors.
pub mod net {
    pub(crate) use tokio::net::TcpSocket;
    pub use tokio::{
        io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf, split},
        net::{TcpStream, lookup_host, tcp},
    };

    pub use super::sys::net::*;
}

pub use tokio::{pin, select, task_local};

/// Blocks the calling thread.
pub(crate) fn sleep_thread(span: Duration) {
    thread::sleep(span);
}

/// Yields to other tasks on the runtime.
pub async fn yield_now() {
    tokio::task::yield_now().await;
}

/// Runs `future`, returning `None` if `other` completes first.
pub async fn first<F: Future>(future: F, other: impl Future<Output = ()>) -> Option<F::Output> {
    tokio::select! {
        biased;
        output = future => Some(output),
        () = other => None,
    }
}

/// Runs `attempt`, and runs it again beside the first if `when` completes sooner.
///
/// Returns the first attempt's result, unless the second succeeds before it.
pub async fn with_second_attempt<T, E, F>(
    attempt: impl Fn() -> F,
    when: impl Future<Output = ()>,
) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let second = async {
        when.await;
        // Boxed, because it is rare and would double the size of this future.
        Box::pin(attempt()).await
    };

    tokio::select! {
        biased;
        result = attempt() => result,
        Ok(value) = second => Ok(value),
    }
}

/// Polls a future once and returns its output if it is ready.
pub async fn once<F: Future>(mut future: Pin<&mut F>) -> Option<F::Output> {
    std::future::poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => Poll::Ready(None),
    })
    .await
}

/// Spawns a task on the current runtime. Outside a runtime, drops the future and returns `false`.
pub fn try_spawn(future: impl Future<Output = ()> + Send + 'static) -> bool {
    match tokio::runtime::Handle::try_current() {
        Ok(handle) => {
            handle.spawn(future);
            true
        }
        Err(_) => false,
    }
}

/// Runs `step` on the blocking thread pool, or outside a runtime on this thread.
///
/// Returns `None` if it panics or the runtime shuts down.
pub async fn blocking<T: Send + 'static>(step: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    if runtime_id().is_none() {
        return catch_unwind(AssertUnwindSafe(step)).ok();
    }
    tokio::task::spawn_blocking(delaying_forks(step)).await.ok()
}

/// Starts `step` on the current runtime's blocking pool, even if the calling task never yields.
///
/// Outside a runtime, drops `step` and returns `false`.
pub fn try_spawn_blocking(step: impl FnOnce() + Send + 'static) -> bool {
    match tokio::runtime::Handle::try_current() {
        Ok(handle) => {
            handle.spawn_blocking(delaying_forks(step));
            true
        }
        Err(_) => false,
    }
}

/// Delays forks until `step` starts, because the pool may need a new thread for it.
fn delaying_forks<T>(step: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let starting = fork::delay_for_pool();
    move || {
        drop(starting);
        step()
    }
}

/// Enables TCP keep-alive: probes start after 15 idle seconds, and three missed ones end the stream.
///
/// # Errors
///
/// Fails if the system rejects a socket option.
pub fn keep_alive(stream: &net::TcpStream) -> io::Result<()> {
    use rustix::net::sockopt;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(15))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(5))?;
    Ok(sockopt::set_tcp_keepcnt(stream, 3)?)
}

/// Returns `true` inside a Tokio runtime that can use sockets. This opens a socket to find out.
#[must_use]
pub fn has_io() -> bool {
    // Only a panic shows a missing driver. The caller's own socket reports any other failure.
    runtime_id().is_some() && catch_unwind(sys::register_a_socket).is_ok()
}

/// Returns the wall-clock time elapsed since `moment`, or `None` if it is in the future.
#[must_use]
pub fn wall_age(moment: std::time::SystemTime) -> Option<Duration> {
    std::time::SystemTime::now().duration_since(moment).ok()
}

/// Runs a future to completion on a temporary runtime, for tests and plain threads. Do not call
/// this from an async task.
///
/// # Panics
///
/// Panics if the runtime cannot be created.
pub fn block_on<F: Future>(future: F) -> F::Output {
    // A caller without a runtime has nothing else to run on.
    #[allow(clippy::expect_used)]
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("failed to create a runtime");

    // Erasing the type compiles the executor once per output type instead of once per future.
    let future: Pin<Box<dyn Future<Output = F::Output> + '_>> = Box::pin(future);
    runtime.block_on(future)
}

/// Returns the ID of the current runtime, or `None` outside a runtime.
#[must_use]
pub fn runtime_id() -> Option<tokio::runtime::Id> {
    tokio::runtime::Handle::try_current().ok().map(|handle| handle.id())
}

/// Identifies a runtime.
pub type RuntimeId = tokio::runtime::Id;

/// Spawns a named thread that runs one future to completion on its own runtime.
///
/// # Errors
///
/// Fails if the thread or runtime cannot be created.
pub fn spawn_thread(
    name: &str,
    future: impl FnOnce() -> Pin<Box<dyn Future<Output = ()>>> + Send + 'static,
) -> io::Result<thread::JoinHandle<()>> {
    let runtime = Owned::new()?;
    fork::spawn(name, move || {
        if let Some(runtime) = &runtime.0 {
            runtime.block_on(future());
        }
    })
}

/// A background runtime that drives sockets and timers while blocking callers poll their own
/// futures.
///
/// A caller may be a task of another runtime; the call blocks that thread but does not use that
/// runtime. Clones share the background thread, which exits when the last is dropped.
#[derive(Clone, Debug)]
pub struct Driver(Arc<Driven>);

#[derive(Debug)]
struct Driven {
    handle: tokio::runtime::Handle,
    process: u32,
    /// Dropping this stops the thread.
    stop: Option<sync::oneshot::Sender<std::convert::Infallible>>,
}

impl Driver {
    /// Starts the background thread.
    ///
    /// # Errors
    ///
    /// Fails if the thread or runtime cannot be created.
    pub fn start(name: &str) -> io::Result<Self> {
        let runtime = Owned::new()?;
        let handle = match &runtime.0 {
            Some(runtime) => runtime.handle().clone(),
            None => return Err(io::Error::other("the runtime has shut down")),
        };

        let (stop, stopped) = sync::oneshot::channel();
        fork::spawn(name, move || {
            if let Some(runtime) = &runtime.0 {
                let _dropped = runtime.block_on(stopped);
            }
        })?;

        let process = process_id();
        Ok(Self(Arc::new(Driven { handle, process, stop: Some(stop) })))
    }

    /// Runs a future to completion on the calling thread, sleeping while it is pending.
    ///
    /// A forked child has no background thread, so there this returns `None` unless the future is
    /// ready immediately.
    pub fn wait<F: Future>(&self, future: F) -> Option<F::Output> {
        // Enter first, so that the future is also dropped in the runtime's context.
        let _entered = self.0.handle.enter();
        // Inside a task, that task's cooperative budget would apply. Once it ran out, the future
        // would never be ready again.
        let mut future = std::pin::pin!(tokio::task::unconstrained(future));
        let parker = Arc::new(Parker::default());
        let waker = Waker::from(Arc::clone(&parker));
        let mut context = Context::from_waker(&waker);

        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
                return Some(output);
            }
            if self.is_forked() {
                return None;
            }
            parker.wait();
        }
    }

    /// Returns `true` in a forked child, which has no background thread.
    #[must_use]
    pub fn is_forked(&self) -> bool {
        self.0.process != process_id()
    }
}

impl Drop for Driven {
    fn drop(&mut self) {
        if self.process != process_id() {
            // Waking the thread would write to a descriptor shared with the parent process.
            std::mem::forget(self.stop.take());
        }
    }
}

/// Blocks a thread until it is woken. `thread::park` would consume the caller's park token.
#[derive(Debug, Default)]
struct Parker {
    rung: Mutex<bool>,
    news: Condvar,
}

impl Parker {
    fn wait(&self) {
        let rung = self.rung.lock().ignore_poison();
        let mut rung = self.news.wait_while(rung, |rung| !*rung).ignore_poison();
        *rung = false;
    }
}

impl Wake for Parker {
    fn wake(self: Arc<Self>) {
        *self.rung.lock().ignore_poison() = true;
        self.news.notify_one();
    }
}

/// A runtime that shuts down without blocking on drop. A normal drop panics inside another runtime,
/// which can happen if spawning the thread fails.
struct Owned(Option<tokio::runtime::Runtime>);

impl Owned {
    fn new() -> io::Result<Self> {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().on_thread_stop(fork::delay_until_thread_ends);
        let runtime = builder.build()?;
        Ok(Self(Some(runtime)))
    }
}

impl Drop for Owned {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Returns the current process ID, which changes in a forked child and so detects inherited state.
///
/// On Linux, this avoids the system call made by [`std::process::id`].
#[must_use]
pub fn process_id() -> u32 {
    crate::sys::process_id()
}

/// Generates a random token.
///
/// Each call asks the operating system, because every copy of a memory snapshot would get the same
/// tokens from a generator in this process. For the same reason, do not generate a token before the
/// operation that needs it.
#[must_use]
pub fn fresh_token() -> Token {
    let bytes = unique_bytes();
    LAST_TOKEN.set(u128::from_le_bytes(bytes));
    Token::from_bytes(bytes)
}

/// Generates a value that ties a reply to its request, without a system call. It must not identify
/// a holder.
///
/// It depends on this thread's last token, so copies of a memory snapshot get different values once
/// the thread has drawn a token.
#[must_use]
pub fn fresh_tag() -> Token {
    let mut bytes = [0; 16];
    with_generator(|generator| generator.fill_bytes(&mut bytes));

    let tag = u128::from_le_bytes(bytes) ^ LAST_TOKEN.get();
    Token::from_bytes(tag.to_le_bytes())
}

/// Generates a random address for wakeups, from the same source as [`fresh_token`].
#[must_use]
pub fn fresh_listener() -> ListenerId {
    ListenerId::from_u64(u64::from_le_bytes(unique_bytes()))
}

/// Returns a random number for jitter.
///
/// Copies of a memory snapshot get the same numbers, so use [`fresh_token`] for anything that must
/// be unique.
#[doc(alias = "random")]
#[must_use]
pub fn chance() -> u32 {
    with_generator(|generator| generator.next_u32())
}

/// Returns a random part of `span`.
#[must_use]
pub fn jitter(span: Duration) -> Duration {
    jitter_with(span, chance())
}

/// Works like [`jitter`], with a number that the caller has drawn from [`chance`].
#[must_use]
pub fn jitter_with(span: Duration, chance: u32) -> Duration {
    let fraction = f64::from(chance) / f64::from(u32::MAX);
    span.mul_f64(fraction)
}

/// Makes this thread's tokens and jitter follow from `seed`, and returns a clock that follows the
/// current runtime from a fixed time. Tokens are then guessable.
#[cfg(feature = "simulation")]
#[doc(hidden)]
#[must_use]
pub fn danger_simulate(seed: u64) -> TokioClock {
    GENERATOR.set(Some((process_id(), StdRng::seed_from_u64(seed))));
    IS_SIMULATED.set(true);

    let start = fencelock_core::Moment::START.saturating_add(Duration::from_secs(3_600));
    TokioClock::following_from(start)
}

thread_local! {
    static GENERATOR: RefCell<Option<(u32, StdRng)>> = const { RefCell::new(None) };
    static LAST_TOKEN: Cell<u128> = const { Cell::new(0) };
    #[cfg(feature = "simulation")]
    static IS_SIMULATED: Cell<bool> = const { Cell::new(false) };
}

fn unique_bytes<const N: usize>() -> [u8; N] {
    #[cfg(feature = "simulation")]
    if IS_SIMULATED.get() {
        let mut bytes = [0; N];
        with_generator(|generator| generator.fill_bytes(&mut bytes));
        return bytes;
    }

    system_bytes()
}

fn with_generator<T>(draw: impl FnOnce(&mut StdRng) -> T) -> T {
    GENERATOR.with_borrow_mut(|slot| {
        let process = process_id();
        if let Some((owner, generator)) = slot
            && *owner == process
        {
            return draw(generator);
        }

        let seeded = StdRng::from_seed(system_bytes());
        let (_, generator) = slot.insert((process, seeded));
        draw(generator)
    })
}

fn system_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    // There is no safe fallback, because tokens must be unguessable.
    #[allow(clippy::expect_used)]
    getrandom::fill(&mut bytes).expect("failed to get random bytes from the operating system");
    bytes
}
