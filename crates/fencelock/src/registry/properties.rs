//! Reads registry settings from configuration files, including Spring Boot's spellings.

use std::{fmt, time::Duration};

use jiff::{Span, SpanRelativeTo};
use serde::{Deserialize, Deserializer, de};

use super::RegistrySettings;
use crate::types::Renew;

/// The `lock.redis.reactive` section of a Spring Boot `application.yml`.
///
/// Pass both fields to [`Registry::new`](super::Registry::new). Unknown keys are an error.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct RegistryProperties {
    /// The prefix of every lock name. A missing or empty value means `REDIS_DISTRIBUTED_LOCK`, as
    /// in the JVM registry, so that both use the same keys.
    #[serde(alias = "registryKeyPrefix", alias = "registry_key_prefix")]
    #[serde(deserialize_with = "prefix")]
    pub registry_key_prefix: String,
    /// The remaining keys of the section.
    #[serde(flatten)]
    pub settings: RegistrySettings,
}

const DEFAULT_PREFIX: &str = "REDIS_DISTRIBUTED_LOCK";

impl Default for RegistryProperties {
    fn default() -> Self {
        Self { registry_key_prefix: DEFAULT_PREFIX.into(), settings: RegistrySettings::default() }
    }
}

fn prefix<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    match Option::<String>::deserialize(from)? {
        Some(prefix) if !prefix.is_empty() => Ok(prefix),
        _ => Ok(DEFAULT_PREFIX.into()),
    }
}

pub(super) fn renewal<'de, D: Deserializer<'de>>(from: D) -> Result<Renew, D::Error> {
    match &*String::deserialize(from)? {
        "auto" => Ok(Renew::Auto),
        "manual" => Ok(Renew::Manual),
        other => Err(de::Error::unknown_variant(other, &["auto", "manual"])),
    }
}

pub(super) fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    if from.is_human_readable() {
        from.deserialize_any(DurationVisitor)
    } else {
        from.deserialize_string(DurationVisitor)
    }
}

struct DurationVisitor;

impl de::Visitor<'_> for DurationVisitor {
    type Value = Duration;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a positive duration such as `10s`, `PT10S` or `10000` (milliseconds)")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Duration, E> {
        if let Some(duration) = parse_duration(text.trim())
            && !duration.is_zero()
        {
            return Ok(duration);
        }

        let quoted = format!("`{text}`");
        Err(E::invalid_value(de::Unexpected::Other(&quoted), &self))
    }

    fn visit_u64<E: de::Error>(self, millis: u64) -> Result<Duration, E> {
        self.visit_str(&millis.to_string())
    }

    fn visit_i64<E: de::Error>(self, millis: i64) -> Result<Duration, E> {
        self.visit_str(&millis.to_string())
    }
}

fn parse_duration(text: &str) -> Option<Duration> {
    // Spring's units are case-insensitive: `5M` is five minutes.
    let text = text.strip_prefix('+').unwrap_or(text).to_ascii_lowercase();

    if let Ok(millis) = text.parse() {
        return Some(Duration::from_millis(millis));
    }

    if text.starts_with('p') {
        let span: Span = text.parse().ok()?;
        let signed = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
        return Duration::try_from(signed).ok();
    }

    humantime::parse_duration(&text).ok()
}
