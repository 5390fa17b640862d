//! Runs one scenario with one fault, and sends in rivals to test the lock.
//!
//! A *rival* is a `fencelock run` that meets no fault. No safety check depends on the machine's speed:
//! the witness detects an overlap, and a lock has ended early only if a rival finished before its time.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use fencelock_testkit::{
    Witness,
    proxy::{Fault, Message, Network},
    witness::OVERLAP_EXIT,
};
use tempfile::TempDir;

use crate::{
    call::{self, Call, Event, Exit, Hang},
    checks::{self, BUSY, Ending, Promise, Violation},
    python,
    scenario::Scenario,
    slots::Slot,
    store::{Address, PATIENT, Store},
};

/// The TTL of every lease. A trial that leaves one behind lasts this much longer.
pub(crate) const TTL: Duration = Duration::from_secs(15);

/// How long a caller that cannot renew its lease lets its job run, with a margin.
const UNRENEWED_JOB: Duration = TTL.saturating_sub(Duration::from_secs(3));

/// `run` subscribes and renews 100 ms into its job. On a fast machine, a job that waited only for
/// its rival would end before those messages, and the trials that start there would miss their fault.
const JOB_LENGTH_MIN: Duration = Duration::from_millis(300);

/// The request timeout of a caller that meets a fault.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_millis(400);

/// How long before a lock may end the last rival starts.
const LAST_PROBE: Duration = Duration::from_secs(2);

/// How long a rival waits for a lock that should have expired. A dead waiter's claim may come first.
const EXPIRY_MARGIN: Duration = Duration::from_secs(20);

/// What a trial found.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) violations: BTreeSet<Violation>,
    pub(crate) has_reached_fault: bool,
    pub(crate) messages: Vec<Message>,
    /// The number of servers that the caller had to reach through a proxy.
    pub(crate) proxies: usize,
    pub(crate) log: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct Trial<'a> {
    store: &'a Store,
    network: Network,
    has_fault: bool,
    address: Address,
    names: Vec<String>,
    rival_flags: &'static str,
    witness: Witness,
    _folder: TempDir,
    started: Instant,
    /// No rival may get the lock before this time, although no job is running.
    held_until: Option<Instant>,
    longest_lease: Duration,
    /// The highest fencing token of each name.
    fencing_tokens: Vec<Option<u64>>,
    outcome: Outcome,
}

impl<'a> Trial<'a> {
    pub(crate) fn new(store: &'a Store, fault: Option<(Message, Fault)>) -> Self {
        let has_fault = fault.is_some();
        // A retry would add messages to those that a trial without a fault records.
        let (mut network, request_timeout) = match fault {
            Some((message, fault)) => (Network::failing_at(message, fault), REQUEST_TIMEOUT),
            None => (Network::healthy(), PATIENT),
        };
        let address = store.through(&mut network, request_timeout);
        let folder = TempDir::with_prefix("fencelock-sweep-").expect("a temporary folder");

        Self {
            store,
            network,
            has_fault,
            address,
            names: vec![unused_name(store)],
            rival_flags: "",
            witness: Witness::in_directory(folder.path()),
            _folder: folder,
            started: Instant::now(),
            held_until: None,
            longest_lease: TTL,
            fencing_tokens: vec![None],
            outcome: Outcome::default(),
        }
    }

    pub(crate) fn perform(mut self, scenario: &Scenario, slot: Slot) -> Outcome {
        let result = (scenario.play)(&mut self).and_then(|()| self.check_aftermath(slot));
        if let Err(Hang(stderr)) = result {
            self.note(&format!("a process hangs: {stderr:?}"));
            self.violate(Violation::Hang);
        }

        if !self.witness.check().overlaps.is_empty() {
            self.violate(Violation::TwoHolders);
        }

        Outcome {
            has_reached_fault: self.fault_age().is_some(),
            messages: self.network.messages(),
            proxies: self.network.proxies().len(),
            ..self.outcome
        }
    }

    pub(crate) fn add_name(&mut self) {
        self.names.push(unused_name(self.store));
        self.fencing_tokens.push(None);
    }

    pub(crate) fn set_rival_flags(&mut self, flags: &'static str) {
        self.rival_flags = flags;
    }

    /// Declares that the caller may leave the lock held for this long.
    pub(crate) fn allow_lease(&mut self, length: Duration) {
        self.longest_lease = self.longest_lease.max(length);
    }

    pub(crate) fn expect_held_until(&mut self, time: Option<Instant>) {
        self.held_until = time;
    }

    pub(crate) fn fault_age(&self) -> Option<Duration> {
        self.network.fault_age()
    }

    /// Starts a caller that has no job.
    pub(crate) fn start(&self, verb: &str, flags: &str) -> Call {
        Call::start(call::fencelock(&self.address, verb, &self.names, flags))
    }

    /// Starts a caller that has one job.
    pub(crate) fn start_run(&self, flags: &str) -> Call {
        let flags = format!("--ttl={}s {flags}", TTL.as_secs());
        Call::start(call::run(&self.address, &self.names, &flags, &self.witness))
    }

    /// Starts a Python program that plays one of the scenarios of `caller.py`.
    pub(crate) fn start_python(&self, scenario: &str) -> Call {
        Call::start(python::caller(&self.address, scenario, &self.names[0], TTL, &self.witness))
    }

    /// Starts a rival, and returns it while its job is running.
    pub(crate) fn start_holder(&mut self) -> Result<Call, Hang> {
        let mut holder = self.start_rival(0, "");
        match holder.next_event()? {
            Event::Job { fencing_token } => self.see_token(0, fencing_token),
            Event::Exit(exit) => self.fail_rival(&exit),
        }
        Ok(holder)
    }

    /// Follows a caller until it exits, and tests the lock during each of its jobs.
    pub(crate) fn supervise(
        &mut self,
        mut caller: Call,
        promise: Promise,
    ) -> Result<(Ending, Exit), Hang> {
        let exit = loop {
            match caller.next_event()? {
                Event::Job { fencing_token } => {
                    self.note(&format!(
                        "the caller's job starts with the fencing token {fencing_token:?}"
                    ));
                    for name in 0..self.names.len() {
                        self.see_token(name, fencing_token);
                    }

                    if self.fault_age().is_none() {
                        thread::sleep(JOB_LENGTH_MIN);
                    }

                    // A caller that hears of its loss may stop the job before a rival meets it.
                    self.held_until = Some(caller.started() + UNRENEWED_JOB);
                    self.deliver_and_probe()?;
                    self.held_until = None;
                    caller.end_job();
                }
                Event::Exit(exit) => break exit,
            }
        };
        self.note(&format!("the caller exits with {:?}: {:?}", exit.code, exit.stderr.trim()));

        let ending = checks::judge(&exit, promise, self.has_fault).unwrap_or_else(|violation| {
            self.violate(violation);
            Ending::Failed
        });
        Ok((ending, exit))
    }

    /// Delivers the held requests, and sends in a rival before the first and after each, because a
    /// late acquire can hide a late release. Returns whether the last rival got every name.
    pub(crate) fn deliver_and_probe(&mut self) -> Result<bool, Hang> {
        let mut is_free = self.probe("--no-wait")?;

        // A live caller may add requests for ever, so only those that are held now get a turn.
        let held = self.network.held();
        if held == 0 {
            return Ok(is_free);
        }

        for _ in 0..held {
            let message = self.network.deliver_next().expect("only the trial delivers");
            self.note(&format!("{message} is delivered"));
            is_free = self.probe("--no-wait")?;
        }

        let has_more = self.network.held() > 0;
        self.network.resume();
        if has_more {
            is_free = self.probe("--no-wait")?;
        }
        Ok(is_free)
    }

    /// Checks that the lock lasts as long as it must after the last caller, and then ends.
    fn check_aftermath(&mut self, slot: Slot) -> Result<(), Hang> {
        let is_free = self.deliver_and_probe()?;
        let expiry = Instant::now() + self.longest_lease;
        // The rest mostly sleeps.
        drop(slot);

        // The trials with faults wait for the first one, which therefore must not sleep.
        if is_free || !self.has_fault {
            return Ok(());
        }

        if let Some(held_until) = self.held_until {
            sleep_until(held_until - LAST_PROBE);
            self.probe("--no-wait")?;
        }

        sleep_until(expiry);
        if !self.probe(&format!("--wait={}s", EXPIRY_MARGIN.as_secs()))? {
            self.violate(Violation::Stuck);
        }
        Ok(())
    }

    /// Sends in a rival for each name, and returns whether all of them got their locks.
    fn probe(&mut self, wait: &str) -> Result<bool, Hang> {
        let mut is_free = true;
        for name in 0..self.names.len() {
            is_free &= self.probe_name(name, wait)?;
        }
        Ok(is_free)
    }

    fn probe_name(&mut self, name: usize, wait: &str) -> Result<bool, Hang> {
        let mut rival = self.start_rival(name, wait);
        rival.end_job();

        let exit = loop {
            match rival.next_event()? {
                Event::Job { fencing_token } => {
                    self.note(&format!(
                        "a rival's job starts with the fencing token {fencing_token:?}"
                    ));
                    self.see_token(name, fencing_token);
                    if self.held_until.is_some_and(|time| Instant::now() < time) {
                        self.violate(Violation::EndedEarly);
                    }
                }
                Event::Exit(exit) => break exit,
            }
        };

        match exit.code {
            Some(0) => {}
            Some(BUSY) => self.note("a rival finds the lock busy"),
            Some(OVERLAP_EXIT) => self.note("a rival gets the lock while the caller's job runs"),
            _ => self.fail_rival(&exit),
        }
        Ok(exit.code == Some(0))
    }

    fn start_rival(&self, name: usize, wait: &str) -> Call {
        let flags = format!("--connect-timeout={}s {wait} {}", PATIENT.as_secs(), self.rival_flags);
        let names = &self.names[name..=name];
        Call::start(call::run(&self.store.direct(), names, &flags, &self.witness))
    }

    fn fail_rival(&mut self, exit: &Exit) {
        self.note(&format!("a rival exits with {:?}: {:?}", exit.code, exit.stderr.trim()));
        self.violate(Violation::RivalFailed);
    }

    fn see_token(&mut self, name: usize, fencing_token: Option<u64>) {
        let highest = self.fencing_tokens[name];
        if fencing_token.is_some() && fencing_token <= highest {
            self.violate(Violation::FallingToken);
        }
        self.fencing_tokens[name] = highest.max(fencing_token);
    }

    fn violate(&mut self, violation: Violation) {
        self.outcome.violations.insert(violation);
    }

    fn note(&mut self, event: &str) {
        let seconds = self.started.elapsed().as_secs_f64();
        self.outcome.log.push(format!("{seconds:6.2} s  {event}"));
    }
}

fn unused_name(store: &Store) -> String {
    static NAMES: AtomicU64 = AtomicU64::new(0);
    store.lock_name(&NAMES.fetch_add(1, Ordering::Relaxed).to_string())
}

fn sleep_until(time: Instant) {
    thread::sleep(time.saturating_duration_since(Instant::now()));
}
