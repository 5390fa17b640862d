//! The environment of client processes, and the pool of library workers.

use std::{
    io::PipeWriter,
    path::Path,
    process::Command,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
};

use fencelock_testkit::{Process, Proxy, RedisServer, ServerClock, preload};

use crate::{
    command::Role,
    counter::Counters,
    history::{Event, Recorder},
    options::{Options, this_program},
    plan::{Dialect, Fault, Scenario},
    servers::{PASSWORD, Servers},
    target::Target,
    time::{PATIENCE, now, wait_for},
    worker::{self, Workload},
};

pub(crate) const WORKERS: usize = 3;
/// The client number of the worker that runs a burst. It does not use the proxies.
const BURST_CLIENT: usize = 1_000_001;
/// The client number of the worker that runs the steady load. It uses the proxies.
const LOAD_CLIENT: usize = 1_000_002;
/// The client number of the holders that a split brain gives the same fencing token.
pub(crate) const TWIN_CLIENT: usize = 1_000_003;
/// The client numbers of the contended lock's two waiters. They do not use the proxies.
const PAUSED_HOLDER_CLIENT: usize = 1_000_004;
const SUCCESSOR_CLIENT: usize = 1_000_006;

/// Whether network faults affect a client. The others can take over its locks meanwhile.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Direct,
    Proxied,
}

/// The state that a scenario's threads share.
pub(crate) struct Context<'a> {
    pub(crate) options: &'a Options,
    pub(crate) target: Target,
    pub(crate) recorder: Recorder,
    /// One proxy for each data server, or for the pooler in front of it.
    pub(crate) proxies: Vec<Proxy>,
    pub(crate) sentinel_proxies: Vec<Proxy>,
    pub(crate) servers: Servers,
    /// Holds the counters. It is not one of `servers`, so no fault reaches it.
    _counter_server: Option<RedisServer>,
    pub(crate) client_clock: ServerClock,
    /// Roles below this number use the binary under test, and the others the released one.
    pub(crate) upgraded: AtomicUsize,
    pub(crate) stopping: AtomicBool,
}

impl<'a> Context<'a> {
    pub(crate) fn start(options: &'a Options, scenario: &Scenario, directory: &Path) -> Self {
        let Scenario { store, dialect, .. } = *scenario;
        let servers = Servers::start(store, options.variant);
        let (urls, variant) = (servers.urls(store, directory), options.variant);
        let counter_server = (dialect == Dialect::Native).then(RedisServer::start);
        // Each update connects anew, which over TCP would use up the ports in a long run.
        let counters = counter_server.as_ref().map(|it| Counters::new(it.unix_url(), variant));
        let target =
            Target { store, dialect, variant, urls, directory: directory.to_owned(), counters };
        target.set_password(PASSWORD);
        let upgraded = if scenario.faults.contains(&Fault::Upgrade) { 0 } else { Role::ALL.len() };
        let proxy = |port| match servers {
            Servers::Postgres(_) => Proxy::before_stream(port),
            _ => Proxy::start_for_addr(&format!("127.0.0.1:{port}")),
        };
        Self {
            options,
            target,
            recorder: Recorder::open(directory),
            proxies: servers.ports().into_iter().map(proxy).collect(),
            sentinel_proxies: servers.sentinels().iter().map(Proxy::start).collect(),
            servers,
            _counter_server: counter_server,
            client_clock: ServerClock::new(directory),
            upgraded: upgraded.into(),
            stopping: false.into(),
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.stopping.load(Ordering::Relaxed)
    }

    /// Adds the writes that the counters have applied since the last call to the history.
    pub(crate) fn record_journal(&self) {
        if let Some(counters) = &self.target.counters {
            counters.record_journal(&self.recorder);
        }
    }

    /// Returns each port that clients connect to, with its proxy.
    pub(crate) fn routes(&self) -> impl Iterator<Item = (u16, &Proxy)> {
        let sentinels = self.servers.sentinels().iter().map(RedisServer::port);
        let sentinels = sentinels.zip(&self.sentinel_proxies);
        self.servers.ports().into_iter().zip(&self.proxies).chain(sentinels)
    }

    /// Prepares a client process that sees none of the user's configuration.
    pub(crate) fn command(&self, program: &Path, route: Route) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.env("HOME", &self.target.directory).current_dir(&self.target.directory);
        self.client_clock.apply_to(&mut command);
        if route == Route::Proxied {
            for (port, proxy) in self.routes() {
                preload::redirect(&mut command, port, proxy);
            }
        }
        command
    }
}

pub(crate) struct Worker {
    pub(crate) client: usize,
    pub(crate) process: Process,
    /// Closing this asks the worker to exit.
    input: Option<PipeWriter>,
}

impl Worker {
    /// Starts a worker. One of any [`WORKERS`] consecutive client numbers uses the proxies.
    pub(crate) fn start(context: &Context<'_>, client: usize, seed: u64) -> Self {
        Self::spawn(context, client, seed, Workload::Mixed)
    }

    /// Starts the worker that runs the steady load.
    pub(crate) fn start_load(context: &Context<'_>, seed: u64) -> Self {
        Self::spawn(context, LOAD_CLIENT, seed, Workload::Arrivals)
    }

    /// Runs a worker that exits after a burst.
    pub(crate) fn run_burst(context: &Context<'_>, seed: u64) {
        Self::stop_all(&mut [Self::spawn(context, BURST_CLIENT, seed, Workload::Burst)]);
    }

    /// Starts a worker that waits for the contended lock, and stops itself once it has it.
    pub(crate) fn start_paused_holder(context: &Context<'_>, seed: u64) -> Self {
        Self::spawn(context, PAUSED_HOLDER_CLIENT, seed, Workload::PausedHolder)
    }

    /// Starts a worker that exits once it has had the contended lock.
    pub(crate) fn start_successor(context: &Context<'_>, seed: u64) -> Self {
        Self::spawn(context, SUCCESSOR_CLIENT, seed, Workload::Successor)
    }

    fn spawn(context: &Context<'_>, client: usize, seed: u64, workload: Workload) -> Self {
        let route = if client.is_multiple_of(WORKERS) { Route::Proxied } else { Route::Direct };
        let (target, full_speed) = (context.target.clone(), context.options.grants.is_some());
        let settings =
            serde_json::to_string(&worker::Settings { target, client, seed, full_speed, workload });
        let (reader, writer) = std::io::pipe().expect("a pipe");
        let mut command = context.command(&this_program(), route);
        command.arg("worker").arg(settings.expect("settings serialise")).stdin(reader);
        Self { client, process: Process::spawn_with_stdin(command), input: Some(writer) }
    }

    /// Kills the worker and starts another on the same route.
    pub(crate) fn replace(&mut self, context: &Context<'_>, seed: u64) {
        self.assert_alive();
        context.recorder.record(&Event::Killed { client: self.client, at: now() });
        *self = Self::start(context, self.client + WORKERS, seed);
    }

    pub(crate) fn assert_alive(&mut self) {
        assert_eq!(self.process.exited(), None, "a worker exited: {}", self.process.stderr());
    }

    /// Waits until the worker has stopped itself. A SIGCONT that came earlier would be lost.
    pub(crate) fn await_stop(&mut self) {
        let path = format!("/proc/{}/status", self.process.pid());

        wait_for("a worker to stop itself", || {
            self.assert_alive();
            let status = std::fs::read_to_string(&path).expect("/proc is mounted");
            status.contains("State:\tT")
        });
    }

    pub(crate) fn stop_all(workers: &mut [Self]) {
        workers.iter_mut().for_each(|worker| worker.input = None);
        for worker in workers {
            let finished = worker.process.wait_within(2 * PATIENCE);
            assert!(finished.status.success(), "a worker failed: {}", finished.stderr);
        }
    }
}
