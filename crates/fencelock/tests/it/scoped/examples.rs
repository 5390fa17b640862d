//! Runs the blocking and stream examples, which contain their own assertions.
#![allow(dead_code)] // The examples' `main` is not called.

use fencelock_testkit::RedisServer;

#[path = "../../../examples/blocking.rs"]
mod blocking;
#[path = "../../../examples/stream.rs"]
mod stream;

#[test]
fn blocking_example_runs() {
    blocking::example("memory:").expect("the example succeeds");
    blocking::example(&RedisServer::start().url()).expect("the example succeeds");
}

#[tokio::test]
async fn stream_example_runs() {
    stream::example("memory:").await.expect("the example succeeds");
    stream::example(&RedisServer::start().url()).await.expect("the example succeeds");
}
