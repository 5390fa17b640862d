//! Tests `LockLayer::spawn_with`: the wait can be cancelled, but work that has begun owns the lock.

use std::{
    pin::Pin,
    sync::{Arc, Mutex},
};

use fencelock::{
    Client, Held,
    tower::{LockError, LockFuture, LockLayer},
};
use http::{Request, StatusCode};
use tokio::sync::SetOnce;
use tokio_util::task::TaskTracker;
use tower::{Layer, Service, ServiceExt, service_fn};

use crate::support::{LONG_TIMEOUT, Simulation, TIMEOUT, secs, started, until, until_free, within};

type JobLayer = LockLayer<fn(&Request<()>) -> Option<&'static str>>;

fn plain(client: &Client) -> JobLayer {
    let layer: JobLayer = LockLayer::new(client.clone(), |_: &Request<()>| Some("job"));
    layer.configure(|mutex| mutex.wait(LONG_TIMEOUT))
}

fn spawning(client: &Client, tasks: &TaskTracker) -> JobLayer {
    let tasks = tasks.clone();
    plain(client).spawn_with(move |task| tasks.spawn(task))
}

/// Handles one request, and ends when the test gives it a result.
#[derive(Clone, Default)]
struct Handler {
    held: Arc<SetOnce<Held>>,
    result: Arc<SetOnce<Result<u32, &'static str>>>,
}

impl Handler {
    fn call_through(&self, layer: &JobLayer) -> LockFuture<u32, &'static str> {
        let handler = self.clone();
        let service = service_fn(move |request| handler.clone().handle(request));
        layer.layer(service).call(Request::new(()))
    }

    async fn handle(self, request: Request<()>) -> Result<u32, &'static str> {
        let held = request.extensions().get::<Held>().unwrap();
        self.held.set(held.clone()).unwrap();

        *self.result.wait().await
    }

    async fn begun(&self) -> &Held {
        within(self.held.wait()).await
    }

    fn has_begun(&self) -> bool {
        self.held.initialized()
    }

    fn finish(&self, result: Result<u32, &'static str>) {
        self.result.set(result).unwrap();
    }

    async fn hang_up_during_the_work(&self, layer: &JobLayer) -> &Held {
        let caller = tokio::spawn(self.call_through(layer));
        let held = self.begun().await;

        caller.abort();
        caller.await.unwrap_err();
        held
    }
}

async fn finish_all(tasks: &TaskTracker) {
    tasks.close();
    within(tasks.wait()).await;
}

#[tokio::test]
async fn response_is_returned_after_the_release() {
    let sim = Simulation::connected().await;
    let handler = Handler::default();
    handler.finish(Ok(7));

    let response = handler.call_through(&plain(&sim.client).spawn_with(tokio::spawn)).await;

    assert_eq!(response.unwrap(), 7);
    assert!(!sim.is_held("job"));
}

#[tokio::test]
async fn error_of_the_handler_reaches_the_caller() {
    let sim = Simulation::connected().await;
    let handler = Handler::default();
    handler.finish(Err("broken"));

    let response = handler.call_through(&plain(&sim.client).spawn_with(tokio::spawn)).await;

    assert!(matches!(response, Err(LockError::Inner("broken"))));
}

#[tokio::test]
async fn work_keeps_its_lock_after_a_hang_up() {
    let sim = Simulation::connected().await;
    let tasks = TaskTracker::new();
    let handler = Handler::default();

    let held = handler.hang_up_during_the_work(&spawning(&sim.client, &tasks)).await;
    assert!(held.is_valid());
    assert_eq!(tasks.len(), 1);

    handler.finish(Ok(7));
    finish_all(&tasks).await;
    assert!(!sim.is_held("job"));
}

#[tokio::test]
async fn control_plain_layer_releases_at_a_hang_up() {
    let sim = Simulation::connected().await;
    let handler = Handler::default();

    let held = handler.hang_up_during_the_work(&plain(&sim.client)).await;

    assert!(!held.is_valid());
}

#[tokio::test]
async fn request_that_is_abandoned_while_it_waits_never_runs() {
    let sim = Simulation::connected().await;
    let holder = sim.other().mutex("job").lock().await.unwrap();
    let tasks = TaskTracker::new();
    let handler = Handler::default();
    let caller = tokio::spawn(handler.call_through(&spawning(&sim.client, &tasks)));
    until("the request waits", || sim.waiting("job") == 1).await;

    caller.abort();
    until("the request has left the queue", || sim.waiting("job") == 0).await;
    holder.release().await;
    finish_all(&tasks).await;

    assert!(!handler.has_begun());
}

#[tokio::test]
async fn busy_lock_is_423_and_spawns_nothing() {
    let sim = Simulation::connected().await;
    sim.hold_as_other("job");
    let layer = plain(&sim.client).configure(|mutex| mutex.wait(secs(0)));
    let layer = layer.spawn_with(|_task| panic!("a request without its lock was spawned"));

    let error = Handler::default().call_through(&layer).await.unwrap_err();

    assert_eq!(error.status(), Some(StatusCode::LOCKED));
}

#[tokio::test]
async fn max_hold_ends_hung_work_whose_caller_has_gone() {
    let sim = Simulation::connected().await;
    let tasks = TaskTracker::new();
    let layer = spawning(&sim.client, &tasks).configure(|mutex| mutex.max_hold(secs(5)));
    let handler = Handler::default();
    let held = handler.hang_up_during_the_work(&layer).await;

    sim.clock.advance(secs(6));
    finish_all(&tasks).await;

    assert!(!held.is_valid());
}

#[tokio::test]
async fn task_that_starts_after_a_loss_is_409_and_does_no_work() {
    let sim = Simulation::connected().await;
    let parked: Arc<Mutex<Option<Pin<Box<_>>>>> = Arc::default();
    let slot = Arc::clone(&parked);
    let layer = plain(&sim.client).configure(|mutex| mutex.max_hold(secs(5)));
    let layer = layer.spawn_with(move |task| slot.lock().unwrap().replace(task));
    let handler = Handler::default();
    let response = started(handler.call_through(&layer)).await;

    sim.clock.advance(secs(6));
    let task = parked.lock().unwrap().take().unwrap();
    within(task).await;

    assert_eq!(response.await.unwrap_err().status(), Some(StatusCode::CONFLICT));
    assert!(!handler.has_begun());
}

#[tokio::test]
async fn dropped_task_is_500_and_releases_the_lock() {
    let sim = Simulation::connected().await;
    let layer = plain(&sim.client).spawn_with(drop);

    let error = Handler::default().call_through(&layer).await.unwrap_err();

    assert!(matches!(error, LockError::Aborted));
    assert_eq!(error.status(), Some(StatusCode::INTERNAL_SERVER_ERROR));
    assert_eq!(error.retry_after(), None);
    until_free(&sim.client, "job", TIMEOUT).await;
}

#[tokio::test]
async fn panic_aborts_the_request_and_releases_the_lock() {
    async fn panics(_request: Request<()>) -> Result<(), &'static str> {
        panic!("deliberate panic in the handler");
    }

    let sim = Simulation::connected().await;
    let service = plain(&sim.client).spawn_with(tokio::spawn).layer(service_fn(panics));

    let response = service.oneshot(Request::new(())).await;

    assert!(matches!(response, Err(LockError::Aborted)));
    until_free(&sim.client, "job", TIMEOUT).await;
}
