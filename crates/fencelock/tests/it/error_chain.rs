//! Tests that a reporter that prints every source of an error shows each cause once.

use std::{error::Error as _, sync::Arc};

use fencelock::{
    Client, Error,
    store::{StoreError, StoreErrorKind},
    testing::{Fault, FaultyStore, ManualClock, MemoryStore, Operation},
};
use fencelock_testkit::{RedisServer, port::ReservedPort};

/// Returns the messages of the chain as `anyhow` prints them, after checking that none contains
/// another.
fn distinct_messages(error: &Error) -> String {
    let chain =
        std::iter::successors(Some(error as &(dyn std::error::Error + 'static)), |&e| e.source());
    // rusqlite's errors repeat their own source, which is not ours to change.
    let chain = chain.filter(|error| !error.is::<rusqlite::ffi::Error>());
    let messages: Vec<String> = chain.map(|error| error.to_string().to_lowercase()).collect();
    let all = messages.join(": ");
    for message in &messages {
        let words = message.split(" (os error").next().unwrap_or_default();
        assert_eq!(all.matches(words).count(), 1, "{messages:#?}");
    }
    all
}

#[tokio::test]
async fn refused_connection_is_printed_once() {
    let port = ReservedPort::random();
    let url = format!("redis://127.0.0.1:{}/", port.port());
    let job = fencelock::connect(url).await.unwrap().mutex("job");
    // A wait retries, and reports the cause of an earlier attempt.
    for error in [job.try_lock().await.unwrap_err(), job.lock().await.unwrap_err()] {
        let all = distinct_messages(&error);
        assert_eq!(all.matches("can't be reached").count(), 1, "{all}");
        assert!(all.contains("connection refused"), "{all}");
        assert!(error.to_string().contains("can't be reached"), "{error}");
    }
}

#[tokio::test]
async fn server_error_is_printed_once() {
    let server = RedisServer::start();
    let locks = fencelock::connect(server.url_as("nobody", "wrong")).await.unwrap();
    let all = distinct_messages(&locks.mutex("job").lock().await.unwrap_err());
    assert!(all.contains("rejected the username") && all.contains("wrongpass"), "{all}");
}

#[tokio::test]
async fn sqlite_error_is_printed_once() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("notes.txt");
    std::fs::write(&file, "These notes are not a lock file.\n".repeat(100)).unwrap();
    for path in [file.join("locks.db"), file] {
        let locks = fencelock::connect(format!("sqlite:{}", path.display())).await.unwrap();
        let all = distinct_messages(&locks.mutex("job").lock().await.unwrap_err());
        assert!(all.contains("notes.txt"), "{all}");
    }
}

#[tokio::test]
async fn source_is_the_store_error() {
    let store = FaultyStore::new(MemoryStore::manual(ManualClock::new()));
    let locks = Client::with_store(Arc::new(store.clone()));
    store.inject(Operation::Acquire, Fault::Fail(StoreErrorKind::Denied));
    let error = locks.mutex("job").lock().await.unwrap_err();
    assert_eq!(distinct_messages(&error).matches("injected failure").count(), 1);
    let source: &StoreError = error.source().unwrap().downcast_ref().unwrap();
    assert_eq!((source.kind(), source.message()), (StoreErrorKind::Denied, "injected failure"));
}
