//! Runs a scenario on a paused Tokio clock.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    future::poll_fn,
    pin::pin,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use fencelock::{
    LockName,
    registry::{Registry, RegistrySettings},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{
    task::{LocalSet, spawn_local},
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};

use crate::{
    call::{self, Access, Process, Request, Task},
    checks::{Check, longest_clean_up},
    history::{History, Outcome},
    network::{Network, store_now},
    remote,
    scenario::{Arrivals, Disturbance, Lock, Names, Patience, Scenario, ms},
};

/// Ends a run whose clients send without end.
const MAX_REQUESTS: u64 = 600_000;
/// A call that is overdue by this long, which exceeds any pause, hold or TTL, never returns.
const HANG_LIMIT: Duration = ms(300_000);
/// The name of a lease that the first client holds throughout.
const BYSTANDER: &str = "bystander";

/// What a run leaves for the checks.
pub(crate) struct Outcomes {
    pub(crate) history: History,
    /// The number of requests in the last period.
    pub(crate) last_requests: u64,
    pub(crate) kept_bystander: bool,
    /// When the load stopped.
    pub(crate) stopped: Duration,
    /// The leases that a majority of the servers saw released, by their first name.
    pub(crate) releases: Vec<(String, Duration)>,
    /// The longest time that a request waited at a server for others, apart from a stall.
    pub(crate) longest_backlog: Duration,
    /// This is absent if the clients were closed, or if their calls did not finish.
    pub(crate) clean_up: Option<CleanUp>,
}

/// What the clients still sent once their calls had finished and their locks had to be free.
#[derive(Debug)]
pub(crate) struct CleanUp {
    pub(crate) requests: u64,
    /// The time until the last of those requests.
    pub(crate) lasted: Duration,
}

struct Run {
    scenario: Scenario,
    groups: Vec<Scenario>,
    network: Arc<Network>,
    processes: Vec<Process>,
    start: Instant,
    random: RefCell<StdRng>,
    history: RefCell<History>,
    is_stopping: Cell<bool>,
    active_calls: Cell<usize>,
}

pub(crate) fn run(scenario: &Scenario) -> Outcomes {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().expect("a runtime");
    LocalSet::new().block_on(&runtime, async {
        let run = Rc::new(Run::connect(scenario).await);
        let outcomes = run.conduct().await;
        run.network.state().is_over = true;
        outcomes
    })
}

impl Run {
    async fn connect(scenario: &Scenario) -> Self {
        let network = Network::start(scenario);
        let mut processes = Vec::new();
        let has_own_client = scenario.neighbours.is_some_and(|it| it.has_own_client);
        for client in 0..scenario.clients + usize::from(has_own_client) {
            let client = remote::client(&network, client, scenario.store);
            // A client gives up on a store that it has never reached.
            client.connect_now().await.expect("a healthy store");
            let settings = RegistrySettings::default().expire_after(scenario.ttl);
            processes
                .push(Process { registry: Registry::new(client.clone(), "", settings), client });
        }
        Self {
            scenario: scenario.clone(),
            groups: scenario.groups(),
            network,
            processes,
            start: Instant::now(),
            random: RefCell::new(StdRng::seed_from_u64(scenario.seed.rotate_left(32))),
            history: RefCell::default(),
            is_stopping: Cell::new(false),
            active_calls: Cell::new(0),
        }
    }

    async fn conduct(self: &Rc<Self>) -> Outcomes {
        let (scenario, timeline) = (&self.scenario, self.scenario.timeline());
        let bystander = self.processes[0].client.mutex(BYSTANDER).ttl(scenario.ttl);
        let bystander = bystander.lock().await.expect("a healthy store");
        self.network.state().link = scenario.link;
        (0..self.groups.len()).for_each(|group| _ = spawn_local(Rc::clone(self).arrive(group)));
        self.until(timeline.disturbed).await;
        self.disturb().await;
        self.until(timeline.end - timeline.period).await;
        let before = self.requests();
        self.until(timeline.end).await;
        let (last_requests, kept_bystander) = (self.requests() - before, bystander.is_valid());
        self.is_stopping.set(true);
        drop(bystander);
        let stopped = self.now();
        let mut clean_up = None;
        if self.requests() > MAX_REQUESTS {
            self.violate(Check::Runaway, format!("{MAX_REQUESTS} requests by {stopped:?}"));
        } else if scenario.closes {
            self.close().await;
        } else {
            clean_up = self.finish().await;
        }
        let history = std::mem::take(&mut *self.history.borrow_mut());
        let start = store_now(self.network.clock.now().saturating_sub(self.now())).lease;
        let servers = &self.network.state().servers;
        let votes = |token| servers.iter().filter(|it| it.releases.contains_key(token)).count();
        let releases = (servers.iter().flat_map(|server| &server.releases))
            .filter(|(token, _)| votes(*token) * 2 > servers.len())
            .map(|(_, (name, at))| (name.to_string(), at.saturating_since(start)))
            .collect();
        let longest_backlog = servers.iter().map(|it| it.longest_backlog).max().expect("a server");
        Outcomes {
            history,
            last_requests,
            kept_bystander,
            stopped,
            releases,
            longest_backlog,
            clean_up,
        }
    }

    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn requests(&self) -> u64 {
        self.network.state().requests
    }

    /// Sleeps until `time`, unless the clients send too much.
    async fn until(&self, time: Duration) {
        while self.now() < time && self.requests() <= MAX_REQUESTS {
            sleep(ms(1_000).min(time - self.now())).await;
        }
    }

    fn violate(&self, check: Check, what: String) {
        self.history.borrow_mut().violations.push((check, what));
    }

    /// Returns a random duration whose mean is `mean`, unless the load is regular.
    fn around(&self, mean: Duration) -> Duration {
        if matches!(self.scenario.arrivals, Arrivals::Regular { .. }) {
            return mean;
        }
        mean.mul_f64(self.random.borrow_mut().random_range(0.0..2.0))
    }

    async fn arrive(self: Rc<Self>, group: usize) {
        let once = |number| {
            let run = Rc::clone(&self);
            spawn_local(async move { run.call(Task { group, number }, number).await });
        };
        match self.groups[group].arrivals {
            Arrivals::Loop { tasks, pace } => {
                for number in 0..tasks {
                    spawn_local(Rc::clone(&self).repeat(Task { group, number }, pace));
                }
            }
            Arrivals::Steady { interval }
            | Arrivals::Excess { interval }
            | Arrivals::Regular { interval } => {
                let mut next = Instant::now();
                for task in (0..).take_while(|_| !self.is_stopping.get()) {
                    once(task);
                    next += self.around(interval);
                    sleep_until(next).await;
                }
            }
            Arrivals::Burst { calls } => {
                sleep_until(self.start + self.scenario.timeline().disturbed).await;
                (0..calls).for_each(once);
            }
        }
    }

    async fn repeat(self: Rc<Self>, task: Task, pace: Duration) {
        let is_used_up = matches!(self.scenario.lock, Lock::Latch | Lock::Barrier);
        for round in (0..).take_while(|_| !self.is_stopping.get()) {
            let next = Instant::now() + self.around(pace).max(ms(1));
            self.call(task, task.number + if is_used_up { round * 100 } else { 0 }).await;
            if Instant::now() < next {
                sleep_until(next).await;
            }
        }
    }

    async fn call(&self, task: Task, private: u32) {
        let request = Request::draw(&self.groups, &mut self.random.borrow_mut(), task, private);
        let is_blockable = self.scenario.blocks(request.client);
        let hold = self.around(self.groups[task.group].hold);
        let mut call = pin!(self.lock_and_hold(&self.groups[task.group], request, hold));
        let timeline = self.scenario.timeline();
        let mut unblocked = pin!(sleep_until(self.start + timeline.healed));
        self.active_calls.update(|count| count + 1);
        poll_fn(|cx| {
            if is_blockable && self.now() >= timeline.disturbed {
                std::task::ready!(unblocked.as_mut().poll(cx));
            }
            call.as_mut().poll(cx)
        })
        .await;
        self.active_calls.update(|count| count - 1);
    }

    async fn lock_and_hold(&self, scenario: &Scenario, request: Request, hold: Duration) {
        let call = self.history.borrow_mut().start(request.clone(), self.now());
        let acquire = call::acquire(&self.processes[request.client], scenario, &request);
        let result = match scenario.patience {
            Patience::Timeout(limit) => timeout(limit, acquire).await.ok(),
            _ => Some(acquire.await),
        };
        let outcome = match result {
            Some(Ok(holds)) => {
                self.history.borrow_mut().grant(call, holds, self.now());
                if !hold.is_zero() {
                    sleep(hold).await;
                }
                let holds = self.history.borrow_mut().end(call, self.now());
                for hold in holds.into_iter().rev().filter(|_| !scenario.drops_guards) {
                    hold.release().await;
                }
                return;
            }
            Some(Err(error)) if error.is_wait_expired() => Outcome::Busy,
            Some(Err(error)) => Outcome::Failed(error.to_string()),
            None => Outcome::Cancelled,
        };
        if let Some(call) = self.history.borrow_mut().calls.get_mut(call) {
            call.result = Some((self.now(), outcome));
        }
    }

    async fn disturb(self: &Rc<Self>) {
        let Scenario { link, disturbance, disturbed_for, .. } = self.scenario;
        self.network.change(|state, now| match disturbance {
            Disturbance::Stall => {
                state.servers.iter_mut().for_each(|it| it.stall(now.saturating_add(disturbed_for)));
            }
            Disturbance::Outage => {
                state.is_refusing = true;
                state.break_subscriptions(now);
            }
            Disturbance::LostReplies => state.loses_replies = true,
            Disturbance::LatencyStep(round_trip) => state.link.round_trip = round_trip,
            _ => {}
        });
        if disturbance == Disturbance::LongHolder && self.scenario.names != Names::Private {
            spawn_local(Rc::clone(self).hold_long());
        }
        self.until(self.scenario.timeline().healed).await;
        let mut state = self.network.state();
        (state.is_refusing, state.loses_replies, state.link) = (false, false, link);
    }

    /// Holds a name until the disturbance ends, if it can be had before then.
    async fn hold_long(self: Rc<Self>) {
        let (client, healed) = (&self.processes[0].client, self.scenario.timeline().healed);
        let hold = async {
            let _holds: call::Holds = match self.scenario.lock {
                Lock::Semaphore(limit) => {
                    vec![Box::new(
                        client.semaphore("shared0", limit).acquire_many(limit).await.ok()?,
                    )]
                }
                Lock::Registry => {
                    vec![Box::new(self.processes[0].registry.obtain("shared0").lock().await.ok()?)]
                }
                _ => vec![Box::new(client.mutex("shared0").lock().await.ok()?)],
            };
            std::future::pending::<Option<()>>().await
        };
        let _ended = timeout_at(self.start + healed, hold).await;
    }

    /// Closes the clients under load. Each lock must then be free or reported, and each call must
    /// return.
    async fn close(&self) {
        let deadline = Instant::now() + HANG_LIMIT;
        let clients = self.processes.iter().map(|process| process.client.clone());
        let closing: Vec<_> = clients.map(|client| spawn_local(client.try_close())).collect();

        let mut reported = BTreeSet::new();
        for closing in closing {
            let Ok(result) = timeout_at(deadline, closing).await else {
                return self.violate(Check::Hang, "`try_close` did not return".to_owned());
            };
            let errors = result.expect("no panic").err().unwrap_or_default();
            reported.extend(errors.iter().filter_map(|it| it.names()).flatten().cloned());
        }

        sleep(self.scenario.request_time() * 2).await;
        self.expect_free(&reported);

        sleep_until(deadline).await;
        let count = self.active_calls.get();
        if count > 0 {
            self.violate(Check::Hang, format!("{count} calls did not return after `try_close`"));
        }
    }

    /// Lets the calls finish. Each lock must then be free.
    async fn finish(&self) -> Option<CleanUp> {
        let (scenario, stopped) = (&self.scenario, self.now());
        let each = (scenario.cost() + scenario.cycle() / 16) * 4;
        let count = u32::try_from(self.active_calls.get()).expect("a small number");
        let limit = stopped + scenario.timeline().period * 2 + each * count;

        let mut previous = self.active_calls.get();
        let mut last_return = stopped;
        while self.active_calls.get() > 0 {
            let (count, waited) = (self.active_calls.get(), self.now() - stopped);
            if count < previous {
                if self.requests() > MAX_REQUESTS {
                    // Many waiters that poll are costly to simulate, so the run ends here, without
                    // checking the remaining calls for a hang or a leak.
                    return None;
                }
                last_return = self.now();
            }
            previous = count;

            // Behind many polls, calls return seconds apart, so the next one gets more requests.
            let is_exhausted = self.requests() > MAX_REQUESTS * 2;
            let what = format!("{count} calls still wait {waited:?} after the last arrival");
            if is_exhausted || self.now() > limit.max(last_return) + HANG_LIMIT {
                self.violate(Check::Hang, what);
                return None;
            }
            if self.now() > limit {
                self.violate(Check::Livelock, what);
            }

            sleep(scenario.timeline().period / 4).await;
        }
        sleep(ms(1_000) + scenario.request_time() * 4).await;
        self.expect_free(&BTreeSet::new());
        Some(self.watch_clean_up().await)
    }

    /// Watches for one TTL longer than any clean-up may take.
    async fn watch_clean_up(&self) -> CleanUp {
        let (start, before) = (self.network.clock.now(), self.requests());
        sleep(longest_clean_up(&self.scenario) + self.scenario.ttl).await;

        let state = self.network.state();
        let lasted = state.last_sent.saturating_since(start);
        CleanUp { requests: state.requests - before, lasted }
    }

    fn expect_free(&self, reported: &BTreeSet<LockName>) {
        // A latch stays open, and a barrier remembers its last round.
        if self.history.borrow().calls.iter().any(|call| call.request.access == Access::Meet) {
            return;
        }
        let (state, now) = (self.network.state(), store_now(self.network.clock.now()));
        let held: Vec<_> = state.servers.iter().flat_map(|server| server.held(now)).collect();
        let is_majority =
            |name| held.iter().filter(|it| **it == name).count() * 2 > state.servers.len();
        if let Some(name) = held.iter().find(|name| !reported.contains(name) && is_majority(**name))
        {
            self.violate(Check::Leak, format!("{name} is still held, and was not reported"));
        }
    }
}
