//! The guide's payment server, which `cancellation.rs` exposes to hang-ups, retries and a shutdown.

use super::database::Database;

use std::{io, sync::Arc, time::Duration};

use axum::{
    Router,
    body::Bytes,
    extract::{Path, State},
    http::StatusCode,
    routing::post,
};
use fencelock::Client;
use tokio::net::TcpListener;
use tokio_util::task::TaskTracker;

#[derive(Clone)]
struct App {
    locks: Client,
    database: Arc<Database>,
    tasks: TaskTracker,
}

async fn pay(
    State(App { locks, database, tasks }): State<App>,
    Path((invoice, request_id)): Path<(u64, String)>,
    _body: Bytes, // While a large body is unread, axum cannot see a hang-up.
) -> StatusCode {
    let mutex = locks.mutex(format!("invoice:{invoice}")).wait(Duration::from_secs(5));
    let guard = match mutex.max_hold(Duration::from_secs(30)).lock().await {
        Ok(guard) => guard,
        Err(error) => {
            eprintln!("{error}");
            return StatusCode::SERVICE_UNAVAILABLE;
        }
    };

    let payment = guard.run(move |held| async move {
        // An earlier attempt can have committed after its caller had gone. If you fence the write,
        // store the fencing token before this read, or it can miss a commit that is on its way.
        if database.has_payment(invoice, &request_id).await? {
            return Ok(());
        }
        // One transaction stores the payment and its ID, and commits if `held.is_valid()`.
        database.add_payment(invoice, &request_id, held).await
    });

    // A caller that hangs up cancels the wait above, but not this task.
    let task = tasks.spawn(async move {
        match payment.await {
            Ok(Ok(())) => StatusCode::OK,
            failure => {
                eprintln!("invoice {invoice}: {failure:?}");
                StatusCode::INTERNAL_SERVER_ERROR
            }
        }
    });
    task.await.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

async fn serve(
    listener: TcpListener,
    app: App,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let routes = Router::new().route("/invoices/{invoice}/payments/{request_id}", post(pay));
    axum::serve(listener, routes.with_state(app.clone())).with_graceful_shutdown(shutdown).await?;

    // axum does not wait for the tasks, and closing the client first would cancel them.
    app.tasks.close();
    app.tasks.wait().await;
    app.locks.close().await;
    Ok(())
}

/// Runs the example, whose items are private as they are in the guide.
pub(super) async fn run(
    listener: TcpListener,
    locks: Client,
    database: Arc<Database>,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let app = App { locks, database, tasks: TaskTracker::new() };
    serve(listener, app, shutdown).await
}

#[test]
fn guide_shows_this_example() {
    super::assert_example_is_in("Cancellation", include_str!("payment.rs"));
}
