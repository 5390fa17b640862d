//! Runs the scenarios over a link that loses, delays, reorders and repeats messages.
//!
//! Calls are also cancelled at random polls. Any call may then fail and any lease may be lost, so
//! a run checks only safety, and that every name becomes free after the faults have ended.

mod audit;
mod cancellation;
mod faults;
mod lease;
mod link;
mod network;
mod relay;
mod tests;

use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};

use tokio::time::sleep;

use self::{audit::Audit, cancellation::Cancellation};
pub(crate) use self::{
    link::{Link, Request},
    network::Network,
};
use crate::{handle::Handle, ledger::Grant, run::Run, simulated::Server};

/// The faults last for this many TTLs, which outlasts the start of the last call.
const FAULTY_TTLS: u32 = 12;
const LAST_CALL_TTLS: u32 = 8;
/// Abandoned leases and queue entries expire one after another, well within this many TTLs.
const SETTLING_TTLS: u32 = 50;
/// A run that takes this many TTLs is stuck.
const TIME_LIMIT_TTLS: u32 = 1_000;

const CANCEL_CHANCE: f64 = 0.15;
const LINGER_CHANCE: f64 = 0.05;

/// The faults of one run, and the checks that apply under them.
pub(crate) struct FaultyLink {
    network: Arc<Network>,
    audit: RefCell<Audit>,
}

impl FaultyLink {
    pub(crate) fn new(network: Arc<Network>, servers: &[Server]) -> Self {
        Self { network, audit: RefCell::new(Audit::new(servers)) }
    }

    pub(crate) fn start_faults(&self) {
        let length = self.ttls(FAULTY_TTLS);
        self.network.faults().start(length);
    }

    /// Returns how long the tasks keep starting calls.
    pub(crate) fn last_call(&self) -> Duration {
        self.ttls(LAST_CALL_TTLS)
    }

    pub(crate) fn time_limit(&self) -> Duration {
        self.ttls(TIME_LIMIT_TTLS)
    }

    /// Ends the faults, and waits until whatever they left in the store must have expired.
    pub(crate) async fn settle(&self) {
        self.network.faults().stop();
        sleep(self.ttls(SETTLING_TTLS)).await;
    }

    fn ttls(&self, count: u32) -> Duration {
        self.network.faults().ttl() * count
    }

    /// Delivers each message when it is due. This never returns.
    pub(crate) async fn deliver_messages(&self, run: &Run) {
        loop {
            let message = self.network.next_due().await;

            // The first audit sees what the clients made of earlier messages, before this one can
            // hide it. The second sees what this one did to the store.
            self.audit(run);
            message.deliver(run);
            self.audit(run);
        }
    }

    /// Includes a holder in every later audit.
    pub(crate) fn watch(&self, run: &Run, grants: &[Grant], handle: &Rc<Handle>) {
        self.audit.borrow_mut().watch(run, grants, handle);
    }

    pub(crate) fn audit(&self, run: &Run) {
        self.audit.borrow_mut().check(run);
    }

    /// Sometimes sleeps for as long as a fault, so that late messages meet a lease that is in use.
    pub(crate) async fn sometimes_linger(&self) {
        if self.network.faults().happens(LINGER_CHANCE) {
            let delay = self.network.faults().delay();
            sleep(delay).await;
        }
    }

    /// Runs `call`, or cancels it at one of its first `polls` and returns `None`.
    pub(crate) async fn maybe_cancel<F>(&self, polls: u32, call: F) -> Option<F::Output>
    where
        F: Future + Unpin,
    {
        if !self.network.faults().happens(CANCEL_CHANCE) {
            return Some(call.await);
        }

        let cancellation = Cancellation::draw(polls, &mut self.network.faults());
        cancellation.apply(call).await
    }
}
