//! Follows a recipe once, and records which of its choices took effect.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    future::pending,
    time::Duration,
};

use fencelock::{
    Client, Error, ErrorKind,
    config::Renew,
    registry::{Registry, RegistrySettings},
};
use futures_util::FutureExt as _;
use tokio::{select, sync::SetOnce, time::Instant};

use crate::{
    acquire::Entry,
    agreement,
    choice::{Choice, Ending, FalseStart, Primitive, Setting},
    handle::Handle,
    hold::Hold,
    ledger::{Access, Check, Evidence as _, OwnerTokens},
    limits::Limits,
    lock::draw_targets,
    recipe::Recipe,
    run::{Run, Time},
    scenario::{Name, SHORT_TTL},
};

/// No default time limit, such as that of a claim or a release, ends a call sooner than this.
const SLOW_CALL: Duration = Duration::from_secs(1);
/// Most calls end within this many polls, including their work.
const CALL_POLLS: u32 = 14;

/// What the tasks that follow one recipe on one client share.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) client: Client,
    pub(crate) registry: Registry,
    recipe: Recipe,
}

impl Caller {
    pub(crate) fn new(run: &Run, client: &Client, recipe: &Recipe) -> Self {
        let renewal = if recipe.is_renewed() { Renew::Auto } else { Renew::Manual };
        let settings =
            RegistrySettings::default().expire_after(run.scenario.ttl_of(recipe)).renewal(renewal);
        let registry = Registry::new(client.clone(), "", settings);
        Self { client: client.clone(), registry, recipe: recipe.clone() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Company {
    Contended,
    /// No other call is running, so none can hide what this one leaves behind.
    Alone,
}

pub(crate) struct Call<'a> {
    pub(crate) id: u32,
    pub(crate) run: &'a Run,
    pub(crate) caller: &'a Caller,
    pub(crate) recipe: &'a Recipe,
    pub(crate) targets: Vec<(Name, Access)>,
    pub(crate) started: Instant,
    pub(crate) has_stalled: Cell<bool>,
    granted: SetOnce<()>,
    ran: RefCell<BTreeSet<Choice>>,
}

impl<'a> Call<'a> {
    pub(crate) fn new(run: &'a Run, caller: &'a Caller) -> Self {
        Self {
            id: run.next_call(),
            run,
            caller,
            recipe: &caller.recipe,
            targets: draw_targets(run, &caller.recipe),
            started: Instant::now(),
            has_stalled: Cell::new(false),
            granted: SetOnce::new(),
            ran: RefCell::default(),
        }
    }

    pub(crate) fn ttl(&self) -> Duration {
        self.run.scenario.ttl_of(self.recipe)
    }

    pub(crate) async fn perform(self, company: Company) {
        self.false_starts().await;

        if !self.granted.initialized() {
            if company == Company::Alone {
                agreement::check_freed(self.run).await;
            }
            self.attempt().await;
        }

        if company == Company::Contended {
            self.run.cover(self.ran.take());
        }
    }

    async fn false_starts(&self) {
        if self.recipe.false_starts.contains(&FalseStart::DropQueueEntry) {
            match self.build().enqueue(Entry::Drop).await {
                Ok(_) => self.record(FalseStart::DropQueueEntry),
                Err(error) => self.check_error(&error),
            }
        }

        if self.recipe.false_starts.contains(&FalseStart::CancelCall) {
            let give_up = async {
                self.run.pause().await;
                if self.granted.initialized() {
                    pending::<()>().await;
                }
            };
            select! {
                biased;
                () = self.attempt() => {}
                () = give_up => self.record(FalseStart::CancelCall),
            }
        }
    }

    async fn attempt(&self) {
        let lock = self.build();
        let work = |handle| self.work(handle).boxed_local();
        let call = Box::pin(lock.acquire(self.recipe.method, &work));
        let cancellation = async {
            self.granted.wait().await;
            self.run.pause().await;
            self.run.pause().await;
        };

        select! {
            biased;
            result = self.run.maybe_cancel(CALL_POLLS, call) => {
                if let Some(Err(error)) = result {
                    self.check_error(&error);
                }
            }
            () = cancellation, if self.recipe.ending == Ending::Cancel => {
                self.record(Ending::Cancel);
            }
        }
    }

    async fn work(&self, handle: Handle) {
        // A leader that loses its term is granted again.
        let _ = self.granted.set(());

        if handle.is_valid() {
            self.record(self.recipe.primitive);
            self.record(self.recipe.method);
            self.record(self.recipe.order);
            for &setting in &self.recipe.settings {
                self.record(setting);
            }
        }

        let hold = Hold::begin(self, handle, Limits::of(self));
        if let Err(error) = hold.follow_recipe().await {
            self.check_error(&error);
        }
    }

    /// Counts `choice` towards the coverage of pairs.
    pub(crate) fn record(&self, choice: impl Into<Choice>) {
        let choice = choice.into();
        self.run.trace(format_args!("call {}: {choice:?}", self.id));
        self.ran.borrow_mut().insert(choice);
    }

    pub(crate) fn violate(&self, check: Check, what: &str) {
        self.run.violate(check, &format!("call {} ({:?}): {what}", self.id, self.recipe.primitive));
    }

    pub(crate) fn check_error(&self, error: &Error) {
        self.run.trace(format_args!("call {}: {error}", self.id));

        let recipe = self.recipe;
        let has_wait_limit = recipe.has(Setting::ShortWait)
            || recipe.has(Setting::ZeroWait)
            || recipe.primitive == Primitive::Registry;
        // On a busy machine, any reply can come after a short wait or a short lease has ended.
        let short_leases = [Setting::Claim, Setting::MaxHold, Setting::ProgressWithin];
        let has_short_lease =
            self.ttl() <= SHORT_TTL || short_leases.into_iter().any(|it| recipe.has(it));
        let was_slow = self.started.elapsed() >= SLOW_CALL;
        let may_be_late = match self.run.time {
            Time::Paused => false,
            Time::Real => has_wait_limit || has_short_lease || was_slow,
            Time::Faulty => true,
        };

        // A floor from one hold can exceed the fencing token that its owner's next hold would share.
        let tokens_can_differ = self.run.ledger.borrow().owner_tokens() == OwnerTokens::Unrelated;
        let has_owner = self.targets.iter().any(|(_, access)| matches!(access, Access::Owner(_)));
        let may_miss_floor = tokens_can_differ && has_owner && recipe.has(Setting::Floor);

        let is_expected = match error.kind() {
            ErrorKind::FenceAhead => may_miss_floor,
            ErrorKind::WaitExpired => has_wait_limit,
            ErrorKind::Lost => may_be_late || Limits::of(self).may_have_ended(self),
            ErrorKind::TooLate
            | ErrorKind::Unavailable
            | ErrorKind::Unknown
            | ErrorKind::NoQuorum => may_be_late,
            _ => false,
        };
        if !is_expected {
            self.violate(Check::Outcome, &format!("{:?}: {error}", error.kind()));
        }
    }
}
