//! Draws the choices of one call.

use std::time::Duration;

use fencelock::store::Capabilities;
use rand::{RngExt as _, rngs::StdRng, seq::SliceRandom as _};

use crate::{
    allowed,
    choice::{Action, Choice, Ending, FalseStart, Method, Order, Primitive, Setting},
    scenario::{LONG_MIN_HOLD, MIN_HOLD},
};

/// How much a recipe adds to its required choices.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    /// As little as it can. Most choices disable a fast path, such as passing a lease within a
    /// client, and so hide its faults.
    Plain,
    /// Half of these recipes are plain, and the others add a few choices.
    Any,
}

#[derive(Clone, Debug)]
pub(crate) struct Recipe {
    pub(crate) primitive: Primitive,
    pub(crate) method: Method,
    pub(crate) order: Order,
    pub(crate) settings: Vec<Setting>,
    pub(crate) false_starts: Vec<FalseStart>,
    pub(crate) actions: Vec<Action>,
    pub(crate) ending: Ending,
}

impl Recipe {
    /// Draws a recipe that includes the `required` choices.
    pub(crate) fn draw(
        required: &[Choice],
        style: Style,
        can: &Capabilities,
        random: &mut StdRng,
    ) -> Self {
        let is_plain = style == Style::Plain || random.random_bool(0.5);
        let chance = if is_plain { 0.0 } else { 0.12 };
        let mut draft = Draft { chosen: required.to_vec(), can, random };
        if is_plain {
            draft.try_add(Method::Lock);
            draft.try_add(Ending::Release);
        }

        Self {
            primitive: draft.one_of(Primitive::ALL),
            method: draft.one_of(Method::ALL),
            order: draft.one_of(Order::ALL),
            ending: draft.one_of(Ending::ALL),
            settings: draft.some_of(Setting::ALL, chance),
            false_starts: draft.some_of(FalseStart::ALL, chance),
            actions: draft.some_of(Action::ALL, chance),
        }
    }

    pub(crate) fn has(&self, setting: Setting) -> bool {
        self.settings.contains(&setting)
    }

    pub(crate) fn has_chosen_token(&self) -> bool {
        self.has(Setting::ChosenToken) || self.actions.contains(&Action::Retake)
    }

    /// Returns `true` if the call acquires several leases, one after another.
    pub(crate) fn has_parts(&self) -> bool {
        matches!(self.primitive, Primitive::AcrossSlots | Primitive::AllOf)
    }

    pub(crate) fn is_renewed(&self) -> bool {
        !self.has(Setting::ManualRenewal) && !self.has(Setting::Unattended)
    }

    pub(crate) fn min_hold(&self) -> Duration {
        if self.has(Setting::LongMinHold) {
            LONG_MIN_HOLD
        } else if self.has(Setting::MinHold) {
            MIN_HOLD
        } else {
            Duration::ZERO
        }
    }

    /// Returns `true` if other callers may have to wait for a whole TTL.
    pub(crate) fn needs_short_ttl(&self, can: &Capabilities) -> bool {
        use Primitive::{AllOf, Read, Reentrant, Write};

        // Redisson's shared holders have one hash. If one of them expires, that keeps its whole TTL.
        let may_share = matches!(self.primitive, AllOf | Read | Reentrant | Write);
        let may_expire = self.has(Setting::MinHold) || self.has(Setting::MaxHold);
        if can.dialect.starts_with("redisson") && may_share && may_expire {
            return true;
        }

        let detaches =
            self.actions.contains(&Action::Adopt) || self.actions.contains(&Action::Retake);
        let may_leak = self.ending == Ending::Leak || (detaches && self.ending == Ending::Cancel);

        may_leak
            || self.has(Setting::LongMinHold)
            || self.actions.iter().any(|action| action.is_slow())
    }
}

/// The choices so far, which are always possible together.
struct Draft<'a> {
    chosen: Vec<Choice>,
    can: &'a Capabilities,
    random: &'a mut StdRng,
}

impl Draft<'_> {
    fn try_add(&mut self, choice: impl Into<Choice>) -> bool {
        self.chosen.push(choice.into());
        let is_possible = allowed::is_possible(&self.chosen, self.can);
        if !is_possible {
            self.chosen.pop();
        }
        is_possible
    }

    fn one_of<T: Copy + Into<Choice>>(&mut self, all: &[T]) -> T {
        let mut candidates = all.to_vec();
        candidates.shuffle(self.random);
        for candidate in candidates {
            if self.try_add(candidate) {
                return candidate;
            }
        }
        panic!("no recipe has {:?}", self.chosen);
    }

    fn some_of<T: Copy + Into<Choice>>(&mut self, all: &[T], chance: f64) -> Vec<T> {
        let mut added = Vec::new();
        for &candidate in all {
            let is_wanted =
                self.chosen.contains(&candidate.into()) || self.random.random_bool(chance);
            if is_wanted && self.try_add(candidate) {
                added.push(candidate);
            }
        }
        added
    }
}
