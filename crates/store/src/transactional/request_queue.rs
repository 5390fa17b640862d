//! Orders waiting requests.
//!
//! Holders' requests come first, and each of the two lanes is FIFO. A holder's request moves earlier
//! acquires with the same token into its lane, so that requests for one token keep their order.

use std::collections::{BTreeMap, BTreeSet};

use fencelock_core::Token;

use super::Call;

/// Identifies a request. Later requests have higher numbers.
pub type Number = u64;

/// Requests of type `T`, in the order in which they should run.
#[derive(Debug)]
pub struct RequestQueue<T> {
    holders: BTreeMap<Number, T>,
    /// Each acquire is stored with its token.
    others: BTreeMap<Number, (Option<Token>, T)>,
    /// The acquires in `others`.
    acquires: BTreeSet<(Token, Number)>,
}

impl<T> Default for RequestQueue<T> {
    fn default() -> Self {
        Self { holders: BTreeMap::new(), others: BTreeMap::new(), acquires: BTreeSet::new() }
    }
}

impl<T> RequestQueue<T> {
    /// Adds a request.
    pub fn push(&mut self, number: Number, call: &Call, request: T) {
        if !call.is_from_holder() {
            let token = call.tokens().first().copied();
            if let Some(token) = token {
                self.acquires.insert((token, number));
            }
            self.others.insert(number, (token, request));
            return;
        }

        for &token in call.tokens() {
            self.promote_acquires(token, number);
        }
        self.holders.insert(number, request);
    }

    /// Moves the acquires of `token` that precede request `number` into the holders' lane.
    fn promote_acquires(&mut self, token: Token, number: Number) {
        let earlier_with_token = (token, 0)..(token, number);
        while let Some(&(_, earlier)) = self.acquires.range(earlier_with_token.clone()).next() {
            let Some(acquire) = self.remove(earlier) else { break };
            self.holders.insert(earlier, acquire);
        }
    }

    /// Returns the request to run next.
    pub fn first(&self) -> Option<Number> {
        self.holders.keys().chain(self.others.keys()).next().copied()
    }

    /// Returns a waiting request.
    pub fn get_mut(&mut self, number: Number) -> Option<&mut T> {
        match self.others.get_mut(&number) {
            Some((_, request)) => Some(request),
            None => self.holders.get_mut(&number),
        }
    }

    /// Removes and returns a waiting request.
    pub fn remove(&mut self, number: Number) -> Option<T> {
        let Some((token, request)) = self.others.remove(&number) else {
            return self.holders.remove(&number);
        };
        if let Some(token) = token {
            self.acquires.remove(&(token, number));
        }
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(calls: &[Call]) -> Vec<Number> {
        let mut queue = RequestQueue::default();
        (0..).zip(calls).for_each(|(number, call)| queue.push(number, call, number));
        let order = std::iter::from_fn(|| queue.remove(queue.first()?)).collect();
        assert!(queue.acquires.is_empty());
        order
    }

    #[test]
    fn holders_overtake_everything_but_their_own_acquires() {
        let [a, b, c, d] = [1, 2, 3, 4].map(|byte| Token::from_bytes([byte; Token::BYTES]));
        for holder in
            [Call::Release(b), Call::Update(b), Call::Renew(vec![d, b]), Call::Exchange([d, b])]
        {
            let [first, second, third] = [a, b, b].map(Call::Acquire);
            let calls =
                [first, Call::Read, second, Call::Release(c), third, holder, Call::Acquire(b)];
            assert_eq!(order(&calls), [2, 3, 4, 5, 0, 1, 6]);
        }
    }
}
