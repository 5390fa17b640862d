//! Tests the warning about a long wait, on a paused clock.

use fencelock::{Client, registry::Registry, testing::TestStore};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::{
    capture,
    support::{self, millis, secs, take, until},
};

fn warnings(lock: &str) -> Vec<String> {
    let (text, lock) = (capture::text(), format!(r#""lock": "{lock}""#));
    let lines = text.lines().filter(|line| line.contains("still waiting") && line.contains(&lock));
    lines.map(str::to_owned).collect()
}

#[tokio::test(start_paused = true)]
async fn many_waiters_cause_one_warning_that_names_the_holder_and_repeats_rarely() {
    capture::install();
    let store = TestStore::new();
    let _held = take(store.client().mutex("long:many").label("importer")).await;
    let client = store.client();
    let (mutex, lock) = (client.mutex("long:many"), client.rwlock("long:many"));
    let waiters = async {
        tokio::join!(
            join_all((0..100).map(|_| mutex.lock())),
            join_all((0..100).map(|_| lock.read()))
        )
    };
    let mut waiters = Box::pin(waiters);
    for (wait, count) in [(29, 0), (2, 1), (290, 1), (10, 2)] {
        assert!(timeout(secs(wait), &mut waiters).await.is_err());
        assert_eq!(warnings("long:many").len(), count);
    }
    let first = &warnings("long:many")[0];
    assert!(first.contains("importer") && first.contains(r#""waited": "30"#), "{first}");
}

#[tokio::test(start_paused = true)]
async fn warning_names_an_outage() {
    capture::install();
    let store = TestStore::new();
    let client = store.client();
    client.connect_now().await.unwrap();
    store.disconnect(&client);
    let error = client.mutex("long:outage").wait(secs(40)).lock().await.unwrap_err();
    assert!(matches!(&warnings("long:outage")[..], [only] if only.contains(&error.to_string())));
}

#[tokio::test(start_paused = true)]
async fn wait_behind_a_task_of_the_same_client_is_reported() {
    capture::install();
    let client = Client::builder("memory:").warn_after(secs(5)).build().unwrap();
    let (mutex, registry): (_, Registry) = (client.mutex("long:own"), client.registry("long"));
    let lock = registry.obtain("registry");
    let _held = (mutex.lock().await.unwrap(), lock.lock().await.unwrap());
    assert!(timeout(secs(6), async { tokio::join!(mutex.lock(), lock.lock()) }).await.is_err());
    assert_eq!(["long:own", "long:registry"].map(|lock| warnings(lock).len()), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn standbys_and_clients_without_the_setting_are_silent() {
    capture::install();
    let client = TestStore::new().client();
    let silent = Client::builder("memory:").warn_after(secs(0)).build().unwrap().mutex("long:off");
    let (election, latch) = (client.election("long:leader"), client.latch("long:latch", 1));
    let barrier = client.barrier("long:barrier", 2);
    let _held = (election.campaign("first").await.unwrap(), silent.lock().await.unwrap());
    tokio::select! {
        _ = election.campaign("second") => panic!("two leaders"),
        _ = latch.wait() => panic!("the latch opened"),
        _ = barrier.wait() => panic!("the barrier opened"),
        _ = silent.lock() => panic!("two holders"),
        () = sleep(secs(50)) => {}
    }
    for lock in ["long:leader", "long:latch", "long:barrier", "long:off"] {
        assert_eq!(warnings(lock), [""; 0]);
    }
}

async fn warns_on(url: String, dialect: &str, lock: &str) {
    capture::install();
    let builder = Client::builder(url).dialect(dialect).request_timeout(secs(10));
    let client = || builder.clone().warn_after(millis(200)).build().unwrap();
    let (_held, mutex) = (take(client().mutex(lock)).await, client().mutex(lock));
    tokio::select! {
        _ = mutex.lock() => panic!("two holders"),
        () = until("the wait is reported", || warnings(lock).iter().any(|it| it.contains("held by"))) => {}
    }
}

#[tokio::test]
async fn each_store_and_way_of_waiting_warns() {
    let (sqlite, redis) = (support::TestStore::sqlite(), support::TestStore::redis("native"));
    warns_on(sqlite.url(), "native", "long:sqlite").await;
    for dialect in ["native", "plain", "redisson"] {
        warns_on(redis.url(), dialect, &format!("long:{dialect}")).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn long_wait_warns_needs_postgres() {
    let store = support::TestStore::postgres();
    warns_on(store.url(), "native", "long:postgres").await;
}
