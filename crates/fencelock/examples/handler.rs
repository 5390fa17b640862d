//! An axum handler that marks an invoice as paid under a lock, and fences the write.
//!
//! The database rejects a holder that was paused past its lease. The write is the holder's first
//! operation, so it must raise the token. Work that reads before it writes must raise the token
//! with the read instead, as in `docs/rust.md`. The same statement works on PostgreSQL, where
//! the token is a `BIGINT`.
//!
//! `axum.rs` uses `LockLayer` to take the lock and choose the status for a whole router.
//!
//! `cargo run --example handler [STORE]`

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    routing::post,
};
use fencelock::{Client, FencingToken, error::RetryAdvice};
use rusqlite::Connection;
use tokio::sync::Mutex;

#[derive(Clone)]
struct App {
    locks: Client,
    database: Arc<Mutex<Connection>>,
}

/// Returns `false` if the invoice does not exist, or has seen this token or a higher one.
async fn mark_paid(app: &App, id: i64, fencing_token: FencingToken) -> rusqlite::Result<bool> {
    let update = "UPDATE invoices SET paid = TRUE, fence = $1 WHERE id = $2 AND fence < $1";
    Ok(app.database.lock().await.execute(update, (i64::from(fencing_token), id))? == 1)
}

async fn pay(State(app): State<App>, Path(id): Path<i64>) -> StatusCode {
    let name = format!("invoice:{id}");
    let invoice = app.locks.mutex(name).require_fencing().wait(Duration::from_secs(3));
    let result = invoice
        .run(|held| async move {
            let fencing_token = held.fencing_token().expect("`require_fencing` guarantees one");
            mark_paid(&app, id, fencing_token).await
        })
        .await;
    // The outer result is the lock's, and the inner one is the work's.
    match result {
        Ok(Ok(true)) => StatusCode::OK,
        Ok(Ok(false)) => StatusCode::CONFLICT,
        Err(error) if error.is_lost() => StatusCode::CONFLICT,
        Err(error) if error.is_busy() => StatusCode::LOCKED,
        Err(error) if error.retry() == RetryAdvice::Later => StatusCode::SERVICE_UNAVAILABLE,
        Ok(Err(_)) | Err(_) => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let store = std::env::args().nth(1).unwrap_or_else(|| "memory:".to_owned());
    example(&store).await
}

pub(crate) async fn example(store: &str) -> Result<(), Box<dyn std::error::Error>> {
    let database = Connection::open_in_memory()?;
    database.execute_batch(
        "CREATE TABLE invoices (id BIGINT PRIMARY KEY, paid BOOLEAN,
                                fence BIGINT NOT NULL DEFAULT 0);
         INSERT INTO invoices (id) VALUES (42);",
    )?;
    let locks = fencelock::connect(store).await?;
    let app = App { locks, database: Arc::new(Mutex::new(database)) };

    // Pass this router to `axum::serve`.
    let _router: Router = Router::new().route("/invoices/{id}", post(pay)).with_state(app.clone());

    assert_eq!(pay(State(app.clone()), Path(42)).await, StatusCode::OK);
    assert!(!mark_paid(&app, 42, FencingToken::new(1)?).await?);
    println!("the invoice was paid, and a stale token was rejected");
    Ok(())
}
