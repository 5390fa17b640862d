//! The crate's error type.
//!
//! A message names the lock, the store, the failure and a remedy; `source()` returns the cause.

use std::{error, fmt, sync::Arc, time::Duration};

use fencelock_core::{ForeignKind, LockName, LossReason, Mode, Names};
use fencelock_store::{Outcome, StoreError, StoreErrorKind};

use super::{BusyView, HolderView};

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The wait limit expired while another holder had the lock. [`Error::is_busy`] covers this
    /// kind and [`Busy`](Self::Busy).
    WaitExpired,
    /// The lock was lost, or the token does not hold it.
    Lost,
    /// The calling task already holds the lock, so waiting would deadlock.
    AlreadyHeld,
    /// The store is unreachable or temporarily unable to serve requests.
    Unavailable,
    /// Too few nodes of a quorum replied. The message lists each node's result.
    NoQuorum,
    /// The store has no space for a new record.
    Full,
    /// The replicas or disk did not acknowledge a change. A grant is then released, but a
    /// semaphore's new limit stays.
    ///
    /// A failover can restore such a grant until its TTL ends. If a retry finds the lock busy, it may
    /// therefore have no holder, so check whether the job ran.
    NotAcknowledged,
    /// The lock has reached the maximum number of waiters or shared holders.
    QueueFull,
    /// Authentication failed, or a required permission is missing.
    Denied,
    /// The key contains another kind of lock or a value in another format. It was not modified.
    ForeignValue,
    /// The fencing token floor is too far ahead of the store's clock, or exceeds the token that a
    /// re-entrant mutex already holds.
    FenceAhead,
    /// The grant arrived with almost no validity left, so it was released.
    TooLate,
    /// The store or dialect does not support the operation.
    Unsupported,
    /// The names are in different cluster slots and cannot be locked atomically. No request was
    /// sent. See [`across_slots`](crate::Mutex::across_slots).
    CrossSlot,
    /// A name, TTL, URL or other setting is invalid, so no request was sent.
    ///
    /// Also returned for more permits than a semaphore's stored limit, and for a latch or barrier
    /// whose count differs from the stored one. The store is unchanged in those cases.
    Config,
    /// The request was sent, but its outcome is unknown. Any lock it acquired is released in the
    /// background.
    Unknown,
    /// The client is closed, or was inherited from a parent process through `fork`.
    Closed,
    /// The store sent an invalid reply, or a thread could not be started.
    Internal,
    /// A single attempt, such as [`try_lock`](crate::Mutex::try_lock), found that another holder
    /// has the lock.
    Busy,
}

/// Whether a failed call is worth retrying. Returned by [`Error::retry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RetryAdvice {
    /// The same call may succeed later.
    Later,
    /// The lease has ended. Acquire the lock again.
    Acquire,
    /// Retrying will not help until the cause is fixed.
    Never,
}

/// An error from a lock operation.
///
/// Use [`kind`](Self::kind) and [`retry`](Self::retry) to handle it in code. The message is meant
/// for people and may change. It names the lock, the store, the failure and a remedy.
///
/// If the store failed, [`source`](error::Error::source) returns a
/// [`StoreError`], whose own source is the server's or the operating
/// system's error. No message in this chain repeats another.
#[derive(Clone)]
pub struct Error(Box<Inner>);

#[derive(Clone, Debug)]
struct Inner {
    kind: ErrorKind,
    what: String,
    /// Overrides the default remedy for the kind.
    hint: Option<&'static str>,
    names: Option<Names>,
    store: Option<Arc<str>>,
    loss: Option<LossReason>,
    busy: Option<BusyView>,
    stored_limit: Option<u32>,
    source: Option<Arc<StoreError>>,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, what: impl Into<String>) -> Self {
        Self(Box::new(Inner {
            kind,
            what: what.into(),
            hint: None,
            names: None,
            store: None,
            loss: None,
            busy: None,
            stored_limit: None,
            source: None,
        }))
    }

    pub(crate) fn config(what: impl Into<String>) -> Self {
        Self::new(ErrorKind::Config, what)
    }

    /// The one place where failures of stores become errors of this crate.
    pub(crate) fn from_store(mut error: StoreError) -> Self {
        let kind = match (error.kind(), error.outcome()) {
            _ if error.is_login_rejected() => ErrorKind::Denied,
            (StoreErrorKind::Unavailable, Outcome::NotDone) => ErrorKind::Unavailable,
            (StoreErrorKind::Unavailable, Outcome::Unknown) => ErrorKind::Unknown,
            (StoreErrorKind::NoQuorum, Outcome::NotDone) => ErrorKind::NoQuorum,
            (StoreErrorKind::NoQuorum, Outcome::Unknown) => ErrorKind::Unknown,
            (StoreErrorKind::Full, _) => ErrorKind::Full,
            (StoreErrorKind::NotAcknowledged, _) => ErrorKind::NotAcknowledged,
            (StoreErrorKind::Denied, _) => ErrorKind::Denied,
            (StoreErrorKind::Unsupported, _) => ErrorKind::Unsupported,
            (StoreErrorKind::Config, _) => ErrorKind::Config,
            (StoreErrorKind::CrossSlot, _) => ErrorKind::CrossSlot,
            (StoreErrorKind::Closed, _) => ErrorKind::Closed,
            (_, Outcome::Unknown) => ErrorKind::Unknown,
            (_, Outcome::NotDone) => ErrorKind::Internal,
        };

        let mut mapped = Self::new(kind, error.message());
        error.set_quoted(true);
        mapped.0.source = Some(Arc::new(error));
        mapped
    }

    /// Converts the failure of a request that cannot acquire a lock, so that none is being released.
    pub(crate) fn from_non_acquire(error: StoreError) -> Self {
        let error = Self::from_store(error);
        match error.kind() {
            ErrorKind::Unknown => error.with_hint("the store may have executed the request"),
            _ => error,
        }
    }

    pub(crate) fn unexpected_reply() -> Self {
        Self::new(ErrorKind::Internal, "unexpected reply from the store")
    }

    pub(crate) fn unconfirmed_renewal() -> Self {
        Self::new(ErrorKind::Unknown, "the store could not confirm the renewal")
    }

    pub(crate) fn lost(reason: LossReason, held: Option<Duration>) -> Self {
        let what = match held {
            Some(held) => format!("lost after {}: {reason}", rounded(held)),
            None => format!("not held by this token: {reason}"),
        };

        let mut error = Self::new(ErrorKind::Lost, what);
        error.0.loss = Some(reason);
        error
    }

    /// Reports that a name contains another kind of lock, or no lock at all.
    pub(crate) fn foreign(name: &LockName, there: &ForeignKind, requested: &Mode) -> Self {
        match there {
            ForeignKind::Kind(kind) => {
                let what = format!("`{name}` is in use as a {kind}, not a {}", requested.kind());
                Self::new(ErrorKind::ForeignValue, what)
                    .with_hint("choose another name, or wait until it is released")
            }
            other => {
                let what = format!("the key of `{name}` contains {other}");
                Self::new(ErrorKind::ForeignValue, what)
            }
        }
    }

    /// Reports that the stored limit rules out a request.
    pub(crate) fn limit_differs(requested: &Mode, kept: u32) -> Self {
        let (what, hint) = match requested {
            Mode::Permits { permits, .. } => (
                format!("the stored limit is {kept}, so {permits} permits cannot be granted"),
                "ask for fewer, or raise the limit with `set_limit`",
            ),
            Mode::Meeting { parties } => (
                format!("configured with {parties} parties, but the stored limit is {kept}"),
                "use the same number in all clients, or choose another name",
            ),
            _ => {
                let steps = requested.limit().unwrap_or_default();
                (
                    format!("configured with {steps} steps, but the stored limit is {kept}"),
                    "use the same count in all clients, or choose another name",
                )
            }
        };

        let mut error = Self::config(what).with_hint(hint);
        error.0.stored_limit = Some(kept);
        error
    }

    /// Adds the failed renewal, if any, that preceded a loss.
    pub(crate) fn after_renewal(mut self, failure: Option<Self>) -> Self {
        if let Some(Self(failure)) = failure {
            self.0.what = format!("{} (the last renewal failed: {})", self.0.what, failure.what);
            self.0.source = failure.source;
        }
        self
    }

    /// Attributes a timeout to the caller, which ran `late` after the request's deadline.
    pub(crate) fn blocked(mut self, late: Duration) -> Self {
        self.0.what = format!(
            "the request timed out while the runtime was blocked or the process was paused, for \
             at least {}",
            rounded(late)
        );

        // The new message no longer includes the store's.
        if let Some(source) = self.0.source.as_mut().and_then(Arc::get_mut) {
            source.set_quoted(false);
        }

        self.with_hint(
            "check whether the process was suspended or short of CPU time; in async Rust, move \
             blocking work to `spawn_blocking`",
        )
    }

    /// Attributes a timeout to the wait limit, which left the request only `allowed`.
    pub(crate) fn after_short_wait(mut self, allowed: Duration) -> Self {
        let allowed = rounded(allowed);
        self.0.what += &format!("; the wait was too short to give it more than {allowed}");
        self
    }

    /// Converts the failure of a release.
    pub(crate) fn unreleased(error: StoreError) -> Self {
        Self::from_store(error).with_hint("the lock may be held until its TTL expires")
    }

    pub(crate) fn with_names(mut self, names: &Names) -> Self {
        self.0.names = Some(names.clone());
        self
    }

    pub(crate) fn with_store(mut self, store: &Arc<str>) -> Self {
        self.0.store = Some(Arc::clone(store));
        self
    }

    pub(crate) fn with_lock(self, names: &Names, store: &Arc<str>) -> Self {
        self.with_names(names).with_store(store)
    }

    pub(crate) fn with_hint(mut self, hint: &'static str) -> Self {
        self.0.hint = Some(hint);
        self
    }

    pub(crate) fn with_busy(mut self, busy: BusyView) -> Self {
        self.0.busy = Some(busy);
        self
    }

    /// Returns the category of the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns whether the call is worth retrying.
    #[must_use]
    pub fn retry(&self) -> RetryAdvice {
        match self.0.kind {
            ErrorKind::Busy
            | ErrorKind::WaitExpired
            | ErrorKind::Unavailable
            | ErrorKind::NoQuorum
            | ErrorKind::Full
            | ErrorKind::NotAcknowledged
            | ErrorKind::QueueFull
            | ErrorKind::TooLate
            | ErrorKind::Unknown => RetryAdvice::Later,
            ErrorKind::Denied if self.store_error().is_some_and(StoreError::is_login_rejected) => {
                RetryAdvice::Later
            }
            ErrorKind::Lost => RetryAdvice::Acquire,
            _ => RetryAdvice::Never,
        }
    }

    /// Returns `true` if a server refused the request with an error that Fencelock does not know,
    /// such as a provider's quota.
    #[doc(hidden)] // For the command line's `elect`.
    #[must_use]
    pub fn is_unrecognised_refusal(&self) -> bool {
        self.store_error()
            .is_some_and(|cause| cause.kind() == StoreErrorKind::Protocol && cause.is_reachable())
    }

    /// Returns the lock names, if the call concerned a lock.
    #[must_use]
    pub fn names(&self) -> Option<&Names> {
        self.0.names.as_ref()
    }

    /// Returns the store's address, without its password.
    #[must_use]
    pub fn store(&self) -> Option<&str> {
        self.0.store.as_deref()
    }

    /// Returns the reason for the loss, if the lock was lost.
    #[must_use]
    pub fn loss_reason(&self) -> Option<LossReason> {
        self.0.loss
    }

    /// Returns which name was [busy](Self::is_busy), and its holder.
    ///
    /// This is always set for [`ErrorKind::Busy`]. A wait can expire before it learns the holder.
    #[must_use]
    pub fn busy(&self) -> Option<&BusyView> {
        self.0.busy.as_ref()
    }

    /// Returns the holder of a [busy](Self::busy) lock.
    #[must_use]
    pub fn holder(&self) -> Option<&HolderView> {
        self.busy().map(|busy| &busy.holder)
    }

    /// Returns the stored limit of a semaphore, latch or barrier, if the call failed because of it.
    #[must_use]
    pub fn stored_limit(&self) -> Option<u32> {
        self.0.stored_limit
    }

    /// Returns the message without this crate's closing remedy and the
    /// [`init_advice`](Self::init_advice), for callers that give their own advice.
    #[must_use]
    pub fn summary(&self) -> String {
        let Inner { what, names, store, .. } = &*self.0;
        // Store errors often include the address already.
        let store = store.as_ref().filter(|store| !mentions(what, store));

        match (names, store) {
            (Some(names), Some(store)) => format!("{} in {store}: {what}", shown(names)),
            (Some(names), None) => format!("{}: {what}", shown(names)),
            (None, Some(store)) => format!("{store}: {what}"),
            (None, None) => what.clone(),
        }
    }

    /// Returns the part of the message that advises `fencelock init`, if a
    /// [restart guard](crate::config::RestartGuard) refused the request.
    #[must_use]
    pub fn init_advice(&self) -> Option<&str> {
        self.store_error()?.init_advice()
    }

    /// Returns `true` if a server refused the request for a reason that may last.
    pub(crate) fn is_refusal(&self) -> bool {
        self.store_error().is_some_and(StoreError::is_refusal)
    }

    /// Returns `true` if this error is the likely cause of a `later` timeout. With Sentinel or
    /// Cluster, a request retries a provider's rejected password until it is overdue.
    pub(crate) fn explains(&self, later: &Self) -> bool {
        later.is_unknown() && self.store_error().is_some_and(StoreError::is_login_rejected)
    }

    pub(crate) fn store_error(&self) -> Option<&StoreError> {
        self.0.source.as_deref()
    }

    /// Returns `true` if the lock was not granted because another holder has it, whether the call
    /// made a single attempt or its wait limit expired.
    ///
    /// A failure, such as an unreachable store, is never busy.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        matches!(self.kind(), ErrorKind::Busy | ErrorKind::WaitExpired)
    }

    /// Returns `true` if the wait limit expired while the lock was busy.
    #[must_use]
    pub fn is_wait_expired(&self) -> bool {
        self.kind() == ErrorKind::WaitExpired
    }

    /// Returns `true` if the lock was lost.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.kind() == ErrorKind::Lost
    }

    /// Returns `true` if the calling task already holds the lock.
    #[must_use]
    pub fn is_already_held(&self) -> bool {
        self.kind() == ErrorKind::AlreadyHeld
    }

    /// Returns `true` if the store is unreachable or temporarily unable to serve requests, which
    /// includes [`NotAcknowledged`](ErrorKind::NotAcknowledged).
    #[must_use]
    pub fn is_unavailable(&self) -> bool {
        matches!(self.kind(), ErrorKind::Unavailable | ErrorKind::NotAcknowledged)
    }

    /// Returns `true` if too few nodes of a quorum replied.
    #[must_use]
    pub fn is_no_quorum(&self) -> bool {
        self.kind() == ErrorKind::NoQuorum
    }

    /// Returns `true` if the store may or may not have executed the request.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        self.kind() == ErrorKind::Unknown
    }

    /// Returns `true` if a setting, name or URL is invalid.
    #[must_use]
    pub fn is_config(&self) -> bool {
        self.kind() == ErrorKind::Config
    }

    /// Returns `true` if the client is closed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.kind() == ErrorKind::Closed
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary())?;

        if let Some(advice) = self.init_advice() {
            write!(f, "; {advice}")?;
        }
        if let Some(hint) = self.0.hint.or_else(|| hint(self.0.kind)) {
            write!(f, "; {hint}")?;
        }
        Ok(())
    }
}

/// Returns the default remedy to append to a message of this kind.
fn hint(kind: ErrorKind) -> Option<&'static str> {
    match kind {
        ErrorKind::Busy => Some("retry later, or wait for the lock"),
        ErrorKind::WaitExpired => Some("wait longer, or use `inspect` to see the holder"),
        ErrorKind::Lost => Some("stop the protected work and acquire the lock again"),
        ErrorKind::AlreadyHeld => Some("reuse the guard instead of locking again"),
        ErrorKind::Full => Some("free up space in the store"),
        ErrorKind::QueueFull => Some("retry later, or spread the work over more locks"),
        ErrorKind::ForeignValue => Some(
            "that can be a live lock, so first check that every client uses the same dialect; if \
             it is not a lock, choose another name or delete that value",
        ),
        ErrorKind::TooLate => Some("use a longer ttl, or check the store's latency"),
        ErrorKind::Unknown => Some(
            "any lock that this request acquired is being released, or else expires with its TTL",
        ),
        _ => None,
    }
}

/// Formats names with quotes, because they may contain spaces and commas.
pub(crate) fn shown(names: &Names) -> String {
    let quoted: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
    let plural = if names.len() == 1 { "lock" } else { "locks" };
    format!("{plural} {}", quoted.join(", "))
}

/// Formats a duration with at most millisecond precision.
pub(crate) fn rounded(span: Duration) -> String {
    if span < Duration::from_secs(10) {
        let millis = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        format!("{:?}", Duration::from_millis(millis))
    } else {
        format!("{}s", span.as_secs())
    }
}

/// Returns whether `message` names `store`: by its first word, or by the URL of every node.
fn mentions(message: &str, store: &str) -> bool {
    let first_word = store.split(' ').next().unwrap_or_default();
    if message.contains(first_word) {
        return true;
    }

    let mut urls = store.split(' ').filter(|word| word.contains("://")).peekable();
    let has_urls = urls.peek().is_some();
    has_urls && urls.all(|url| message.contains(url))
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Error")
            .field("kind", &self.0.kind)
            .field("message", &self.to_string())
            .field("source", &self.0.source)
            .finish()
    }
}

impl error::Error for Error {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        self.store_error().map(|source| source as _)
    }
}
