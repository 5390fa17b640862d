//! A request that times out because the caller's own thread was blocked does not end the call.

use std::time::Duration;

use fencelock::{
    Client,
    testing::{Fault, Operation},
};
use fencelock_testkit::RedisServer;

use crate::support::{Simulation, started};

#[tokio::test]
async fn first_call_makes_one_real_attempt() {
    let server = RedisServer::start();
    let mutex = |name: &str, dialect| {
        Client::builder(server.url()).dialect(dialect).build().unwrap().mutex(name)
    };
    let mutexes = [
        mutex("unlimited", "native"),
        mutex("long", "native").wait(Duration::from_secs(60)),
        mutex("short", "native").wait(Duration::from_secs(1)),
        mutex("none", "native").wait(Duration::ZERO),
        mutex("polling", "plain").wait(Duration::from_secs(1)),
        mutex("hinted", "redisson").wait(Duration::from_secs(1)),
    ];
    let mut calls = Vec::new();
    for mutex in &mutexes {
        calls.push(started(mutex.lock()).await);
    }
    let once = mutex("once", "native");
    let trying = started(once.try_lock()).await;
    std::thread::sleep(Duration::from_millis(2_200));
    let (guards, tried) = tokio::join!(futures_util::future::join_all(calls), trying);
    guards.into_iter().collect::<Result<Vec<_>, _>>().unwrap();
    assert!(tried.is_ok(), "{tried:?}");
}

#[tokio::test]
async fn second_delay_is_named_as_the_cause() {
    let Simulation { clock, faulty: store, client, .. } = Simulation::new();
    (0..2).for_each(|_| store.inject(Operation::Acquire, Fault::LostRequest));
    let mutex = client.mutex("job").wait(Duration::from_secs(1));
    let call = tokio::spawn(started(async move { mutex.lock().await }).await);
    clock.advance(Duration::from_secs(3));
    while store.calls(Operation::Acquire) < 2 {
        assert!(!call.is_finished(), "there was no second attempt");
        tokio::task::yield_now().await;
        clock.advance(Duration::from_millis(1));
    }
    clock.advance(Duration::from_secs(3));
    let error = call.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("the runtime was blocked"), "{error}");
}
