//! Tests hand-off latency between processes over a slow network.

use std::time::{Duration, Instant};

use fencelock_testkit::{Proxy, RedisServer};

use crate::waiting::child::Child;

const ROUNDS: usize = 40;

/// Two processes take turns through a proxy, and their median hand-off is compared with the median
/// round trip. On the slow network, a second round trip would show even on a loaded machine. The
/// result for the fast network is only printed.
#[test]
#[ignore = "slow"]
fn hand_off_takes_one_round_trip_needs_extended() {
    let _figure = measure(Duration::from_millis(1), Duration::from_millis(20));
    let trips = measure(Duration::from_millis(20), Duration::from_millis(100));
    assert!(trips < 1.6, "{trips}");
}

/// Returns the hand-off time in round trips. `hold` must be long enough for the other process to
/// queue again.
fn measure(one_way: Duration, hold: Duration) -> f64 {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    proxy.delay_requests(one_way);
    proxy.delay_replies(one_way);
    let mut children = [Child::plain(&proxy.url()), Child::plain(&proxy.url())];
    for child in &mut children {
        child.send(format_args!("bounce all {ROUNDS} job {}", hold.as_millis()));
    }
    let round_trip = median(round_trips(&proxy));
    let mut grants = Vec::new();
    for (process, child) in children.iter().enumerate() {
        for grant in child.wait("bounced", "all").rest.split(' ') {
            let numbers: Vec<u64> =
                grant.split(':').map(|word| word.parse().expect("a number")).collect();
            let [token, acquired, releasing] = numbers[..] else { panic!("{grant}") };
            grants.push((token, process, acquired, releasing));
        }
    }
    grants.sort_unstable();
    let mut hand_offs = Vec::new();
    for pair in grants.windows(2) {
        let ((_, from, _, releasing), (_, to, acquired, _)) = (pair[0], pair[1]);
        assert!(acquired > releasing, "{pair:?}");
        if from != to {
            hand_offs.push(Duration::from_nanos(acquired - releasing));
        }
    }
    assert!(hand_offs.len() > ROUNDS / 2, "only {} hand-offs changed the process", hand_offs.len());
    let hand_off = median(hand_offs);
    let trips = hand_off.as_secs_f64() / round_trip.as_secs_f64();
    println!("a hand-off takes {hand_off:?}, a round trip {round_trip:?}: {trips:.2} round trips");
    trips
}

fn round_trips(proxy: &Proxy) -> Vec<Duration> {
    let mut connection = redis::Client::open(proxy.url())
        .and_then(|client| client.get_connection())
        .expect("the client connects");
    let mut ping = || {
        let start = Instant::now();
        let _: String = redis::cmd("PING").query(&mut connection).expect("a pong");
        start.elapsed()
    };
    (0..ROUNDS).map(|_| ping()).collect()
}

fn median(mut spans: Vec<Duration>) -> Duration {
    spans.sort_unstable();
    spans[spans.len() / 2]
}
