//! Loads the settings, console and store for a subcommand, and converts its library errors.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use fencelock::{Client, ErrorKind, config::QuorumBuilder, token::Token};

use crate::args::Flags;
use crate::base::console::Console;
use crate::base::exit::Exit;
use crate::base::failure::Failure;
use crate::base::{names, notices};
use crate::child::{self, ForwardTo};
use crate::locking::store::Store;
use crate::settings::{Key, Layer, LockMode, Settings, Sourced, mark_ignored};

/// The state shared by the steps of one subcommand.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) settings: Settings,
    pub(crate) console: Arc<Console>,
    pub(crate) store: Store,
}

impl Context {
    /// Loads the settings and selects the store, without connecting to it.
    ///
    /// # Errors
    /// Fails if a setting is invalid.
    pub(crate) fn load(flags: &dyn Flags) -> Result<Self, Failure> {
        Self::load_for(flags, None)
    }

    /// Like [`load`](Self::load), for a command that acts on `token`. A token exported by the
    /// enclosing `run` selects that call's store.
    pub(crate) fn load_for(flags: &dyn Flags, token: Option<Token>) -> Result<Self, Failure> {
        let mut layer = Layer::default();
        flags.add_to(&mut layer);
        let used = layer.used.clone();
        let is_for_quorum = layer.is_for_quorum;
        let mut settings = Settings::load(layer, token)?;
        if used.contains(&Key::ForwardTo) && settings.forward_to == ForwardTo::Command {
            // Choosing the store may run a slow password command.
            child::defer_reloads();
        }

        let console = Arc::new(Console::new(settings.level));
        notices::show_on(&console);
        let store = Store::choose(&settings, &console)?;
        if store.is_quorum()
            && settings.ttl.is_none()
            && let Some(max_ttl) = &settings.max_ttl
            && max_ttl.value < TTL_DEFAULT
        {
            // The default ttl must not exceed the maximum.
            settings.ttl = Some(max_ttl.clone());
        }

        let context = Self { settings, console, store };
        context.report_store();
        context.report_settings(&used, is_for_quorum);
        Ok(context)
    }

    /// Names the store, and warns about the parts of its URL that are not used.
    fn report_store(&self) {
        let Self { console, store, .. } = self;

        console.detail(|| store.describe_source());
        if store.lacks_password() {
            console.warning("ignoring the URL's user name, which has no password");
        }
        if let Some(origin) = store.password_override() {
            console.warning(&format!("{origin} replaces the password in the store URL"));
        }
    }

    /// Lists the settings for `--verbose`, and marks those that have no effect.
    fn report_settings(&self, used: &BTreeSet<Key>, is_for_quorum: bool) {
        let Self { settings, console, store } = self;
        let never_waits = used.contains(&Key::NoWait)
            && settings.wait.as_ref().is_some_and(|wait| wait.value.is_zero());
        // Only the commands that acquire have `--claim`.
        let acquires = used.contains(&Key::Claim);
        let uses_connect_timeout = acquires || store.is_remote() || store.is_quorum();

        let why_ignored = |key| match key {
            _ if !used.contains(&key) => Some("this command does not use it"),
            Key::ConnectTimeout if !uses_connect_timeout => {
                Some("this command uses it only for a server")
            }
            Key::Claim if never_waits => Some("this call does not wait"),
            Key::MaxTtl if is_for_quorum => None,
            _ => store.why_ignored(key),
        };
        for line in &settings.sources {
            console.detail(|| mark_ignored(line, why_ignored));
        }
    }

    /// Warns if a lock only seemed free, because the store has no table of locks.
    pub(crate) fn warn_of_missing_table(&self) {
        if let Some(why) = notices::missing_table() {
            self.console.warning(why);
        }
    }

    /// Gives a silent store the connect timeout. Fails only if the password is wrong.
    pub(crate) async fn warm_up(&self, client: &Client) -> Result<(), Failure> {
        client.try_warm_up().await.map_err(|error| self.failure(&error))
    }

    /// Like [`with_client`](Self::with_client), for work that does not retry a slow connection.
    pub(crate) fn with_warm_client<T>(
        &self,
        work: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.with_client(async |client| {
            self.warm_up(client).await?;
            work(client).await
        })
    }

    /// Opens the store, runs `work` on this thread and closes the client.
    pub(crate) fn with_client<T>(
        &self,
        work: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let client = self.store.open()?;
        block_on(async {
            let result = work(&client).await;
            close(client).await;
            result
        })
    }

    /// Converts an error from an acquire.
    ///
    /// Some invalid settings only show here, such as an unsuitable file system or too much
    /// metadata. As usual, the setting's source decides the exit code.
    pub(crate) fn acquire_failure(&self, error: &fencelock::Error) -> Failure {
        let failure = match error.init_advice() {
            Some(_) => self.with_init_command(error, error.summary()),
            None => Failure::of_library(error),
        };

        if let Some(kept) = error.stored_limit()
            && let Some(mode) = &self.settings.mode
            && let LockMode::Permits { permits, limit } = mode.value
        {
            let message = self.too_many_permits(error, permits, limit, kept);
            return failure.with_message(message).with_code(mode.origin.exit());
        }

        if error.kind() == ErrorKind::Denied && self.settings.password_withheld {
            let message = format!(
                "{failure}; the enclosing fencelock removed the password from FENCELOCK_STORE; \
                 use --store-password-file, which nested calls inherit"
            );
            return failure.with_message(message);
        }
        if error.kind() == ErrorKind::Denied && self.store.withholds_user() {
            let message = format!(
                "{failure}; the URL has a user name but no password; use USER:PASSWORD@HOST, \
                 :PASSWORD@HOST or --store-password-file"
            );
            return failure.with_message(message);
        }
        if error.kind() == ErrorKind::CrossSlot {
            return failure.with_message(cross_slot(error));
        }

        let from_flag = self.store.is_from_flag()
            || self.settings.meta.iter().any(|pair| pair.origin.exit() == Exit::Usage);
        if error.kind() == ErrorKind::Config && !from_flag {
            return failure.with_code(Exit::Config);
        }
        failure
    }

    /// Completes `message` with an `init` command that can be pasted, if the store advises one.
    fn with_init_command(&self, error: &fencelock::Error, mut message: String) -> Failure {
        if error.init_advice().is_some() {
            let flags = self.store.flags();
            message += &format!("; if these servers are all new, run `fencelock init{flags}`");
        }
        Failure::with_causes(error, message)
    }

    /// Describes a request above the stored limit, with a command in place of the library's advice.
    fn too_many_permits(
        &self,
        error: &fencelock::Error,
        permits: u32,
        limit: u32,
        kept: u32,
    ) -> String {
        let what = subject(error);
        let words = error.names().map_or_else(String::new, names::shell_words);
        format!(
            "{what} has a limit of {kept}, so {permits} permits cannot be granted; to raise the \
             limit, run `fencelock resize{} {words} {limit}`",
            self.store.flags()
        )
    }

    /// Converts an error from any other operation.
    pub(crate) fn failure(&self, error: &fencelock::Error) -> Failure {
        if !error.is_unknown() {
            return self.acquire_failure(error);
        }
        // The library's remedy is written for an acquire, so leave it out.
        self.with_init_command(error, format!("{}; the outcome is unknown", error.summary()))
    }

    /// Fails if the store is a quorum and the duration exceeds its maximum TTL.
    pub(crate) fn check_lease(&self, duration: Option<&Sourced<Duration>>) -> Result<(), Failure> {
        let Some(Sourced { value, origin }) = duration else { return Ok(()) };

        let most = self.max_ttl();
        if self.store.is_quorum() && *value > most {
            return Err(origin.fail(&format!(
                "must be at most {most:?} on a quorum, not {value:?}: a restarted server is \
                 kept from voting only for that long; see --max-ttl"
            )));
        }
        Ok(())
    }

    /// Returns the maximum ttl on a quorum.
    pub(crate) fn max_ttl(&self) -> Duration {
        self.settings.max_ttl.as_ref().map_or(QuorumBuilder::MAX_TTL, |max| max.value)
    }

    /// Returns the configured TTL, or the default.
    pub(crate) fn ttl(&self) -> Duration {
        self.settings.ttl.as_ref().map_or(TTL_DEFAULT, |ttl| ttl.value)
    }
}

/// Names the locks and the store that `error` concerns.
fn subject(error: &fencelock::Error) -> String {
    let what = error.names().map_or_else(|| "the lock".to_owned(), names::shown);
    let store = error.store().map_or_else(String::new, |store| format!(" in {store}"));
    what + &store
}

/// Describes a cross-slot error, with commands in place of the library's API advice.
fn cross_slot(error: &fencelock::Error) -> String {
    let what = subject(error);
    format!(
        "{what} are in different slots of the cluster and can't be acquired atomically; \
         use a common hash tag, as in `{{order}}:a` and `{{order}}:b`, or nest the locks in a \
         fixed order, as in `run A -- fencelock run B -- COMMAND`"
    )
}

/// Runs `work` to completion on this thread.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::internal(format!("can't start the async runtime: {error}")))?;
    let end = runtime.block_on(work);
    // A blocked store operation must not keep the process alive.
    runtime.shutdown_background();
    end
}

/// Closes the client, allowing a limited time for pending releases.
pub(crate) async fn close(client: Client) {
    // If the store does not reply in time, the leases expire on their own.
    close_within(client, CLOSE_WITHIN).await;
}

/// Closes the client, waiting at most `limit`.
pub(crate) async fn close_within(client: Client, limit: Duration) {
    let _ = tokio::time::timeout(limit, client.close()).await;
}

/// The default TTL, which is long enough to outlast a store restart.
pub(crate) const TTL_DEFAULT: Duration = Duration::from_secs(30);
/// The documented time limit for a release.
pub(crate) const CLOSE_WITHIN: Duration = Duration::from_secs(2);
