//! Starts a driver process, sends it commands and signals, and reads its events.

use std::{
    fmt,
    io::{PipeWriter, Write as _},
    process::Command,
    time::Duration,
};

use fencelock_testkit::{
    Process, eventually,
    process::{self, Signal},
};

/// The timeout for any wait, sized for a loaded machine.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// Longer than the polling interval of a waiter without a subscription.
const SILENCE: Duration = Duration::from_millis(400);

/// A running driver.
pub(crate) struct Child {
    process: Process,
    input: PipeWriter,
    asked: usize,
}

/// One line that a driver wrote: `@kind ID NANOSECONDS REST`.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) kind: String,
    pub(crate) id: String,
    pub(crate) at: u64,
    pub(crate) rest: String,
}

impl Event {
    fn read(line: &str) -> Option<Self> {
        let mut words = line.strip_prefix('@')?.splitn(4, ' ');
        let (kind, id) = (words.next()?.to_owned(), words.next()?.to_owned());
        let at = words.next()?.parse().ok()?;
        Some(Self { kind, id, at, rest: words.next().unwrap_or_default().to_owned() })
    }

    /// Returns the time from `other` to this event.
    pub(crate) fn after(&self, other: &Self) -> Duration {
        Duration::from_nanos(self.at.saturating_sub(other.at))
    }

    /// Returns the fencing token of a `granted` event.
    pub(crate) fn token(&self) -> u64 {
        self.rest.parse().unwrap_or_else(|_| panic!("no fencing token: {self:?}"))
    }
}

impl Child {
    /// Starts a driver that counts its store requests.
    pub(crate) fn start(url: &str) -> Self {
        Self::spawn(url, "counted")
    }

    /// Starts a driver with an ordinary, uninstrumented client.
    pub(crate) fn plain(url: &str) -> Self {
        Self::spawn(url, "plain")
    }

    fn spawn(url: &str, manner: &str) -> Self {
        let (input, writer) = std::io::pipe().expect("a pipe");
        let mut command = Command::new(std::env::current_exe().expect("the path of this binary"));
        command
            .args([
                "--exact",
                "waiting::driver::driver",
                "--ignored",
                "--nocapture",
                "--test-threads=1",
            ])
            .env("FENCELOCK_TEST_DRIVER", url)
            .env("FENCELOCK_TEST_MANNER", manner)
            .stdin(input);
        let process = Process::spawn_with_stdin(command);
        let child = Self { process, input: writer, asked: 0 };
        child.wait("ready", "driver");
        child
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.pid()
    }

    pub(crate) fn send(&mut self, command: fmt::Arguments<'_>) {
        writeln!(self.input, "{command}").expect("the driver reads its input");
    }

    /// Starts acquiring a lock. `mode` is `default`, `strict` or `barging`.
    pub(crate) fn lock(&mut self, id: &str, name: &str, mode: &str, ttl: Duration) {
        self.send(format_args!("lock {id} {name} {mode} {}", ttl.as_millis()));
    }

    /// Waits until the lock is granted.
    #[track_caller]
    pub(crate) fn granted(&self, id: &str) -> Event {
        self.wait("granted", id)
    }

    /// Releases a lock and returns the `releasing` and `released` events.
    #[track_caller]
    pub(crate) fn release(&mut self, id: &str) -> (Event, Event) {
        self.send(format_args!("release {id}"));
        let released = self.wait("released", id);
        (self.wait("releasing", id), released)
    }

    /// Returns all events so far.
    pub(crate) fn events(&self) -> Vec<Event> {
        let text = self.process.stderr();
        // The last line may be incomplete.
        let whole = text.rfind('\n').map_or("", |end| &text[..end]);
        whole.lines().filter_map(Event::read).collect()
    }

    pub(crate) fn seen(&self, kind: &str, id: &str) -> Option<Event> {
        self.events().into_iter().find(|event| event.kind == kind && event.id == id)
    }

    /// Waits for an event.
    #[track_caller]
    pub(crate) fn wait(&self, kind: &str, id: &str) -> Event {
        let mut found = None;
        eventually(LIMIT, &format!("@{kind} {id} of process {}", self.pid()), || {
            found = self.seen(kind, id);
            assert!(
                found.is_some() || process::process_exists(self.pid()),
                "ended without @{kind} {id}: {}",
                self.process.stderr()
            );
            found.is_some()
        });
        found.expect("the event was found")
    }

    /// Sends a numbered query and waits for its reply.
    #[track_caller]
    pub(crate) fn ask(&mut self, query: &str, what: &str) -> Event {
        self.asked += 1;
        let number = self.asked;
        self.send(format_args!("{query} {number} {what}"));
        self.wait(query, &number.to_string())
    }

    /// Returns the number of acquire requests that the driver has sent.
    #[track_caller]
    pub(crate) fn requests(&mut self) -> u64 {
        self.ask("requests", "").rest.parse().expect("a number")
    }

    /// Waits until the driver has subscribed and stopped polling. Five requests also suffice: with
    /// process-bound leases, the first waiter keeps polling for dead holders.
    #[track_caller]
    pub(crate) fn until_subscribed(&mut self, name: &str) {
        eventually(LIMIT, "the driver stops polling", || {
            let before = self.requests();
            std::thread::sleep(SILENCE);
            before >= 5 || (before >= 1 && self.requests() == before)
        });
        // This reply arrives after those to all earlier requests.
        self.waiting(name);
    }

    /// Returns the length of the store's wait queue.
    #[track_caller]
    pub(crate) fn waiting(&mut self, name: &str) -> u64 {
        self.ask("waiting", name).rest.parse().expect("a number")
    }

    /// Returns whether the driver considers its guard valid.
    #[track_caller]
    pub(crate) fn is_valid(&mut self, id: &str) -> bool {
        self.ask("valid", id).rest == "true"
    }

    pub(crate) fn kill(&self) {
        process::kill(self.pid());
    }

    pub(crate) fn freeze(&self) {
        process::stop_between_transactions(self.pid());
    }

    pub(crate) fn thaw(&self) {
        process::send(self.pid(), Signal::CONT);
    }

    pub(crate) fn shown(&self) -> String {
        self.process.stderr()
    }
}
