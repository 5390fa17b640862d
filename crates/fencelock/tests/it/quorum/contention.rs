//! Tests that all contending clients acquire the lock and none hangs.

use std::sync::{
    Arc,
    atomic::{AtomicU32, AtomicU64, Ordering::SeqCst},
};

use fencelock::{Client, Released, store::Store, testing::MemoryStore};
use fencelock_quorum::QuorumStore;

use crate::support::TIMEOUT;

/// Creates `count` clients of one quorum of memory stores.
fn clients(nodes: usize, count: usize) -> Vec<Client> {
    let nodes: Vec<_> = (0..nodes).map(|_| MemoryStore::new()).collect();
    let client = |_| {
        let stores = nodes.iter().map(|node| Arc::new(node.new_client()) as Arc<dyn Store>);
        let store = QuorumStore::builder(stores).build().unwrap();
        Client::with_store(Arc::new(store))
    };
    (0..count).map(client).collect()
}

async fn all<T: Send + 'static>(tasks: Vec<tokio::task::JoinHandle<T>>) {
    let all = async {
        for task in tasks {
            task.await.expect("no task panics");
        }
    };
    tokio::time::timeout(TIMEOUT, all).await.expect("every task finishes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn contenders_exclude_each_other_with_increasing_tokens() {
    for nodes in [2, 3, 5] {
        let (inside, highest) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU64::new(0)));
        let tasks = clients(nodes, 6).into_iter().map(|client| {
            let (inside, highest) = (Arc::clone(&inside), Arc::clone(&highest));
            tokio::spawn(async move {
                for _ in 0..10 {
                    let guard = client
                        .mutex("job")
                        .wait(TIMEOUT)
                        .lock()
                        .await
                        .expect("the lock is granted");
                    assert_eq!(inside.fetch_add(1, SeqCst), 0, "two holds overlap");
                    let fence =
                        u64::from(guard.fencing_token().expect("the nodes issue fencing tokens"));
                    assert!(
                        highest.swap(fence, SeqCst) < fence,
                        "the fencing token did not increase"
                    );
                    tokio::task::yield_now().await;
                    assert_eq!(inside.fetch_sub(1, SeqCst), 1, "two holds overlap");
                    assert_eq!(guard.release().await, Released::Held);
                }
            })
        });
        all(tasks.collect()).await;
    }
}

/// The sets have the same two names in either order, or one of them twice. See node-redlock #305
/// and Redisson #1160.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sets_in_different_orders_do_not_block_each_other() {
    let orders = [vec!["a", "b"], vec!["b", "a"], vec!["a", "a"]];
    let tasks = clients(3, 3).into_iter().zip(orders).map(|(client, names)| {
        tokio::spawn(async move {
            for _ in 0..20 {
                let set = client.mutexes(names.clone()).wait(TIMEOUT);
                let guard = set.lock().await.expect("the lock is granted");
                assert_eq!(guard.release().await, Released::Held);
            }
            assert!(client.list("").await.expect("all nodes reply").len() <= 2);
        })
    });
    all(tasks.collect()).await;
}
