//! Runs the tasks of one scenario on one thread, and collects the results.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::pending,
    rc::Rc,
    sync::LazyLock,
    time::Duration,
};

use fencelock::{Client, FencingToken};
use rand::{
    SeedableRng as _,
    rngs::StdRng,
    seq::{IndexedRandom as _, SliceRandom as _},
};
use tokio::{
    select,
    task::{JoinSet, LocalSet},
    time::{Instant, sleep, timeout},
};

use crate::{
    agreement,
    call::{Call, Caller, Company},
    choice::Choice,
    faulty_link::FaultyLink,
    ledger::{Check, Ledger, OwnerTokens},
    rendezvous,
    scenario::{Name, Scenario, ms},
};

pub(crate) static IS_TRACED: LazyLock<bool> =
    LazyLock::new(|| std::env::var("TEST_FENCELOCK_TRACE").is_ok());

/// The margin of a check of time: a few simulated round trips, and a store's rounding.
pub(crate) const ROUND_TRIPS: Duration = ms(20);
/// No task starts a call after this, which shortens the scenarios with slow holders.
const LAST_CALL: Duration = ms(1_500);
/// A run that takes this long is stuck.
const TIME_LIMIT: Duration = ms(180_000);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Time {
    /// Nothing is ever late, so every loss and delay needs a cause in the recipe.
    Paused,
    /// Any step can be late, so only the checks that survive a delay apply.
    Real,
    /// The clock is paused, but any message can be late or lost, and so any call can fail.
    Faulty,
}

/// The store of a run.
pub(crate) struct Setup {
    pub(crate) clients: Vec<Client>,
    /// A client that takes no part in the contention.
    pub(crate) observer: Client,
    /// A client of each node, if the store is a quorum.
    pub(crate) nodes: Vec<Client>,
    pub(crate) time: Time,
    pub(crate) max_ttl: Duration,
    pub(crate) faulty_link: Option<FaultyLink>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// The first violation of each check.
    pub(crate) violations: BTreeMap<Check, String>,
    /// The sets of choices that took effect within one call, each of them sorted.
    pub(crate) ran: BTreeSet<Vec<Choice>>,
    pub(crate) duration: Duration,
}

pub(crate) struct Run {
    pub(crate) scenario: Scenario,
    pub(crate) clients: Vec<Client>,
    pub(crate) observer: Client,
    pub(crate) nodes: Vec<Client>,
    pub(crate) time: Time,
    pub(crate) max_ttl: Duration,
    pub(crate) faulty_link: Option<FaultyLink>,
    pub(crate) ledger: RefCell<Ledger>,
    start: Instant,
    held_until: Cell<Instant>,
    calls: Cell<u32>,
    random: RefCell<StdRng>,
    report: RefCell<Report>,
}

pub(crate) async fn run(scenario: &Scenario, setup: Setup) -> Report {
    let Setup { clients, observer, nodes, time, max_ttl, faulty_link } = setup;
    let has_uneven_nodes = time != Time::Paused && !nodes.is_empty();
    let owner_tokens = if has_uneven_nodes { OwnerTokens::Unrelated } else { OwnerTokens::Shared };

    let run = Rc::new(Run {
        scenario: scenario.clone(),
        clients,
        observer,
        nodes,
        time,
        max_ttl,
        faulty_link,
        ledger: RefCell::new(Ledger::new(owner_tokens)),
        start: Instant::now(),
        held_until: Cell::new(Instant::now()),
        calls: Cell::new(0),
        random: RefCell::new(StdRng::seed_from_u64(!scenario.seed)),
        report: RefCell::default(),
    });

    select! {
        biased;
        () = run.deliver_messages() => {}
        () = run.connect_and_conduct() => {}
    }
    Report { duration: run.start.elapsed(), ..run.report.take() }
}

impl Run {
    /// Drives the faulty link, if there is one. This never returns.
    async fn deliver_messages(&self) {
        match &self.faulty_link {
            Some(link) => link.deliver_messages(self).await,
            None => pending().await,
        }
    }

    async fn connect_and_conduct(self: &Rc<Self>) {
        let clients = || self.clients.iter().chain([&self.observer]).chain(&self.nodes);
        for client in clients() {
            client.connect_now().await.expect("a healthy store");
        }

        let limit = self.faulty_link.as_ref().map_or(TIME_LIMIT, FaultyLink::time_limit);
        if LocalSet::new().run_until(timeout(limit, self.conduct())).await.is_err() {
            self.violate(Check::Outcome, "the calls did not finish");
        }

        for client in clients() {
            client.clone().close().await;
        }
    }

    async fn conduct(self: &Rc<Self>) {
        if self.scenario.tokens_start_ahead {
            self.put_tokens_ahead().await;
        }

        // A lease is passed only among the tasks of one client, so most tasks share theirs.
        let [main, sibling, stranger] = &self.scenario.recipes;
        let groups = [
            (&self.clients[0], main, 3),
            (&self.clients[1], main, 2),
            (self.any_client(), sibling, 1),
            (self.any_client(), stranger, 2),
        ];

        let mut tasks = JoinSet::new();
        for (client, recipe, count) in groups {
            let caller = Caller::new(self, client, recipe);
            for _ in 0..count {
                tasks.spawn_local(Rc::clone(self).contend(caller.clone()));
            }
        }
        if let Some(link) = &self.faulty_link {
            link.start_faults();
        } else {
            tasks.spawn_local(rendezvous::meet(Rc::clone(self)));
        }
        tasks.join_all().await;
        agreement::check_freed(self).await;

        let caller = Caller::new(self, &self.clients[0], main);
        Call::new(self, &caller).perform(Company::Alone).await;
        agreement::check_freed(self).await;
    }

    async fn contend(self: Rc<Self>, caller: Caller) {
        let start = Instant::now();
        let last_call = self.faulty_link.as_ref().map_or(LAST_CALL, FaultyLink::last_call);
        for _ in 0..self.scenario.calls_per_task {
            self.pause().await;
            Call::new(&self, &caller).perform(Company::Contended).await;
            if start.elapsed() > last_call {
                break;
            }
        }
    }

    /// Raises each name's fencing token above the store's clock, within the lead that it accepts.
    async fn put_tokens_ahead(&self) {
        let ttl = self.max_ttl.min(ms(20_000));
        for name in [Name::A, Name::B, Name::C] {
            let mutex = self.observer.mutex(self.scenario.key(name)).ttl(ttl);
            let current = mutex.run(async |held| held.fencing_token()).await.expect("a free lock");

            let lead = ttl / self.pick(&[3, 4]);
            let lead = u32::try_from(lead.as_micros()).expect("a short lead");
            let floor: FencingToken =
                current.and_then(|token| token.checked_add(lead)).expect("a token");
            let raised = mutex.floor(floor).run(async |held| held.fencing_token()).await;
            assert!(raised.expect("a free lock") > Some(floor));
        }
    }

    pub(crate) fn next_call(&self) -> u32 {
        self.calls.set(self.calls.get() + 1);
        self.calls.get()
    }

    pub(crate) fn pick<T: Copy>(&self, values: &[T]) -> T {
        *values.choose(&mut self.random.borrow_mut()).expect("a value")
    }

    pub(crate) fn shuffled<T: Copy>(&self, values: &[T]) -> Vec<T> {
        let mut values = values.to_vec();
        values.shuffle(&mut self.random.borrow_mut());
        values
    }

    pub(crate) fn any_client(&self) -> &Client {
        self.clients.choose(&mut self.random.borrow_mut()).expect("a client")
    }

    /// Sleeps briefly or not at all. A contended lease is passed on only in its first 20 ms.
    pub(crate) async fn pause(&self) {
        if let Some(link) = &self.faulty_link {
            link.sometimes_linger().await;
        }

        let millis = self.pick(&[0, 1, 2, 4]);
        if millis > 0 {
            sleep(ms(millis)).await;
        }
    }

    /// Runs `call`. A faulty link may cancel it at one of its first `polls`, which gives `None`.
    pub(crate) async fn maybe_cancel<F: Future>(&self, polls: u32, call: F) -> Option<F::Output> {
        let call = Box::pin(call);
        match &self.faulty_link {
            Some(link) => link.maybe_cancel(polls, call).await,
            None => Some(call.await),
        }
    }

    /// Returns when the last leaked lease or minimum hold ends.
    pub(crate) fn held_until(&self) -> Instant {
        self.held_until.get()
    }

    pub(crate) fn allow_held_until(&self, end: Instant) {
        self.held_until.set(self.held_until().max(end));
    }

    pub(crate) fn cover(&self, choices: BTreeSet<Choice>) {
        self.report.borrow_mut().ran.insert(choices.into_iter().collect());
    }

    pub(crate) fn violate(&self, check: Check, what: &str) {
        self.trace(format_args!("violates {check:?}: {what}"));
        let what = format!("at {:?}, {what}", self.start.elapsed());
        self.report.borrow_mut().violations.entry(check).or_insert(what);
    }

    pub(crate) fn trace(&self, what: fmt::Arguments<'_>) {
        if *IS_TRACED {
            println!("{:?} {what}", self.start.elapsed());
        }
    }
}
