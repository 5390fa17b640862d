//! The blocking client.

use std::{fmt, time::Duration};

use fencelock_core::{LockName, Names, Token};
use fencelock_store::{Capabilities, Clock, Conditional, rt::Driver};

use super::{
    Barrier, Composite, Election, Guard, Latch, Mutex, Reentrant, RwLock, Semaphore, TokenLease,
    in_child::InChild as _, wrap::blocking,
};
use crate::{
    client::{ClientBuilder, Revoked},
    doctor,
    primitives::Part,
    types::{DetailsView, Error, ErrorKind, HolderView, Inspection, Ticket},
};

/// Creates a blocking client with default settings. It connects on first use.
///
/// See [`fencelock::connect`](crate::connect()) for the URL forms.
///
/// # Errors
///
/// Returns `Config` for an invalid URL, or `Internal` if a thread cannot be started.
///
/// # Examples
///
/// ```
/// let locks = fencelock::blocking::connect("memory:")?;
/// let doubled = locks.mutex("counter").run(|_held| 21 * 2)?;
/// assert_eq!(doubled, 42);
/// locks.close();
/// # Ok::<(), fencelock::Error>(())
/// ```
pub fn connect(url: impl AsRef<str>) -> Result<Client, Error> {
    ClientBuilder::new(url.as_ref()).build_blocking()
}

/// Creates a blocking client for a quorum of independent stores. See
/// [`fencelock::connect_quorum`](crate::connect_quorum).
///
/// # Errors
///
/// Same as [`connect`].
#[cfg(feature = "quorum")]
pub fn connect_quorum(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Client, Error> {
    let client = crate::client::Client::quorum_builder(urls).build()?;
    Client::new(client)
}

impl ClientBuilder {
    /// Validates the settings and creates a [blocking client](crate::blocking), without sending any
    /// request.
    ///
    /// # Errors
    ///
    /// Same as [`ClientBuilder::build`], or `Internal` if a thread cannot be started.
    pub fn build_blocking(self) -> Result<Client, Error> {
        Client::new(self.build()?)
    }
}

blocking! {
    /// A handle to a lock store. The blocking version of [`fencelock::Client`](crate::Client).
    ///
    /// Clones share the connection, the keeper and one I/O thread. That thread runs as long as any
    /// clone, or any lock or guard created from one, exists.
    #[derive(Clone)]
    pub struct Client of crate::client::Client;
    gets {
        fn store_display() -> String;
        fn capabilities() -> Capabilities;
        fn clock() -> Clock;
    }
    waits {
        fn connect_now() -> Result<(), Error>;
        fn warm_up() -> ();
        fn inspect(name: impl TryInto<LockName, Error: fmt::Display>) -> Result<Inspection, Error>;
        fn details(name: impl TryInto<LockName, Error: fmt::Display>) -> Result<DetailsView, Error>;
        fn is_locked(name: impl TryInto<LockName, Error: fmt::Display>) -> Result<bool, Error>;
        fn revoke(name: impl TryInto<LockName, Error: fmt::Display>) -> Result<Revoked, Error>;
        fn revoke_within(
            name: impl TryInto<LockName, Error: fmt::Display>,
            wait: Duration
        ) -> Result<Revoked, Error>;
        fn revoke_if(
            name: impl TryInto<LockName, Error: fmt::Display>,
            holder: &HolderView
        ) -> Result<Conditional, Error>;
        fn revoke_holder(
            name: impl TryInto<LockName, Error: fmt::Display>,
            number: u64
        ) -> Result<Conditional, Error>;
        fn doctor(options: doctor::Options) -> Result<doctor::Report, Error>;
        fn list(prefix: impl AsRef<[u8]>) -> Result<Vec<(LockName, Inspection)>, Error>;
    }
    grants {
        fn adopt(ticket: Ticket) -> Guard;
    }
    ends {
        fn close() -> ();
        fn try_close() -> Result<(), Vec<Error>>;
    }
}

impl Client {
    /// Wraps an async client. The two share connection settings, local wait queues and the keeper.
    ///
    /// # Errors
    ///
    /// Returns `Internal` if a thread cannot be started.
    pub fn new(client: crate::client::Client) -> Result<Self, Error> {
        let driver = Driver::start("fencelock-blocking").map_err(|error| {
            let what = format!("failed to start the I/O thread for blocking calls: {error}");
            Error::new(ErrorKind::Internal, what)
        })?;
        Ok(Self { inner: client, driver })
    }

    /// Returns the underlying async client.
    #[must_use]
    pub fn as_async(&self) -> &crate::client::Client {
        &self.inner
    }

    /// Creates an exclusive lock. See [`fencelock::Client::mutex`](crate::Client::mutex).
    pub fn mutex(&self, name: impl TryInto<LockName, Error: fmt::Display>) -> Mutex {
        Mutex::of(self.inner.mutex(name), &self.driver)
    }

    /// Creates a mutex that acquires all of `names` or none. See
    /// [`fencelock::Client::mutexes`](crate::Client::mutexes).
    pub fn mutexes<N>(&self, names: impl IntoIterator<Item = N>) -> Mutex
    where
        N: TryInto<LockName, Error: fmt::Display>,
    {
        Mutex::of(self.inner.mutexes(names), &self.driver)
    }

    /// Creates a read-write lock. See [`fencelock::Client::rwlock`](crate::Client::rwlock).
    pub fn rwlock(&self, name: impl TryInto<LockName, Error: fmt::Display>) -> RwLock {
        RwLock::of(self.inner.rwlock(name), &self.driver)
    }

    /// Creates a semaphore. See [`fencelock::Client::semaphore`](crate::Client::semaphore).
    pub fn semaphore(
        &self,
        name: impl TryInto<LockName, Error: fmt::Display>,
        limit: u32,
    ) -> Semaphore {
        Semaphore::of(self.inner.semaphore(name, limit), &self.driver)
    }

    /// Creates a re-entrant mutex. See [`fencelock::Client::reentrant`](crate::Client::reentrant).
    pub fn reentrant(
        &self,
        name: impl TryInto<LockName, Error: fmt::Display>,
        owner: impl Into<Vec<u8>>,
    ) -> Reentrant {
        Reentrant::of(self.inner.reentrant(name, owner), &self.driver)
    }

    /// Creates a countdown latch. See [`fencelock::Client::latch`](crate::Client::latch).
    pub fn latch(&self, name: impl TryInto<LockName, Error: fmt::Display>, count: u32) -> Latch {
        Latch::of(self.inner.latch(name, count), &self.driver)
    }

    /// Creates a barrier. See [`fencelock::Client::barrier`](crate::Client::barrier).
    pub fn barrier(
        &self,
        name: impl TryInto<LockName, Error: fmt::Display>,
        parties: u32,
    ) -> Barrier {
        Barrier::of(self.inner.barrier(name, parties), &self.driver)
    }

    /// Combines several locks into one. See [`fencelock::Client::all_of`](crate::Client::all_of).
    pub fn all_of(&self, parts: impl IntoIterator<Item = Part>) -> Composite {
        Composite::of(self.inner.all_of(parts), &self.driver)
    }

    /// Creates a leader election. See [`fencelock::Client::election`](crate::Client::election).
    pub fn election(&self, name: impl TryInto<LockName, Error: fmt::Display>) -> Election {
        Election::of(self.inner.election(name), &self.driver)
    }

    /// See [`fencelock::Client::ticket_lease`](crate::Client::ticket_lease).
    #[must_use]
    pub fn ticket_lease(&self, ticket: &Ticket) -> TokenLease {
        TokenLease::of(self.inner.ticket_lease(ticket), &self.driver)
    }

    /// Returns a handle to an existing lease. See
    /// [`fencelock::Client::lease`](crate::Client::lease).
    #[must_use]
    pub fn lease(&self, names: Names, token: Token) -> TokenLease {
        TokenLease::of(self.inner.lease(names, token), &self.driver)
    }

    /// Gives access to operations that deliberately break mutual exclusion.
    pub fn danger(&self) -> Danger<'_> {
        Danger { client: self }
    }
}

/// Operations that break mutual exclusion. The blocking version of
/// [`fencelock::admin::Danger`](crate::admin::Danger).
#[derive(Debug)]
pub struct Danger<'a> {
    client: &'a Client,
}

impl Danger<'_> {
    /// Releases a lock without its token. A live holder may keep running.
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::admin::Danger::force_release`](crate::admin::Danger::force_release).
    pub fn force_release(
        &self,
        name: impl TryInto<LockName, Error: fmt::Display>,
    ) -> Result<Option<HolderView>, Error> {
        let Client { inner, driver } = self.client;
        driver.wait(inner.danger().force_release(name)).unwrap_or_else(Result::in_child)
    }

    /// Releases a lock without its token if it still has the inspected `holder`.
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::admin::Danger::force_release_if`](crate::admin::Danger::force_release_if).
    pub fn force_release_if(
        &self,
        name: impl TryInto<LockName, Error: fmt::Display>,
        holder: &HolderView,
    ) -> Result<Conditional, Error> {
        let Client { inner, driver } = self.client;
        driver.wait(inner.danger().force_release_if(name, holder)).unwrap_or_else(Result::in_child)
    }

    /// Ends only the lease with this [`number`](HolderView::number).
    ///
    /// # Errors
    ///
    /// Same as [`fencelock::admin::Danger::force_release_holder`](crate::admin::Danger::force_release_holder).
    pub fn force_release_holder(
        &self,
        name: impl TryInto<LockName, Error: fmt::Display>,
        number: u64,
    ) -> Result<Conditional, Error> {
        let Client { inner, driver } = self.client;
        let danger = inner.danger();
        driver.wait(danger.force_release_holder(name, number)).unwrap_or_else(Result::in_child)
    }
}
