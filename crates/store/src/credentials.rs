//! Credentials that change while the client runs.

use std::{
    error::Error,
    fmt,
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fencelock_core::Moment;

use crate::{
    lookup::{Found, Lookup},
    rt,
};

/// A secret that is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(String);

impl Password {
    /// Wraps a secret.
    pub fn new(secret: impl Into<String>) -> Self {
        Self(secret.into())
    }

    /// Returns the secret.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "***")
    }
}

/// Adds a likely reason to the `message` with which a server has rejected `password`.
///
/// White space is never trimmed, because it can be part of a password.
pub fn explain_rejection(message: String, password: &str) -> String {
    if password.trim() == password {
        return message;
    }

    // Without the parentheses, the server's reply after a colon would look like the password.
    format!("{message} (the password begins or ends with white space)")
}

/// A password or access token from a [`CredentialsProvider`]. `Debug` omits the password.
#[derive(Clone, Debug)]
#[must_use]
pub struct Credentials {
    #[doc(hidden)]
    pub user: Option<String>,
    #[doc(hidden)]
    pub password: Password,
    #[doc(hidden)]
    pub refresh_at: Option<Moment>,
}

impl Credentials {
    /// Creates credentials for the URL's user, without an expiry.
    pub fn new(password: impl Into<String>) -> Self {
        Self { user: None, password: Password::new(password), refresh_at: None }
    }

    /// Sets the user, overriding the URL.
    pub fn user(self, user: impl Into<String>) -> Self {
        Self { user: Some(user.into()), ..self }
    }

    /// Sets the remaining lifetime. After half of it, the client fetches new credentials. A
    /// Redis client also re-authenticates its open connections.
    pub fn expires_in(self, lifetime: Duration) -> Self {
        let refresh_at = rt::boottime_now().saturating_add(lifetime / 2);
        Self { refresh_at: Some(refresh_at), ..self }
    }
}

/// An async source of rotating credentials, such as IAM or Entra tokens.
///
/// Credentials with an [expiry](Credentials::expires_in) are reused for half their lifetime, or
/// until a server rejects them. Others are fetched for each connection. While the provider is slow
/// or failing, new connections try the previous credentials. Clones share this state.
///
/// If a store rejects the credentials after it has accepted some, the provider may lag behind a
/// rotation. The error is then transient, so waiters keep trying until their limit. Until a store
/// has accepted any, a rejection is final.
///
/// Sentinels never receive these credentials.
#[derive(Clone)]
pub struct CredentialsProvider {
    lookup: Arc<AssertUnwindSafe<Arc<Lookup<Credentials>>>>,
    /// Whether the store that owns this handle has ever accepted its credentials.
    has_worked: Arc<AtomicBool>,
}

impl CredentialsProvider {
    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Creates a provider that calls `fetch`.
    ///
    /// Each call has 30 seconds and runs on its own thread, in a temporary tokio runtime. It may
    /// block, and tasks that it spawns end with it. Its error appears in messages, so it must not
    /// contain a secret.
    pub fn new<F, E>(fetch: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Credentials, E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        // A panic in `fetch` stays on its thread and is reported as an error.
        let lookup = Lookup::new(Self::TIMEOUT, move || {
            let fetched = fetch();
            Box::pin(async move { fetched.await.map_err(|error| error.into().to_string()) })
        });
        Self { lookup: Arc::new(AssertUnwindSafe(lookup)), has_worked: Arc::default() }
    }

    /// Returns a handle for a new store, which may reject credentials that other stores accept.
    #[doc(hidden)]
    pub fn for_store(self) -> Self {
        Self { has_worked: Arc::default(), ..self }
    }

    #[doc(hidden)]
    pub fn mark_accepted(&self) {
        self.has_worked.store(true, Ordering::Relaxed);
    }

    #[doc(hidden)]
    pub fn has_worked(&self) -> bool {
        self.has_worked.load(Ordering::Relaxed)
    }

    #[doc(hidden)]
    pub fn lookup(&self) -> &Arc<Lookup<Credentials>> {
        &self.lookup
    }

    /// Returns the last credentials if they have an expiry and are not due yet.
    #[doc(hidden)]
    pub fn cached(&self) -> Option<Credentials> {
        let last = self.lookup().last_good()?;
        let now = rt::boottime_now();
        let is_fresh = last.refresh_at.is_some_and(|refresh_at| refresh_at > now);
        if is_fresh { Some(last) } else { None }
    }

    /// Returns the credentials for a new connection.
    #[doc(hidden)]
    pub async fn get(&self) -> Result<Credentials, String> {
        if let Some(cached) = self.cached() {
            return Ok(cached);
        }

        match self.lookup().get().await? {
            Found::Fresh(credentials) | Found::Stale(credentials) => Ok(credentials),
        }
    }
}

/// A provider equals only its clones.
impl PartialEq for CredentialsProvider {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.lookup, &other.lookup)
    }
}

impl Eq for CredentialsProvider {}

impl fmt::Debug for CredentialsProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CredentialsProvider").finish_non_exhaustive()
    }
}
