//! Runs the fencing examples on Redis and SQLite. Each asserts that a paused holder is rejected.
#![allow(dead_code)] // The examples' `main` is not called.
#![allow(clippy::duplicate_mod)] // They share a module.

use fencelock_testkit::{Postgres, RedisServer};

#[path = "../../../examples/fenced_file.rs"]
mod fenced_file;
#[path = "../../../examples/fenced_http.rs"]
mod fenced_http;
#[path = "../../../examples/fenced_object.rs"]
mod fenced_object;
#[path = "../../../examples/fenced_postgres.rs"]
mod fenced_postgres;
#[path = "../../../examples/fenced_redis.rs"]
mod fenced_redis;
#[path = "../../../examples/fenced_sql.rs"]
mod fenced_sql;

/// Returns the URL of a SQLite store in `folder`.
fn file(folder: &tempfile::TempDir) -> String {
    format!("sqlite:{}", folder.path().join("locks.db").display())
}

#[tokio::test]
async fn redis_value_rejects_a_paused_holder() {
    let server = RedisServer::start();
    fenced_redis::example(&server.url(), &server.url()).await.expect("the example succeeds");
    // The locks can also be in a different store from the value.
    let folder = tempfile::tempdir().expect("a temporary directory");
    fenced_redis::example(&file(&folder), &server.url()).await.expect("the example succeeds");
}

#[tokio::test]
async fn sqlite_row_rejects_a_paused_holder() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    fenced_sql::example(&file(&folder)).await.expect("the example succeeds");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres_transaction_rejects_a_paused_holder_needs_postgres() {
    let database = Postgres::start();
    let server = RedisServer::start();
    fenced_postgres::example(&server.url(), &database.url()).await.expect("the example succeeds");
}

#[tokio::test]
async fn file_rejects_a_paused_holder() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    fenced_file::example(&file(&folder), folder.path()).await.expect("the example succeeds");
}

#[tokio::test]
async fn object_store_rejects_a_paused_holder() {
    let server = RedisServer::start();
    fenced_object::example(&server.url()).await.expect("the example succeeds");
}

#[tokio::test]
async fn http_service_rejects_a_paused_holder() {
    let server = RedisServer::start();
    let folder = tempfile::tempdir().expect("a temporary directory");
    fenced_http::example(&server.url(), folder.path()).await.expect("the example succeeds");
}
