//! Draws which messages a fault strikes, and for how long.
//!
//! Each seed has its own rate of faults, longest delay and favourite kind of message. One even mix
//! would rarely let a lease live long enough to meet a late message.

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use tokio::time::Instant;

use crate::scenario::ms;

/// Stands for a wakeup where a request has the name of its method.
pub(super) const WAKEUP: &str = "wakeup";

/// A run sends so few of these that the usual rate would hardly test them.
const RARE: [&str; 5] = ["shorten", "exchange_token", "downgrade", "raise_fence", "heal"];
/// The rate of faults for rare messages, and for the seed's favourite.
const HIGH_RATE: f64 = 0.3;

#[derive(Debug)]
pub(super) struct Faults {
    random: StdRng,
    rate: f64,
    favourite: Option<&'static str>,
    ttl: Duration,
    longest_delay: Duration,
    /// No fault starts after this.
    end: Instant,
}

impl Faults {
    pub(super) fn new(seed: u64, ttl: Duration) -> Self {
        let mut random = StdRng::seed_from_u64(seed.rotate_left(16) ^ 0xfa17);
        let favourites = [None, Some("acquire"), Some("renew"), Some("release"), Some(WAKEUP)];

        let rate = pick(&[0.01, 0.04, 0.1, 0.2], &mut random);
        let favourite = pick(&favourites, &mut random);
        let longest_delay = pick(&[ms(30), ms(300), ttl / 2, ttl * 2], &mut random);
        Self { random, rate, favourite, ttl, longest_delay, end: Instant::now() }
    }

    pub(super) fn ttl(&self) -> Duration {
        self.ttl
    }

    pub(super) fn start(&mut self, length: Duration) {
        self.end = Instant::now() + length;
    }

    pub(super) fn stop(&mut self) {
        self.end = Instant::now();
    }

    /// Returns `true` with the given `chance` while the faults last, and never afterwards.
    pub(super) fn happens(&mut self, chance: f64) -> bool {
        Instant::now() < self.end && self.random.random_bool(chance)
    }

    /// Decides whether a fault strikes a message of this `kind`.
    pub(super) fn strikes(&mut self, kind: &str) -> bool {
        let is_singled_out = RARE.contains(&kind) || self.favourite == Some(kind);
        let rate = if is_singled_out { HIGH_RATE } else { self.rate };
        self.happens(rate)
    }

    /// Draws the length of a fault, in the whole milliseconds that Tokio's timers have.
    pub(super) fn delay(&mut self) -> Duration {
        let longest = self.longest_delay / self.pick(&[1, 1, 4, 32]);
        let longest = u32::try_from(longest.as_millis()).expect("a short delay");
        ms(self.up_to(longest.max(1)).into())
    }

    /// Draws a number from 1 to `most`.
    pub(super) fn up_to(&mut self, most: u32) -> u32 {
        self.random.random_range(1..=most)
    }

    pub(super) fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        pick(values, &mut self.random)
    }
}

fn pick<T: Copy>(values: &[T], random: &mut StdRng) -> T {
    *values.choose(random).expect("a value")
}
