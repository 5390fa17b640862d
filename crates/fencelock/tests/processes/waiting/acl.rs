//! Tests waiting when the Redis ACL forbids subscribing or publishing.

use std::time::Duration;

use fencelock_testkit::{RedisServer, eventually};

use crate::waiting::child::{Child, LIMIT};

const PROCESSES: usize = 3;
const WAITERS: usize = 12;

/// Queues waiters from several processes one at a time, and asserts that they are served in order.
fn served_in_order(server: &RedisServer, mode: &str) {
    let mut children: Vec<Child> =
        (0..PROCESSES).map(|_| Child::start(&server.url_as("app", "secret"))).collect();
    children[0].lock("first", "job", "strict", LIMIT);
    children[0].granted("first");
    for number in 0..WAITERS {
        let child = &mut children[number % PROCESSES];
        child.lock(&number.to_string(), "job", mode, LIMIT);
        let ahead = if mode == "strict" { number } else { number.min(PROCESSES - 1) };
        eventually(LIMIT, "the waiter is queued", || {
            child.waiting("job") == u64::try_from(ahead + 1).expect("a small number")
        });
    }
    children[0].release("first");
    let mut last = 0;
    let mut longest = Duration::ZERO;
    let mut releasing = children[0].wait("releasing", "first");
    for number in 0..WAITERS {
        let id = number.to_string();
        let child = &mut children[number % PROCESSES];
        let granted = child.granted(&id);
        assert!(granted.token() > last, "{granted:?}");
        last = granted.token();
        longest = longest.max(granted.after(&releasing));
        releasing = child.release(&id).0;
    }
    println!("{mode}: {WAITERS} were served in order, each within {longest:?}");
}

fn server(rules: &str) -> RedisServer {
    let rules = format!("on >secret ~fencelock:* &fencelock:* +@all {rules}");
    RedisServer::builder().acl_user("app", &rules).start()
}

#[test]
#[ignore = "slow"]
fn order_is_kept_without_subscribe_needs_extended() {
    served_in_order(&server("-subscribe -psubscribe -ssubscribe"), "strict");
}

#[test]
#[ignore = "slow"]
fn order_is_kept_without_publish_needs_extended() {
    served_in_order(&server("-publish -spublish"), "strict");
}

#[test]
#[ignore = "slow"]
fn order_is_kept_without_channels_needs_extended() {
    served_in_order(&server("resetchannels"), "strict");
}
