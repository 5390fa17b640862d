//! Turns a seed into the recipes, names and times of a run.

use std::time::Duration;

use fencelock::{Mutex, store::Capabilities};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};

use crate::{
    allowed,
    choice::{Action, Choice, Order, Pair, Primitive, Setting},
    recipe::{Recipe, Style},
};

pub(crate) const CLIENTS: usize = 3;
/// The semaphore's limit.
pub(crate) const PERMITS: u32 = 3;

pub(crate) const SHORT_TTL: Duration = ms(400);
pub(crate) const SHORT_WAIT: Duration = ms(20);
pub(crate) const CLAIM: Duration = ms(150);
pub(crate) const MIN_HOLD: Duration = ms(100);
pub(crate) const LONG_MIN_HOLD: Duration = ms(1_000);
pub(crate) const MAX_HOLD: Duration = ms(250);
pub(crate) const PROGRESS_WITHIN: Duration = ms(150);

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The scenarios that one store allows.
pub(crate) struct Scenarios {
    can: Capabilities,
    pairs: Vec<Pair>,
    /// What the main recipes of consecutive seeds must include, in turn.
    subjects: Vec<(Vec<Choice>, Style)>,
    /// The TTLs that consecutive seeds take in turn, unless a recipe needs a short one.
    ttls: &'static [Duration],
}

impl Scenarios {
    pub(crate) fn new(can: Capabilities) -> Self {
        let pairs = allowed::pairs(&can);
        let mut subjects: Vec<_> = pairs.iter().map(|pair| (pair.to_vec(), Style::Any)).collect();

        // These three decide together what the next task inherits, so pairs of them are too few.
        for &primitive in Primitive::ALL {
            for &order in Order::ALL {
                for &action in Action::ALL {
                    let triple = vec![primitive.into(), order.into(), action.into()];
                    if !action.is_slow() && allowed::is_possible(&triple, &can) {
                        subjects.push((triple, Style::Plain));
                    }
                }
            }
        }

        // The shuffle makes a few consecutive seeds differ widely.
        subjects.shuffle(&mut StdRng::seed_from_u64(0));
        Self { can, pairs, subjects, ttls: &[Mutex::DEFAULT_TTL] }
    }

    pub(crate) fn with_ttls(self, ttls: &'static [Duration]) -> Self {
        Self { ttls, ..self }
    }

    /// Keeps only the subjects that include `choice`.
    pub(crate) fn about(mut self, choice: impl Into<Choice>) -> Self {
        let choice = choice.into();
        self.subjects.retain(|(subject, _)| subject.contains(&choice));
        self
    }

    pub(crate) fn pairs(&self) -> &[Pair] {
        &self.pairs
    }

    /// Returns how many consecutive seeds it takes to reach every subject.
    pub(crate) fn cycle(&self) -> usize {
        self.subjects.len()
    }

    pub(crate) fn get(&self, seed: u64) -> Scenario {
        let random = &mut StdRng::seed_from_u64(seed);
        let index = usize::try_from(seed).expect("a small seed");
        let (subject, style) = &self.subjects[index % self.cycle()];

        let main = Recipe::draw(subject, *style, &self.can, random);
        let sibling = Recipe::draw(&[main.primitive.into()], *style, &self.can, random);
        // Only a reader can enter beside a downgraded lease.
        let reader = [Primitive::Read.into()];
        let required: &[_] = if main.actions.contains(&Action::Downgrade) { &reader } else { &[] };
        let stranger = Recipe::draw(required, *style, &self.can, random);
        let recipes = [main, sibling, stranger];

        // A client starts to pass leases only after it has seen contention for a while.
        let calls_per_task = if *style == Style::Plain { 14 } else { 3 };
        let is_short = recipes.iter().any(|recipe| recipe.needs_short_ttl(&self.can));
        let ttl = if is_short { SHORT_TTL } else { self.ttls[index % self.ttls.len()] };
        let tokens_start_ahead = self.can.writes_fences && random.random_bool(0.75);
        Scenario { seed, calls_per_task, ttl, tokens_start_ahead, recipes }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub(crate) seed: u64,
    pub(crate) calls_per_task: usize,
    pub(crate) ttl: Duration,
    /// A fencing token that follows the clock rises even if it was counted wrongly.
    pub(crate) tokens_start_ahead: bool,
    /// The recipe with the seed's subject, another for its primitive, and one for any primitive.
    pub(crate) recipes: [Recipe; 3],
}

impl Scenario {
    pub(crate) fn ttl_of(&self, recipe: &Recipe) -> Duration {
        if recipe.has(Setting::Ttl) { self.ttl * 3 / 4 } else { self.ttl }
    }

    /// Returns the name in the store, which no other seed uses.
    pub(crate) fn key(&self, name: Name) -> String {
        // `all_of` acquires by name and `across_slots` by slot, so they can deadlock unless those
        // orders agree. These tags have the slots 3300 and 7365.
        let tag = if name == Name::C { "{c}" } else { "{b}" };
        format!("{tag}{}-{name:?}", self.seed)
    }
}

/// A contended name. `C` has a cluster slot of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    A,
    B,
    C,
    Semaphore,
}

impl Name {
    pub(crate) const ALL: [Self; 4] = [Self::A, Self::B, Self::C, Self::Semaphore];
}
