//! Tests that every kind of resource loses no update when the lock store repeats or lowers a token.

use std::time::{Duration, SystemTime};

use fencelock::{Client, FencingToken, Guard};
use fencelock_testkit::{Persistence, RedisServer, Replicated};

use crate::{
    fenced::{
        resources::{Counter, Rule, counters},
        token,
    },
    support::{LONG_TIMEOUT, secs},
};

/// A holder that increments a counter in two steps, and stops when it is refused.
#[derive(Clone, Copy)]
enum Holder {
    New,
    HasRead(i64),
    Stopped,
}

/// Lets holders take their steps in `order`, and returns how many accepted updates were lost.
fn lost_updates(
    counter: &mut dyn Counter,
    first: Rule,
    tokens: &[FencingToken],
    order: &[usize],
) -> i64 {
    let mut holders = vec![Holder::New; tokens.len()];
    let mut accepted = 0;
    for &index in order {
        holders[index] = match holders[index] {
            Holder::New => {
                counter.read(first, tokens[index]).map_or(Holder::Stopped, Holder::HasRead)
            }
            Holder::HasRead(count) => {
                accepted += i64::from(counter.write(tokens[index], count + 1));
                Holder::Stopped
            }
            Holder::Stopped => Holder::Stopped,
        };
    }
    assert!(accepted > 0, "every holder was refused: {tokens:?} in the order {order:?}");

    let highest = *tokens.iter().max().unwrap();
    accepted - counter.read(Rule::Raise, highest).unwrap()
}

/// Returns every order in which three holders can take two steps each.
fn orders() -> Vec<Vec<usize>> {
    let mut orders = vec![Vec::new()];
    for _ in 0..6 {
        let mut longer = Vec::new();
        for order in &orders {
            for holder in 0..3 {
                let steps = order.iter().filter(|&&taken| taken == holder).count();
                if steps < 2 {
                    longer.push([&order[..], &[holder]].concat());
                }
            }
        }
        orders = longer;
    }
    orders
}

#[test]
#[ignore = "slow"]
fn no_interleaving_of_three_holders_loses_an_update_needs_extended() {
    let server = RedisServer::start();
    let orders = orders();
    assert_eq!(orders.len(), 90);

    // The orders treat the holders alike, so these cover every ranking of three tokens.
    for numbers in [[1, 1, 1], [1, 1, 2], [1, 2, 2], [1, 2, 3]] {
        for order in &orders {
            for (kind, mut counter) in counters(&server) {
                let lost = lost_updates(&mut *counter, Rule::RaiseOnce, &numbers.map(token), order);
                assert_eq!(lost, 0, "{kind}: tokens {numbers:?} in the order {order:?}");
            }
        }
    }
}

/// Checks two holders that a real store gave the same token. The second one reads and writes
/// between the first one's read and write.
fn assert_only_the_strict_check_helps(first: &Guard, second: &Guard) {
    let tokens = [first, second].map(|guard| guard.fencing_token().unwrap());
    assert_eq!(tokens[0], tokens[1]);

    let server = RedisServer::start();
    for (rule, expected) in [(Rule::RaiseOnce, 0), (Rule::Raise, 1)] {
        for (kind, mut counter) in counters(&server) {
            let lost = lost_updates(&mut *counter, rule, &tokens, &[0, 1, 1, 0]);
            assert_eq!(lost, expected, "{kind} with {rule:?}");
        }
    }
}

/// Locks with a floor that is ahead of the clock, so that the token is the floor's successor.
async fn lock_above(server: &RedisServer, floor: FencingToken) -> Guard {
    let locks = Client::builder(server.url()).request_timeout(LONG_TIMEOUT).build().unwrap();
    locks.mutex("account").ttl(secs(60)).floor(floor).lock().await.unwrap()
}

fn floor_ahead_of_the_clock() -> FencingToken {
    let ahead = SystemTime::UNIX_EPOCH.elapsed().unwrap() + Duration::from_millis(9_900);
    token(u64::try_from(ahead.as_micros()).unwrap())
}

#[tokio::test]
async fn split_brain_loses_no_update() {
    let servers = Replicated::without_sentinels(1);
    let (primary, replica) = (servers.primary(), servers.replicas()[0]);
    replica.cli(&["REPLICAOF", "NO", "ONE"]);

    let floor = floor_ahead_of_the_clock();
    let (first, second) = tokio::join!(lock_above(primary, floor), lock_above(replica, floor));
    assert_only_the_strict_check_helps(&first, &second);
}

#[tokio::test]
async fn restart_from_a_snapshot_loses_no_update() {
    let server = RedisServer::builder().persistence(Persistence::Rdb).start();
    server.cli(&["SAVE"]);

    let floor = floor_ahead_of_the_clock();
    let first = lock_above(&server, floor).await;
    server.kill();
    server.restart();
    let second = lock_above(&server, floor).await;
    assert_only_the_strict_check_helps(&first, &second);
}
