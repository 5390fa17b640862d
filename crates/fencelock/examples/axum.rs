//! An axum service that handles one payment per invoice at a time, across any number of machines.
//!
//! `cargo run -p fencelock --example axum [STORE]`

use std::{convert::Infallible, time::Duration};

use axum::{
    Extension, Router,
    error_handling::HandleErrorLayer,
    extract::Request,
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::post,
};
use fencelock::{
    Client, Held,
    tower::{LockError, LockLayer},
};
use http::{StatusCode, header::RETRY_AFTER};

mod shown;

use shown::{Outcome, post_to, shown};

#[tokio::main]
async fn main() -> Outcome {
    let store = std::env::args().nth(1).unwrap_or_else(|| "memory:".to_owned());
    example(&store).await
}

/// Returns the name of the lock that a request needs, if any.
fn lock_name(request: &Request) -> Option<String> {
    // Parsing gives `/invoices/42` and `/invoices/042` the same lock.
    let id: u64 = request.uri().path().strip_prefix("/invoices/")?.parse().ok()?;
    Some(format!("invoice:{id}"))
}

/// Without a lock there is no `Held`, so axum refuses a request whose ID was not a number.
async fn pay(Extension(held): Extension<Held>) -> String {
    let token = held.fencing_token().map_or(0, u64::from);
    format!("paid under fencing token {token}")
}

async fn refuse(error: LockError<Infallible>) -> impl IntoResponse {
    let retry_after = error.retry_after().map(|delay| [(RETRY_AFTER, delay.as_secs().to_string())]);
    let status = error.status().unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, retry_after, error.to_string())
}

/// Handles the request in a task. Otherwise a caller that hangs up would cancel it, which releases
/// the lock at once, even while a commit is on its way.
async fn run_to_completion(request: Request, next: Next) -> Response {
    match tokio::spawn(next.run(request)).await {
        Ok(response) => response,
        Err(_panic) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

pub(crate) fn with_locks(routes: Router, locks: Client) -> Router {
    // No caller can cancel a handler that hangs, so `max_hold` does.
    let lock = LockLayer::new(locks, lock_name).configure(|mutex| {
        mutex.wait(Duration::ZERO).max_hold(Duration::from_secs(30)).class("invoice")
    });

    // The first layer is the outermost. The task must contain the lock, not only the handler.
    routes.layer((middleware::from_fn(run_to_completion), HandleErrorLayer::new(refuse), lock))
}

pub(crate) async fn example(store: &str) -> Outcome {
    let locks = fencelock::connect(store).await?;
    let routes = Router::new().route("/invoices/{id}", post(pay));
    let app = with_locks(routes, locks.clone());

    let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move { axum::serve(listener, app).await });

    let elsewhere = locks.mutex("invoice:42").lock().await?;
    let before = elsewhere.fencing_token().map_or(0, u64::from);
    let busy = post_to(address, "/invoices/42").await?;
    let is_locked = busy.starts_with("HTTP/1.1 423") && busy.contains("retry-after: 1");
    shown(is_locked, "an invoice that is being paid elsewhere is locked")?;

    let padded = post_to(address, "/invoices/042").await?;
    shown(padded.starts_with("HTTP/1.1 423"), "another spelling of its ID is locked too")?;

    let encoded = post_to(address, "/invoices/%342").await?;
    shown(encoded.starts_with("HTTP/1.1 500"), "a request without a lock is not handled")?;

    let other = post_to(address, "/invoices/43").await?;
    shown(other.starts_with("HTTP/1.1 200"), "other invoices are not locked")?;

    elsewhere.release().await;
    let paid = post_to(address, "/invoices/42").await?;
    let last_word = paid.rsplit(' ').next().unwrap_or_default();
    let token: u64 = last_word.parse().unwrap_or(0);
    shown(token > before, "after the release, it is paid with a higher fencing token")
}
