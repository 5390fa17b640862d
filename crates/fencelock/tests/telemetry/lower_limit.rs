//! Tests the warning that a semaphore's stored limit is below the caller's.

use crate::{capture, support::TestStore};

fn warnings(name: &str) -> usize {
    capture::text().matches(&format!("`{name}` keeps its stored limit of 2")).count()
}

#[tokio::test]
async fn caller_with_a_higher_limit_is_told_once() {
    capture::install();
    let stores =
        [TestStore::sqlite(), TestStore::redis("native"), TestStore::redis("redisson-permits")];

    for (index, store) in stores.iter().enumerate() {
        let client = store.tolerant_client();
        let (free, full) = (format!("free:{index}"), format!("full:{index}"));
        client.semaphore(free.as_str(), 2).acquire().await.unwrap().release().await;
        let _all = client.semaphore(full.as_str(), 2).acquire_many(2).await.unwrap();

        client.semaphore(free.as_str(), 1).acquire().await.unwrap().release().await;
        assert_eq!(warnings(&free), 0, "a lower limit needs no action");

        for _ in 0..2 {
            client.semaphore(free.as_str(), 3).acquire().await.unwrap().release().await;
            assert!(client.semaphore(full.as_str(), 3).try_acquire().await.unwrap_err().is_busy());
        }
        assert_eq!(warnings(&free), 1);
        assert_eq!(warnings(&full), 1);
    }
}
