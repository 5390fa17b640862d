//! The settings of a registry.

use std::time::Duration;

use crate::{guard::HOLD_AFTER_CANCEL, types::Renew};

/// The settings that all locks of a registry share.
///
/// With the `serde` feature, the settings can be read from a configuration file. The keys are
/// `expire-after`, `expire-evict-idle`, `hold-after-cancel` (also in camelCase or snake_case) and
/// `renewal` (`manual` or `auto`). Write a duration as `10s`, `1m 30s`, `PT10S` or `10000` (milliseconds). Missing keys
/// take their defaults, and unknown keys are an error.
///
/// # Examples
/// ```
/// # #[cfg(feature = "serde")] {
/// use fencelock::registry::RegistrySettings;
///
/// let settings: RegistrySettings =
///     toml::from_str("expire-after = '10s'\nexpire-evict-idle = '5m'").expect("a configuration");
/// assert_eq!(settings.expire_after.as_secs(), 10);
/// assert!(toml::from_str::<RegistrySettings>("expire-afer = '10s'").is_err());
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize), serde(default, deny_unknown_fields))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub struct RegistrySettings {
    /// The ttl of a lease, and how long [`RegistryLock::lock`](super::RegistryLock::lock) waits.
    /// The default is 60 s.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "super::properties::duration"))]
    #[cfg_attr(feature = "serde", serde(alias = "expireAfter", alias = "expire_after"))]
    pub expire_after: Duration,
    /// How long an unused lock stays cached. The default is 30 minutes and the minimum is 1 s.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "super::properties::duration"))]
    #[cfg_attr(feature = "serde", serde(alias = "expireEvictIdle", alias = "expire_evict_idle"))]
    pub expire_evict_idle: Duration,
    /// Whether leases are renewed automatically. By default they are not, as in the JVM registries,
    /// so work that outlasts the ttl loses the lock.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "super::properties::renewal"))]
    pub renewal: Renew,
    /// How long a lock stays held after its work is cancelled. The default is 1 s. See
    /// [`Mutex::hold_after_cancel`](crate::Mutex::hold_after_cancel).
    #[cfg_attr(feature = "serde", serde(deserialize_with = "super::properties::duration"))]
    #[cfg_attr(feature = "serde", serde(alias = "holdAfterCancel", alias = "hold_after_cancel"))]
    pub hold_after_cancel: Duration,
}

impl RegistrySettings {
    const EVICT_LEAST: Duration = Duration::from_secs(1);

    /// Sets the ttl and the default wait.
    #[must_use]
    pub fn expire_after(self, duration: Duration) -> Self {
        Self { expire_after: duration, ..self }
    }

    /// Sets how long an unused lock stays cached.
    #[must_use]
    pub fn expire_evict_idle(self, duration: Duration) -> Self {
        Self { expire_evict_idle: duration.max(Self::EVICT_LEAST), ..self }
    }

    /// Sets whether leases are renewed automatically.
    #[must_use]
    pub fn renewal(self, renewal: Renew) -> Self {
        Self { renewal, ..self }
    }

    /// Sets how long a lock stays held after its work is cancelled.
    #[must_use]
    pub fn hold_after_cancel(self, span: Duration) -> Self {
        Self { hold_after_cancel: span, ..self }
    }
}

impl Default for RegistrySettings {
    fn default() -> Self {
        Self {
            expire_after: Duration::from_secs(60),
            expire_evict_idle: Duration::from_secs(30 * 60),
            renewal: Renew::Manual,
            hold_after_cancel: HOLD_AFTER_CANCEL,
        }
    }
}
