//! Tests the Tower layer, which runs each request under a lock.

use std::{
    convert::Infallible,
    fmt,
    future::{Ready, pending, ready},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use fencelock::{
    Client, Held,
    tower::{Carry, LockError, LockLayer},
};
use http::{Request, StatusCode};
use tower::{Layer, Service, ServiceExt, service_fn};

use crate::support::{poll_once, unless_busy};

const MINUTE: Duration = Duration::from_secs(60);

async fn locks() -> Client {
    fencelock::connect("memory:").await.unwrap()
}

/// Returns the path without its slash as the lock name, or `None` for `/`.
fn name(request: &Request<()>) -> Option<String> {
    Some(request.uri().path()[1..].to_owned()).filter(|name| !name.is_empty())
}

fn request(path: &str) -> Request<()> {
    Request::get(path).body(()).unwrap()
}

async fn is_free(locks: &Client, name: &str) -> bool {
    unless_busy(locks.mutex(name).try_lock().await).is_some()
}

#[tokio::test]
async fn requests_for_one_name_are_serialised() {
    let inside = Arc::new(AtomicUsize::new(0));
    let service = service_fn(move |request: Request<()>| {
        let inside = Arc::clone(&inside);
        async move {
            assert_eq!(inside.fetch_add(1, SeqCst), 0, "two requests overlap");
            for _ in 0..20 {
                tokio::task::yield_now().await;
            }
            inside.fetch_sub(1, SeqCst);
            let held = request.extensions().get::<Held>().unwrap();
            assert!(!held.is_valid() || held.names().to_string() == "job");
            Ok::<_, Infallible>(held.fencing_token().unwrap())
        }
    });
    let layer = LockLayer::new(locks().await, name).configure(|mutex| mutex.wait(MINUTE));
    let service = layer.layer(service);
    let all: Vec<_> =
        (0..30).map(|_| tokio::spawn(service.clone().oneshot(request("/job")))).collect();
    let mut tokens = Vec::new();
    for one in all {
        tokens.push(one.await.unwrap().unwrap());
    }
    tokens.sort_unstable();
    tokens.dedup();
    assert_eq!(tokens.len(), 30, "each request has its own fencing token");
}

#[tokio::test]
async fn allow_unlocked_skips_the_lock_only_for_a_request_without_a_name() {
    let locks = locks().await;
    let _held = locks.mutex("job").lock().await.unwrap();
    let service = service_fn(|request: Request<()>| async move {
        Ok::<_, Infallible>(request.extensions().get::<Held>().is_some())
    });
    let service = LockLayer::new(locks, name).allow_unlocked().layer(service);
    let too_long = format!("/{}", "n".repeat(600));

    assert!(matches!(service.clone().oneshot(request(&too_long)).await, Err(LockError::Name(_))));
    assert!(!service.clone().oneshot(request("/")).await.unwrap());
    assert!(service.oneshot(request("/other")).await.unwrap());
}

#[tokio::test]
async fn busy_lock_is_423_and_the_inner_service_is_not_called() {
    let locks = locks().await;
    let _held = locks.mutex("job").lock().await.unwrap();
    let service = service_fn(|_: Request<()>| -> Ready<Result<(), Infallible>> {
        panic!("the inner service must not be called")
    });
    let layer = LockLayer::new(locks, name).configure(|mutex| mutex.wait(Duration::ZERO));
    let error = layer.layer(service).oneshot(request("/job")).await.unwrap_err();
    assert_eq!(error.status(), Some(StatusCode::LOCKED));
    assert_eq!(error.retry_after(), Some(Duration::from_secs(1)));
    assert!(error.to_string().contains("job"), "{error}");
}

/// Sets a flag when dropped.
struct Dropped(Arc<AtomicBool>);

impl Drop for Dropped {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[tokio::test]
async fn loss_drops_the_inner_future_and_is_409() {
    let locks = locks().await;
    let dropped = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&dropped);
    let service = service_fn(move |_: Request<()>| {
        let dropped = Dropped(Arc::clone(&seen));
        async move {
            let _dropped = dropped;
            pending::<Result<(), Infallible>>().await
        }
    });
    let layer = LockLayer::new(locks.clone(), name)
        .configure(|mutex| mutex.max_hold(Duration::from_millis(50)));
    let error = layer.layer(service).oneshot(request("/job")).await.unwrap_err();
    assert_eq!((error.status(), error.retry_after()), (Some(StatusCode::CONFLICT), None));
    assert!(dropped.load(SeqCst), "the inner future is dropped before the error is returned");
    assert!(matches!(error, LockError::Lock(error) if error.is_lost()));
    drop(locks.mutex("job").wait(MINUTE).lock().await.unwrap());
}

#[tokio::test]
async fn lock_is_released_before_the_response_is_returned() {
    let locks = locks().await;
    let service = service_fn(|_: Request<()>| ready(Ok::<_, Infallible>(7)));
    let service = LockLayer::new(locks.clone(), name).layer(service);
    assert_eq!(service.oneshot(request("/job")).await.unwrap(), 7);
    assert!(is_free(&locks, "job").await);

    let failing = service_fn(|_: Request<()>| ready(Err::<(), _>("broken")));
    let error = LockLayer::new(locks.clone(), name).layer(failing).oneshot(request("/job")).await;
    let error = error.unwrap_err();
    assert!(matches!(error, LockError::Inner("broken")));
    assert_eq!((error.status(), error.retry_after()), (None, None));
    assert!(is_free(&locks, "job").await);
}

#[tokio::test]
async fn dropped_request_and_panic_release_the_lock() {
    let locks = locks().await;
    let layer = LockLayer::new(locks.clone(), name);
    let endless = service_fn(|_: Request<()>| pending::<Result<(), Infallible>>());
    let mut endless = layer.layer(endless);
    {
        let service = endless.ready().await.unwrap();
        let mut response = service.call(request("/job"));
        assert!(poll_once(response.as_mut()).is_none(), "the request is in progress");
        assert!(!is_free(&locks, "job").await);
        let waits = locks.mutex("job").wait(MINUTE);
        let next = tokio::spawn(async move { waits.lock().await.map(drop) });
        drop(response);
        next.await.unwrap().unwrap();
    }
    let panics = service_fn(|_: Request<()>| async {
        tokio::task::yield_now().await;
        panic!("deliberate panic in the handler");
        #[allow(unreachable_code)]
        Ok::<(), Infallible>(())
    });
    let task = tokio::spawn(layer.layer(panics).oneshot(request("/job")));
    assert!(task.await.unwrap_err().is_panic());
    drop(locks.mutex("job").wait(MINUTE).lock().await.unwrap());
}

#[tokio::test]
async fn invalid_name_is_400() {
    let service = service_fn(|_: Request<()>| ready(Ok::<(), Infallible>(())));
    let path = format!("/{}", "n".repeat(600));
    let error = LockLayer::new(locks().await, name).layer(service).oneshot(request(&path)).await;
    let error = error.unwrap_err();
    assert!(matches!(error, LockError::Name(_)), "{error}");
    assert_eq!(error.status(), Some(StatusCode::BAD_REQUEST));
}

#[tokio::test]
async fn missing_name_is_400_and_the_inner_service_is_not_called() {
    let service = service_fn(|_: Request<()>| -> Ready<Result<(), Infallible>> {
        panic!("the inner service must not be called")
    });
    let service = LockLayer::new(locks().await, name).layer(service);

    let error = service.oneshot(request("/")).await.unwrap_err();

    assert!(matches!(error, LockError::Name(_)), "{error}");
    assert_eq!(error.status(), Some(StatusCode::BAD_REQUEST));
}

#[tokio::test]
async fn named_request_runs_under_its_lock() {
    let service = service_fn(|request: Request<()>| async move {
        Ok::<_, Infallible>(request.extensions().get::<Held>().is_some_and(Held::is_valid))
    });
    let service = LockLayer::new(locks().await, name).layer(service);

    let was_locked = service.oneshot(request("/job")).await.unwrap();

    assert!(was_locked);
}

/// A service that allows one call per successful `poll_ready`, and only on the same instance.
#[derive(Default)]
struct Strict {
    ready: bool,
    polls: usize,
}

impl Clone for Strict {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Service<Request<()>> for Strict {
    type Response = ();
    type Error = fmt::Error;
    type Future = Ready<Result<(), fmt::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), fmt::Error>> {
        self.polls += 1;
        self.ready = self.polls > 1;
        if self.ready { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    fn call(&mut self, _: Request<()>) -> Self::Future {
        assert!(std::mem::take(&mut self.ready), "only the ready instance is called");
        ready(Ok(()))
    }
}

#[tokio::test]
async fn ready_instance_is_called_and_backpressure_is_kept() {
    let mut service = LockLayer::new(locks().await, name).allow_unlocked().layer(Strict::default());
    let cx = &mut Context::from_waker(Waker::noop());
    for path in ["/job", "/", "/job"] {
        assert!(service.poll_ready(cx).is_pending(), "the inner service is not ready");
        assert!(service.poll_ready(cx).is_ready());
        service.call(request(path)).await.unwrap();
    }
}

/// A request type that is not HTTP.
struct Order {
    number: u32,
    held: Option<Held>,
}

impl Carry for Order {
    fn carry(&mut self, held: Held) {
        self.held = Some(held);
    }
}

#[tokio::test]
async fn custom_request_type_carries_the_handle() {
    let service = service_fn(|order: Order| async move {
        Ok::<_, Infallible>(order.held.and_then(|held| held.fencing_token()))
    });
    let layer =
        LockLayer::new(locks().await, |order: &Order| Some(format!("order:{}", order.number)));
    let token = layer.layer(service).oneshot(Order { number: 7, held: None }).await.unwrap();
    assert!(token.is_some());
}
