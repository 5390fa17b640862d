//! A caller hangs up while its handler commits. The documented handlers must lose no update.

use std::{sync::Arc, time::Duration};

use axum::{
    Extension, Router,
    extract::{Request, State},
    http::StatusCode,
    middleware::{self, Next},
    response::Response,
    routing::post,
};
use fencelock::{Client, Held, admin::Inspection};
use tokio::{
    io::AsyncWriteExt,
    net::{TcpListener, TcpStream},
    sync::Notify,
};

use super::database::Database;
use crate::support::until_free;

#[allow(dead_code)] // The example's `main` is not called.
#[allow(clippy::duplicate_mod)] // The examples share a module.
#[path = "../../../examples/axum.rs"]
mod axum_example;

const PATIENCE: Duration = Duration::from_secs(60);

/// A dropped `run` releases in the background. This lets an unwanted release take effect.
const TIME_TO_RELEASE: Duration = Duration::from_millis(300);

#[derive(Clone)]
struct App {
    locks: Client,
    database: Arc<Database>,
}

async fn pay(State(app): State<App>) -> StatusCode {
    // A caller that hangs up drops this handler, but not the task.
    let task = tokio::spawn(async move {
        let invoice = app.locks.mutex("invoice:42").wait(Duration::from_secs(5));
        let invoice = invoice.max_hold(Duration::from_secs(30));
        invoice.run(|held| app.database.add_and_commit(held)).await
    });

    // The three results are the task's, the lock's and the transaction's.
    match task.await {
        Ok(Ok(Ok(()))) => StatusCode::OK,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

async fn pay_without_a_task(State(app): State<App>) {
    let invoice = app.locks.mutex("invoice:42");
    invoice.run(|held| app.database.add_and_commit(held)).await.unwrap().unwrap();
}

async fn pay_under_the_layer(State(app): State<App>, Extension(held): Extension<Held>) {
    app.database.add_and_commit(held).await.unwrap();
}

#[test]
fn guide_shows_this_example() {
    super::assert_example_is_in("Cancellation", include_str!("cancellation.rs"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn handler_that_spawns_the_whole_run_loses_no_update_needs_postgres() {
    let app = start_app().await;
    let routes = Router::new().route("/invoices/42", post(pay)).with_state(app.clone());

    hang_up_during_the_commit(&app.database, routes).await;
    tokio::time::sleep(TIME_TO_RELEASE).await;
    pay_beside_the_commit(&app).await;

    assert_eq!(app.database.balance().await, 2);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn layers_of_the_axum_example_lose_no_update_needs_postgres() {
    let app = start_app().await;
    let routes = Router::new().route("/invoices/42", post(pay_under_the_layer));
    let routes = axum_example::with_locks(routes.with_state(app.clone()), app.locks.clone());

    hang_up_during_the_commit(&app.database, routes).await;
    tokio::time::sleep(TIME_TO_RELEASE).await;
    pay_beside_the_commit(&app).await;

    assert_eq!(app.database.balance().await, 2);
}

/// This control shows that the other tests would notice a lost update.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn handler_without_a_task_loses_an_update_needs_postgres() {
    let app = start_app().await;
    let routes = Router::new().route("/invoices/42", post(pay_without_a_task));

    hang_up_during_the_commit(&app.database, routes.with_state(app.clone())).await;
    until_free(&app.locks, "invoice:42", PATIENCE).await;
    pay_beside_the_commit(&app).await;

    assert_eq!(app.database.balance().await, 1);
}

async fn start_app() -> App {
    let locks = fencelock::connect("memory:").await.unwrap();
    let database = Arc::new(Database::start().await);
    App { locks, database }
}

/// Makes a second payment, and lets the first one commit once the second can get no further.
async fn pay_beside_the_commit(app: &App) {
    let invoice = app.locks.mutex("invoice:42");
    let second = invoice.run(|held| app.database.add_and_commit(held));

    let finish_first = async {
        until(async || {
            let lock = app.locks.inspect("invoice:42").await.unwrap();
            let waits_for_lock = matches!(lock, Inspection::Held(holder) if holder.waiting == 1);
            let waits_for_row = app.database.blocked_transactions().await == 2;
            waits_for_lock || waits_for_row
        })
        .await;
        app.database.allow_commits().await;
    };

    let (paid, ()) = tokio::join!(second, finish_first);
    paid.unwrap().unwrap();
}

/// Serves `routes`, sends a request, and returns once the server has dropped its future.
async fn hang_up_during_the_commit(database: &Database, routes: Router) {
    let dropped = Arc::new(Notify::new());
    let routes = routes.layer(middleware::from_fn_with_state(Arc::clone(&dropped), report_drop));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, routes).await });

    let mut caller = TcpStream::connect(address).await.unwrap();
    caller.write_all(b"POST /invoices/42 HTTP/1.1\r\nHost: shop\r\n\r\n").await.unwrap();
    until(async || database.blocked_transactions().await == 1).await;

    drop(caller);
    tokio::time::timeout(PATIENCE, dropped.notified()).await.expect("axum drops the handler");
}

async fn report_drop(State(dropped): State<Arc<Notify>>, request: Request, next: Next) -> Response {
    struct NotifyOnDrop(Arc<Notify>);

    impl Drop for NotifyOnDrop {
        fn drop(&mut self) {
            self.0.notify_one();
        }
    }

    let _reporter = NotifyOnDrop(dropped);
    next.run(request).await
}

async fn until(condition: impl AsyncFn() -> bool) {
    let poll = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };

    tokio::time::timeout(PATIENCE, poll).await.expect("the condition holds in time");
}
