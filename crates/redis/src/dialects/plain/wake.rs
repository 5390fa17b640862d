//! Describes the notifications that wake other libraries' waiters. Scripts send them atomically
//! with the deletion of the lock.

use fencelock_core::{LockName, Names, Token};
use fencelock_store::fork::Lazy;

use super::{Format, formats::PYTHON_REDIS_LOCK};
use crate::{
    executor::{
        Executor,
        notifications::{Source, WakeupSources},
    },
    keys::{KeyMapping, slot::slot_of},
    protocol::{request::Request, script::Script},
};

/// How a release notifies waiters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wake {
    /// There is no notification, so waiters poll.
    Nothing,
    /// python-redis-lock: pushes to a list with a one-second TTL, at this prefix plus the name.
    List(&'static str),
    /// Spring: publishes the key on both of the registry's channels. Keys start with the registry
    /// key and a colon.
    Channels,
}

impl Wake {
    /// Returns whether a lock and its signal list are in different cluster slots.
    pub(super) fn is_cross_slot(self, executor: &Executor, names: &Names) -> bool {
        let Self::List(list) = self else { return false };
        for name in names.iter() {
            if let Some(slot) = executor.slot(name)
                && slot != slot_of(&list_of(list, name))
            {
                return true;
            }
        }
        false
    }

    /// Starts a script call whose keys are the names, followed by their signal lists if any.
    pub(super) fn call(
        self,
        executor: &Executor,
        script: &'static Lazy<Script>,
        names: &[LockName],
    ) -> Request {
        let Self::List(list) = self else {
            return executor.script_on(script, names.iter(), 3, 128);
        };

        let locks_and_lists = 2 * names.len();
        let mut call = Request::script(script, locks_and_lists, (locks_and_lists, 128));
        for name in names {
            call.arg(&executor.key(name));
            if let Some(slot) = executor.slot(name) {
                call.route.with(&names[0], name, slot);
            }
        }
        for name in names {
            call.arg(&list_of(list, name));
        }
        call
    }
}

/// The variants of a deleting script, one for each kind of notification.
pub(super) struct Deleting {
    pub(super) alone: &'static Lazy<Script>,
    pub(super) signals: &'static Lazy<Script>,
    pub(super) publishes: &'static Lazy<Script>,
}

impl Deleting {
    /// Builds a call of the variant that this format needs.
    pub(super) fn call(
        &self,
        format: &Format,
        executor: &Executor,
        names: &[LockName],
        arguments: &[&[u8]],
    ) -> Request {
        let script = match format.wake {
            Wake::Nothing => self.alone,
            Wake::Channels => self.publishes,
            Wake::List(_) => self.signals,
        };

        let mut call = format.wake.call(executor, script, names);
        for argument in arguments {
            call.arg(*argument);
        }
        if format.wake == Wake::Channels {
            call.arg(registry(&executor.keys));
        }
        call
    }
}

/// Returns Spring's release channels: one per lock in newer versions, and one per registry in older
/// ones.
pub(super) fn spring_channels(executor: &Executor, name: &LockName, _: &Token) -> WakeupSources {
    let key = executor.key(name);
    let registry_channel = [registry(&executor.keys), b"-channel"].concat();
    let lock_channel = [&registry_channel[..], b":", &key].concat();
    let registry_source = Source { only: Some(key.clone()), ..Source::on(registry_channel) };
    (key, vec![Source::on(lock_channel), registry_source])
}

fn list_of(list: &str, name: &LockName) -> Vec<u8> {
    [list.as_bytes(), name.as_bytes()].concat()
}

/// Returns python-redis-lock's signal list.
pub(super) fn python_list(executor: &Executor, name: &LockName, _: &Token) -> WakeupSources {
    let key = executor.key(name);
    let Wake::List(list) = PYTHON_REDIS_LOCK.wake else { return (key, Vec::new()) };
    (key, vec![Source::by_list(list_of(list, name))])
}

/// The registry key: the prefix without its colon.
fn registry(keys: &KeyMapping) -> &[u8] {
    let (KeyMapping::After(prefix) | KeyMapping::Prefixed(prefix)) = keys;
    prefix.strip_suffix(b":").unwrap_or(prefix)
}
