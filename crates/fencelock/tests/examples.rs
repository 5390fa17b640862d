//! Runs examples on Redis, SQLite and the memory store. The read-write lock, semaphore, stream and
//! blocking examples run with the tests of those features.
//!
//! The examples contain their own assertions. They install a global metrics recorder and a global
//! tracing subscriber.
#![cfg(all(
    target_os = "linux",
    feature = "metrics-0_25",
    feature = "quorum",
    feature = "redis",
    feature = "sqlite",
    feature = "tower",
    feature = "tracing"
))]
#![allow(dead_code)] // The examples' `main` is not called.
#![allow(clippy::duplicate_mod)] // They share a module.
#![allow(clippy::expect_used)]

use fencelock_testkit::RedisServer;

#[path = "../examples/axum.rs"]
mod axum_example;
#[path = "../examples/cron.rs"]
mod cron_example;
#[path = "../examples/election.rs"]
mod election_example;
#[path = "../examples/guard.rs"]
mod guard_example;
#[path = "../examples/handler.rs"]
mod handler_example;
#[path = "../examples/metrics.rs"]
mod metrics_example;
#[path = "../examples/otel.rs"]
mod otel_example;
#[path = "../examples/quorum.rs"]
mod quorum_example;
#[path = "../examples/redlock.rs"]
mod redlock_example;
#[path = "../examples/scoped.rs"]
mod scoped_example;
#[path = "../examples/single_flight.rs"]
mod single_flight_example;
#[path = "../examples/tower.rs"]
mod tower_example;

#[tokio::test]
async fn introductory_examples_run() {
    let server = RedisServer::start();
    guard_example::example(&server.url()).await.expect("the example succeeds");
    scoped_example::example(&server.url()).await.expect("the example succeeds");
    let address = "10.0.0.7:8080".to_owned();
    election_example::example(&server.url(), address).await.expect("the example succeeds");
    quorum_example::example(&vec!["memory:".to_owned(); 5]).await.expect("the example succeeds");
}

#[tokio::test]
async fn redlock_example_runs_in_memory_and_on_three_servers() {
    redlock_example::example(&[]).await.expect("the example succeeds");

    let servers = [(); 3].map(|()| RedisServer::start());
    let urls = servers.each_ref().map(|server| format!("{}?request_timeout=30s", server.url()));
    redlock_example::example(&urls).await.expect("the example succeeds");
}

#[tokio::test]
async fn axum_example_runs() {
    let server = RedisServer::start();
    axum_example::example(&server.url()).await.expect("the example succeeds");
}

#[tokio::test]
async fn tower_example_runs() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let store = format!("sqlite:{}", folder.path().join("locks.db").display());
    tower_example::example(&store).await.expect("the example succeeds");
    let server = RedisServer::start();
    tower_example::example(&server.url()).await.expect("the example succeeds");
}

#[tokio::test]
async fn handler_example_runs() {
    handler_example::example("memory:").await.expect("the example succeeds");
}

#[tokio::test]
async fn single_flight_example_runs() {
    single_flight_example::example("memory:").await.expect("the example succeeds");
}

#[tokio::test]
async fn cron_example_runs() {
    cron_example::example().await.expect("the example succeeds");
}

#[tokio::test]
async fn metrics_example_runs() {
    metrics_example::example("memory:").await.expect("the example succeeds");
}

#[tokio::test]
async fn otel_example_runs() {
    let server = RedisServer::start();
    otel_example::example(&server.url()).await.expect("the example succeeds");
}
