//! Tracks local waiters synchronously, without contacting the server.
//!
//! A *session* is one runtime's subscription state, from its first listener until the connection
//! fails. The state is then discarded, and the remaining waiters start a new one.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use fencelock_core::{ListenerId, Moment, Token};
use fencelock_store::{WakeupSink, rt};

use super::{Source, list::Blocked};
use crate::connection::ChannelGuard;

type Key = Vec<u8>;
type Channel = Vec<u8>;

/// All sessions of a store.
#[derive(Default)]
pub(super) struct Registry {
    last_session: u64,
    sessions: HashMap<u64, Session>,
    runtimes: HashMap<rt::RuntimeId, u64>,
    listeners: HashMap<ListenerId, u64>,
    tokens: HashMap<Token, Waiter>,
}

#[derive(Default)]
struct Session {
    sinks: HashMap<ListenerId, Arc<dyn WakeupSink>>,
    /// The waiters for each key, in arrival order.
    waiting: HashMap<Key, Vec<(ListenerId, Token)>>,
    channels: HashMap<Channel, Subscribed>,
    /// Keys whose release was announced, and that no waiter has requested since.
    unclaimed: HashSet<Key>,
    suspended_until: Moment,
}

impl Session {
    /// Returns the waiter that inherits an unused notification for `key` when `token` leaves.
    fn heir(&self, key: &Key, token: &Token) -> Option<(Arc<dyn WakeupSink>, Token)> {
        if !self.unclaimed.contains(key) {
            return None;
        }

        let waiting = self.waiting.get(key)?;
        match waiting.as_slice() {
            [(_, first), next, ..] if first == token => self.recipient(next),
            _ => None,
        }
    }

    /// Pairs a waiter's token with the sink that wakes it.
    fn recipient(
        &self,
        (listener, token): &(ListenerId, Token),
    ) -> Option<(Arc<dyn WakeupSink>, Token)> {
        let sink = self.sinks.get(listener)?;
        Some((Arc::clone(sink), *token))
    }
}

/// Keeps a channel subscription or a list's task alive.
pub(super) enum Listening {
    Channel(ChannelGuard),
    List { _ends_with_this: Blocked },
}

/// An active channel or list, and the awaited keys that it serves.
struct Subscribed {
    by: Listening,
    keys: HashMap<Key, Source>,
}

impl Subscribed {
    fn is_list(&self) -> bool {
        matches!(self.by, Listening::List { .. })
    }
}

struct Waiter {
    session: u64,
    keys: Vec<(Key, Vec<Channel>)>,
    /// When the entry counts as abandoned.
    expires: Moment,
}

/// The result of registering a waiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Registration {
    /// The listener is unknown or its session is suspended.
    Unavailable,
    /// All sources are subscribed.
    Subscribed,
    /// Some sources still need a subscription.
    NotSubscribed,
}

/// The remains of an ended session.
#[derive(Default)]
pub(super) struct Ended {
    pub(super) subscribed: Vec<Listening>,
    pub(super) sinks: Vec<Arc<dyn WakeupSink>>,
}

/// The number of channels at which unused ones are unsubscribed.
const IDLE_MAX: usize = 64;

impl Registry {
    pub(super) fn begin(
        &mut self,
        runtime: rt::RuntimeId,
        listener: ListenerId,
        sink: Arc<dyn WakeupSink>,
    ) {
        let session = match self.runtimes.get(&runtime) {
            Some(&session) => session,
            None => {
                self.last_session += 1;
                self.runtimes.insert(runtime, self.last_session);
                self.last_session
            }
        };

        self.sessions.entry(session).or_default().sinks.insert(listener, sink);
        self.listeners.insert(listener, session);
    }

    /// Removes a listener and its waiters. The channels stay for the runtime's next listener, until
    /// the connection ends.
    pub(super) fn end(&mut self, listener: ListenerId) -> Option<Arc<dyn WakeupSink>> {
        let session = self.listeners.remove(&listener)?;
        let state = self.sessions.get_mut(&session)?;
        let sink = state.sinks.remove(&listener);

        let own = state.waiting.values().flatten().filter(|(owner, _)| *owner == listener);
        let tokens: Vec<Token> = own.map(|(_, token)| *token).collect();
        for token in &tokens {
            self.forget(token);
        }
        sink
    }

    pub(super) fn register(
        &mut self,
        listener: ListenerId,
        token: Token,
        names: &[(Key, Vec<Source>)],
        now: Moment,
        expires: Moment,
    ) -> Registration {
        let Some(&session) = self.listeners.get(&listener) else {
            return Registration::Unavailable;
        };
        for (key, _) in names {
            self.forget_expired(session, key, now);
        }

        let Some(state) = self.sessions.get_mut(&session) else { return Registration::Unavailable };
        if now < state.suspended_until {
            return Registration::Unavailable;
        }

        let mut registration = Registration::Subscribed;
        for (key, sources) in names {
            state.unclaimed.remove(key);
            let waiting = state.waiting.entry(key.clone()).or_default();
            if !waiting.iter().any(|(_, other)| *other == token) {
                waiting.push((listener, token));
            }

            for source in sources {
                match state.channels.get_mut(&source.channel) {
                    Some(subscribed) => {
                        subscribed.keys.insert(key.clone(), source.clone());
                    }
                    None => registration = Registration::NotSubscribed,
                }
            }
        }

        let mut keys = Vec::with_capacity(names.len());
        for (key, sources) in names {
            let channels = sources.iter().map(|source| source.channel.clone()).collect();
            keys.push((key.clone(), channels));
        }
        self.tokens.insert(token, Waiter { session, keys, expires });
        registration
    }

    /// Removes the abandoned waiters at the head of a key's queue.
    fn forget_expired(&mut self, session: u64, key: &Key, now: Moment) {
        while let Some((_, first)) = self.first(session, key) {
            let Some(waiter) = self.tokens.get(&first) else { return };
            if waiter.session != session || waiter.expires >= now {
                return;
            }
            self.forget(&first);
        }
    }

    fn first(&self, session: u64, key: &Key) -> Option<(ListenerId, Token)> {
        let state = self.sessions.get(&session)?;
        let waiting = state.waiting.get(key)?;
        waiting.first().copied()
    }

    /// Removes a waiter. Returns the waiters that inherit a notification which it did not use.
    pub(super) fn withdraw(&mut self, token: &Token) -> Vec<(Arc<dyn WakeupSink>, Token)> {
        let Some(waiter) = self.tokens.get(token) else { return Vec::new() };

        let heirs = match self.sessions.get(&waiter.session) {
            Some(state) => {
                waiter.keys.iter().filter_map(|(key, _)| state.heir(key, token)).collect()
            }
            None => Vec::new(),
        };

        self.forget(token);
        heirs
    }

    pub(super) fn forget(&mut self, token: &Token) {
        let Some(Waiter { session, keys, .. }) = self.tokens.remove(token) else { return };
        let Some(state) = self.sessions.get_mut(&session) else { return };

        for (key, channels) in keys {
            let Some(waiting) = state.waiting.get_mut(&key) else { continue };
            waiting.retain(|(_, other)| other != token);
            if !waiting.is_empty() {
                continue;
            }

            state.waiting.remove(&key);
            state.unclaimed.remove(&key);
            for channel in channels {
                if let Some(subscribed) = state.channels.get_mut(&channel) {
                    subscribed.keys.remove(&key);
                }
            }
        }
    }

    pub(super) fn session(&self, listener: ListenerId) -> Option<u64> {
        self.listeners.get(&listener).copied()
    }

    /// Adds a key to a channel. Returns `false` if the channel is not subscribed.
    pub(super) fn attach(&mut self, session: u64, key: &[u8], source: &Source) -> bool {
        let Some(state) = self.sessions.get_mut(&session) else { return false };
        let Some(subscribed) = state.channels.get_mut(&source.channel) else { return false };
        if state.waiting.contains_key(key) {
            subscribed.keys.insert(key.to_vec(), source.clone());
        }
        true
    }

    /// Removes and returns the unused channels once there are many.
    pub(super) fn idle(&mut self, session: u64) -> Vec<ChannelGuard> {
        let Some(state) = self.sessions.get_mut(&session) else { return Vec::new() };
        if state.channels.len() < IDLE_MAX {
            return Vec::new();
        }

        let mut idle = Vec::new();
        for (_, subscribed) in state.channels.extract_if(|_, subscribed| subscribed.keys.is_empty())
        {
            if let Listening::Channel(subscription) = subscribed.by {
                idle.push(subscription);
            }
        }
        idle
    }

    /// Returns the number of watched lists.
    pub(super) fn lists(&self, session: u64) -> usize {
        let Some(state) = self.sessions.get(&session) else { return 0 };
        state.channels.values().filter(|subscribed| subscribed.is_list()).count()
    }

    /// Removes a list that has no waiters. Returns whether the list is gone.
    pub(super) fn ends_if_idle(&mut self, session: u64, list: &[u8]) -> bool {
        let Some(state) = self.sessions.get_mut(&session) else { return true };
        if state.channels.get(list).is_some_and(|subscribed| !subscribed.keys.is_empty()) {
            return false;
        }
        state.channels.remove(list);
        true
    }

    /// Removes a list and returns its waiters.
    pub(super) fn remove_list(
        &mut self,
        session: u64,
        list: &[u8],
    ) -> Vec<(Arc<dyn WakeupSink>, Token)> {
        let Some(state) = self.sessions.get_mut(&session) else { return Vec::new() };
        let Some(subscribed) = state.channels.remove(list) else { return Vec::new() };

        let waiting = subscribed.keys.keys().filter_map(|key| state.waiting.get(key)).flatten();
        waiting.filter_map(|waiter| state.recipient(waiter)).collect()
    }

    /// Removes and returns all lists.
    pub(super) fn end_lists(&mut self) -> Vec<Listening> {
        let mut lists = Vec::new();
        for state in self.sessions.values_mut() {
            for (_, subscribed) in state.channels.extract_if(|_, subscribed| subscribed.is_list()) {
                lists.push(subscribed.by);
            }
        }
        lists
    }

    /// Records an active channel or list. Returns it instead if the session has ended.
    pub(super) fn add_subscription(
        &mut self,
        session: u64,
        key: &[u8],
        source: &Source,
        by: Listening,
    ) -> Option<Listening> {
        let Some(state) = self.sessions.get_mut(&session) else { return Some(by) };
        state.channels.insert(source.channel.clone(), Subscribed { by, keys: HashMap::new() });
        self.attach(session, key, source);
        None
    }

    /// Stops new registrations until the given time.
    pub(super) fn suspend(&mut self, session: u64, until: Moment) {
        if let Some(state) = self.sessions.get_mut(&session) {
            state.suspended_until = until;
        }
    }

    /// Returns the waiters that a message wakes: for each matching key, the first or all of them.
    pub(super) fn notify(
        &mut self,
        session: u64,
        channel: &[u8],
        message: &[u8],
    ) -> Vec<(Arc<dyn WakeupSink>, Token)> {
        let Some(state) = self.sessions.get_mut(&session) else { return Vec::new() };
        let Some(subscribed) = state.channels.get(channel) else { return Vec::new() };

        let mut woken = Vec::new();
        for (key, source) in &subscribed.keys {
            if source.only.as_ref().is_some_and(|only| only != message) {
                continue;
            }
            state.unclaimed.insert(key.clone());

            let Some(waiting) = state.waiting.get(key) else { continue };
            let most = if source.wakes_all { usize::MAX } else { 1 };
            for waiter in waiting.iter().take(most) {
                woken.extend(state.recipient(waiter));
            }
        }
        woken
    }

    /// Ends a session whose connection has closed.
    pub(super) fn broken(&mut self, session: u64) -> Ended {
        let Some(state) = self.sessions.remove(&session) else { return Ended::default() };
        self.runtimes.retain(|_, other| *other != session);
        self.listeners.retain(|_, other| *other != session);
        self.tokens.retain(|_, waiter| waiter.session != session);

        Ended {
            subscribed: state.channels.into_values().map(|subscribed| subscribed.by).collect(),
            sinks: state.sinks.into_values().collect(),
        }
    }
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let channels: usize = self.sessions.values().map(|state| state.channels.len()).sum();
        f.debug_struct("Registry")
            .field("listeners", &self.listeners.len())
            .field("waiting", &self.tokens.len())
            .field("channels", &channels)
            .finish()
    }
}
