//! Compares elections with a reference model on generated histories.
//!
//! The model is a list of candidates: the first one leads, and terms increase. After each step, the
//! test waits until the library and its observers agree with the model.

use std::collections::VecDeque;

use fencelock::{
    Released,
    election::{Leadership, Observed},
};
use proptest::prelude::*;
use tokio::task::JoinHandle;

use crate::support::{Simulation, runtime, secs, until};

#[derive(Clone, Copy, Debug)]
enum Op {
    /// A new candidate joins.
    Campaign,
    /// A waiting candidate gives up.
    GiveUp(usize),
    /// The leader resigns.
    Resign,
    /// The leader's guard is dropped.
    Drop,
    /// An operator force-releases the leader's lock.
    Lose,
}

/// The state of one history. The first remaining candidate is the leader.
struct History {
    sim: Simulation,
    candidates: VecDeque<Candidate>,
    arrivals: usize,
    last_term: u64,
}

struct Candidate {
    info: String,
    campaign: Option<JoinHandle<Leadership>>,
    leadership: Option<Leadership>,
}

impl History {
    async fn step(&mut self, op: Op) {
        match op {
            Op::Campaign => self.campaign().await,
            Op::GiveUp(which) => {
                let waiting = self.candidates.len().saturating_sub(1);
                if waiting > 0
                    && let Some(candidate) = self.candidates.remove(1 + which % waiting)
                {
                    candidate.campaign.expect("the waiter is queued").abort();
                }
            }
            Op::Resign | Op::Drop | Op::Lose => {
                let Some(mut leader) = self.candidates.pop_front() else { return };
                let leadership = leader.leadership.take().expect("expected a leader");
                match op {
                    Op::Resign => assert_eq!(leadership.resign().await, Released::Held),
                    Op::Drop => drop(leadership),
                    _ => {
                        let forced = self.sim.other().danger().force_release("job").await;
                        assert!(forced.unwrap().is_some(), "the lock was held");
                        assert_ne!(leadership.resign().await, Released::Held);
                    }
                }
            }
        }
        self.settle().await;
    }

    async fn campaign(&mut self) {
        self.arrivals += 1;
        let info = format!("candidate {}", self.arrivals);
        let election = self.sim.client.election("job").ttl(secs(3_600));
        let campaign = tokio::spawn({
            let info = info.clone();
            async move { election.campaign(info).await.unwrap() }
        });
        let campaign = Some(campaign);
        self.candidates.push_back(Candidate { info, campaign, leadership: None });
    }

    /// Waits until the election matches the model.
    async fn settle(&mut self) {
        let Self { sim, candidates, last_term, .. } = self;
        if let Some(first) = candidates.front_mut()
            && let Some(campaign) = first.campaign.take()
        {
            let leadership = campaign.await.unwrap();
            let term = leadership.term().expect("the store issues fencing tokens").as_u64();
            assert!(term > *last_term, "term {term} does not exceed {last_term}");
            *last_term = term;
            first.leadership = Some(leadership);
        }
        let waiting = candidates.len().saturating_sub(1);
        until("all other candidates are queued", || sim.waiting("job") as usize == waiting).await;
        for (position, candidate) in candidates.iter().enumerate() {
            assert_eq!(candidate.campaign.is_none(), position == 0, "only the first leads");
            let campaign = candidate.campaign.as_ref();
            assert!(campaign.is_none_or(|campaign| !campaign.is_finished()));
        }
        until("the lock is held only if there is a candidate", || {
            sim.is_held("job") != candidates.is_empty()
        })
        .await;
        let seen =
            sim.other().election("job").observe().next().await.expect("the stream yields an item");
        match (seen.unwrap(), candidates.front()) {
            (Observed::Leader(leader), Some(first)) => {
                assert_eq!((leader.info, leader.term), {
                    let leadership = first.leadership.as_ref().expect("expected a leader");
                    assert!(leadership.is_leader());
                    (first.info.clone(), leadership.term())
                });
            }
            (Observed::Vacant, None) => {}
            (seen, first) => panic!(
                "observed {seen:?}, but the model's leader is {:?}",
                first.map(|first| &first.info)
            ),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, max_shrink_iters: 100, ..ProptestConfig::default() })]

    #[test]
    fn election_matches_its_model(ops in prop::collection::vec(prop_oneof![
        5 => Just(Op::Campaign), 1 => any::<usize>().prop_map(Op::GiveUp),
        2 => Just(Op::Resign), 1 => Just(Op::Drop), 1 => Just(Op::Lose),
    ], 1..24)) {
        let runtime = runtime();
        runtime.block_on(async {
            let sim = Simulation::connected().await;
            let candidates = VecDeque::new();
            let mut play = History { sim, candidates, arrivals: 0, last_term: 0 };
            for op in ops {
                play.step(op).await;
            }
        });
    }
}
