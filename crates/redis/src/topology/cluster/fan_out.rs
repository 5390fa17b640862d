//! Splits a request for many names into concurrent per-slot requests and returns the results in the
//! original order.

use std::collections::BTreeMap;

use fencelock_store::{Reply, StoreError, StoreResult};
use futures_util::{StreamExt, stream};

/// The concurrency limit. It keeps a small cluster busy without starving other requests.
const AT_ONCE: usize = 64;

/// Groups indices by slot, preserving their order.
pub(crate) fn by_slot(slots: impl Iterator<Item = u16>) -> Vec<Vec<usize>> {
    let mut groups: BTreeMap<u16, Vec<usize>> = BTreeMap::new();
    for (index, slot) in slots.enumerate() {
        groups.entry(slot).or_default().push(index);
    }
    groups.into_values().collect()
}

/// Sends a request for each group and returns the results in the original order.
///
/// `missing` replaces the results of a failed group. The first error is returned if `missing` is
/// `None` or all groups fail.
pub(crate) async fn gather<A: Clone, F>(
    groups: &[Vec<usize>],
    missing: Option<&A>,
    send: impl Fn(usize) -> F,
) -> StoreResult<Vec<A>>
where
    F: Future<Output = StoreResult<Vec<A>>>,
{
    let count = groups.iter().map(Vec::len).sum();
    let mut answers: Vec<Option<A>> = vec![None; count];
    let mut last_reply: Option<Reply<()>> = None;
    let mut first_error: Option<StoreError> = None;

    let mut asked = stream::iter((0..groups.len()).map(&send)).buffered(AT_ONCE);
    let mut number = 0;
    while let Some(result) = asked.next().await {
        let group = &groups[number];
        number += 1;

        match result {
            Ok(reply) => {
                for (index, response) in group.iter().zip(reply.answer) {
                    answers[*index] = Some(response);
                }

                let mut seen = Reply::new(()).with_incarnation(reply.incarnation);
                seen.at = reply.at;
                seen.started = reply.started;
                seen.replicated = reply.replicated;
                last_reply = Some(seen);
            }
            Err(error) if missing.is_none() => return Err(error),
            Err(error) => {
                if first_error.is_none() {
                    first_error = Some(error);
                }
            }
        }
    }

    let Some(last_reply) = last_reply else {
        return match first_error {
            Some(error) => Err(error),
            None => Ok(Reply::new(Vec::new())),
        };
    };

    let mut filled = Vec::with_capacity(answers.len());
    for answer in answers {
        let Some(answer) = answer.or_else(|| missing.cloned()) else {
            return Err(StoreError::unknown("a server returned fewer results than requested"));
        };
        filled.push(answer);
    }
    Ok(last_reply.map(|()| filled))
}

#[cfg(test)]
mod tests {
    use fencelock_store::rt;

    use super::*;

    #[test]
    fn names_are_grouped_by_slot_in_their_order() {
        assert_eq!(by_slot([7, 3, 7, 9, 3].into_iter()), [vec![1, 4], vec![0, 2], vec![3]]);
        assert!(by_slot(std::iter::empty()).is_empty());
    }

    #[test]
    fn results_keep_their_order_and_a_failed_group_affects_no_other() {
        let groups = [vec![1, 3], vec![0], vec![2]];
        let send = |number: usize| async move {
            match number {
                1 => Err(StoreError::unavailable("the node is down")),
                number => Ok(Reply::new(vec![number * 10, number * 10 + 1])),
            }
        };
        let reply = rt::block_on(gather(&groups, Some(&99), send)).expect("some groups succeed");
        assert_eq!(reply.answer, [99, 0, 20, 1]);
        assert!(rt::block_on(gather(&groups, None, send)).is_err(), "there is no fallback result");
        assert!(
            rt::block_on(gather(&groups[1..2], Some(&9), |_| send(1))).is_err(),
            "all groups failed"
        );
    }
}
