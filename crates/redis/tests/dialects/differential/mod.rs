//! Compares the native scripts with `LockTable` on random sequences of operations.

mod fast_shares;
pub(crate) mod layout;
mod operations;
mod shares;

use std::sync::Arc;

use fencelock_redis::RedisStore;
use fencelock_store::Subscription;
use fencelock_testkit::RedisServer;
use proptest::{
    prelude::*,
    test_runner::{RngSeed, TestRunner},
};
use tokio::runtime::{Builder, Runtime};

use crate::support::{Subscriber, native};

/// A server with a controlled clock, and a store that is subscribed to its wakeups.
struct Harness {
    subscription: Subscription,
    subscriber: Arc<Subscriber>,
    store: RedisStore,
    server: RedisServer,
    runtime: Runtime,
}

impl Harness {
    fn start() -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let server = RedisServer::builder().clock().start();
        let store = native(&server);
        let (subscriber, subscription) = runtime.block_on(Subscriber::listen(&store));
        Self { subscription, subscriber, store, server, runtime }
    }

    /// Runs `test` on an empty server for each generated sequence. `source_file` locates the saved
    /// regressions.
    fn run<S: Strategy>(
        &self,
        source_file: &'static str,
        cases: Cases,
        sequences: &S,
        test: impl Fn(S::Value),
    ) {
        let config = ProptestConfig {
            cases: cases.count,
            rng_seed: cases.seed,
            source_file: Some(source_file),
            ..ProptestConfig::default()
        };
        let outcome = TestRunner::new(config).run(sequences, |sequence| {
            self.server.cli(&["FLUSHALL"]);
            let _ = self.subscriber.take();
            test(sequence);
            Ok(())
        });
        if let Err(error) = outcome {
            panic!("{error}");
        }
    }
}

/// Which sequences a test generates.
#[derive(Clone, Copy)]
struct Cases {
    count: u32,
    seed: RngSeed,
}

impl Cases {
    /// Selects the same sequences in each run, so that what a short sample covers is not left to
    /// chance.
    fn sample(count: u32) -> Self {
        Self { count, seed: RngSeed::Fixed(0) }
    }

    /// Selects new sequences in each run. `PROPTEST_CASES` overrides both numbers.
    fn random(usual: u32, soak: u32) -> Self {
        let default = if std::env::var_os("FENCELOCK_SOAK").is_some() { soak } else { usual };
        let requested = std::env::var("PROPTEST_CASES").ok().and_then(|count| count.parse().ok());

        Self { count: requested.unwrap_or(default), seed: ProptestConfig::default().rng_seed }
    }
}
