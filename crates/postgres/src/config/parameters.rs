//! The connection parameters, their environment variables and their values.

use std::{collections::BTreeMap, ffi::OsString, str::FromStr, time::Duration};

use fencelock_store::{StoreError, url_duration};

use super::invalid;

/// What Fencelock does with a parameter.
#[derive(Clone, Copy)]
enum Support {
    Used,
    /// Affects neither security nor the choice of database.
    Ignored,
    /// Cannot be honoured, except for these values.
    Only(&'static [&'static str]),
    /// Like `Only`, but the other values are stricter. The text says what to do instead.
    OnlyWeak(&'static [&'static str], &'static str),
    /// Cannot be honoured. The text says what to do instead.
    Replaced(&'static str),
}
use Support::{Ignored, Only, OnlyWeak, Replaced, Used};

/// Each parameter with its variable, if it has one. Most are libpq's.
const TABLE: &[(&str, &str, Support)] = &[
    ("application_name", "PGAPPNAME", Used),
    ("channel_binding", "PGCHANNELBINDING", Used),
    ("client_encoding", "", Ignored),
    ("connect_timeout", "PGCONNECT_TIMEOUT", Used),
    ("dbname", "PGDATABASE", Used),
    ("fallback_application_name", "", Used),
    ("gssdelegation", "", Ignored),
    (
        "gssencmode",
        "PGGSSENCMODE",
        OnlyWeak(&["disable", "prefer"], "encrypt with sslmode=verify-full instead"),
    ),
    ("gsslib", "", Ignored),
    ("host", "PGHOST", Used),
    ("hostaddr", "PGHOSTADDR", Used),
    ("keepalives", "", Used),
    ("keepalives_count", "", Used),
    ("keepalives_idle", "", Used),
    ("keepalives_interval", "", Used),
    ("krbsrvname", "", Ignored),
    ("load_balance_hosts", "", Ignored),
    ("max_protocol_version", "", Ignored),
    ("min_protocol_version", "PGMINPROTOCOLVERSION", Only(&["3.0"])),
    ("notify_host", "", Used),
    ("notify_port", "", Used),
    ("options", "PGOPTIONS", Used),
    ("passfile", "PGPASSFILE", Used),
    ("password", "PGPASSWORD", Used),
    ("port", "PGPORT", Used),
    ("prepared_statements", "", Used),
    ("replication", "", Only(&["0", "false", "no", "off"])),
    ("request_timeout", "", Used),
    (
        "require_auth",
        "PGREQUIREAUTH",
        Replaced("use channel_binding=require or sslmode=verify-full"),
    ),
    ("requirepeer", "PGREQUIREPEER", Replaced("use TCP with sslmode=verify-full")),
    (
        "requiressl",
        "PGREQUIRESSL",
        OnlyWeak(&["0"], "replace it with sslmode=require or sslmode=verify-full"),
    ),
    ("schema", "", Used),
    ("service", "PGSERVICE", Replaced("copy the service's settings into the URL")),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION", Used),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION", Used),
    ("sslcert", "PGSSLCERT", Used),
    (
        "sslcertmode",
        "PGSSLCERTMODE",
        OnlyWeak(
            &["allow"],
            "choose the certificate with sslcert, and check the server with sslmode=verify-full",
        ),
    ),
    ("sslcompression", "", Ignored),
    ("sslcrl", "PGSSLCRL", Used),
    ("sslcrldir", "PGSSLCRLDIR", Replaced("join the lists into one file, and use sslcrl")),
    ("sslkey", "PGSSLKEY", Used),
    ("sslmode", "PGSSLMODE", Used),
    ("sslnegotiation", "PGSSLNEGOTIATION", Used),
    ("sslpassword", "", Replaced("give sslkey an unencrypted key")),
    ("sslrootcert", "PGSSLROOTCERT", Used),
    ("sslsni", "PGSSLSNI", Used),
    // Only a writable primary is ever used, and it satisfies each of these.
    (
        "target_session_attrs",
        "PGTARGETSESSIONATTRS",
        Only(&["any", "read-write", "primary", "prefer-standby"]),
    ),
    ("tcp_user_timeout", "", Used),
    ("user", "PGUSER", Used),
];

/// Returns `true` for a parameter that only tunes another client's pool, cache, timeouts or encoding.
pub(super) fn tunes_another_client(name: &str) -> bool {
    matches!(
        name,
        "charset"
            | "connection_limit"
            | "encoding"
            | "keepalives_retries"
            | "max_connection_lifetime"
            | "max_idle_connection_lifetime"
            | "pgbouncer"
            | "pool"
            | "pool_max_conns"
            | "pool_min_conns"
            | "pool_timeout"
            | "prepared_statement_cache_size"
            | "serverVersion"
            | "socket_timeout"
            | "statement-cache-capacity"
            | "statement_cache_size"
            | "supa"
            | "workaround"
    )
}

pub(super) fn known(name: &str) -> Option<&'static str> {
    TABLE.iter().map(|(known, ..)| *known).find(|known| *known == name)
}

/// Returns what replaces another client's parameter that verifies or selects the server.
pub(super) fn replacement(name: &str) -> Option<&'static str> {
    Some(match &*name.to_ascii_lowercase() {
        "sslaccept" | "sslfactory" | "sslhostnameverifier" | "sslverify" => {
            "sslmode=verify-full and sslrootcert, which verify the server"
        }
        "sslca" | "ssl-ca" | "ssl_ca" => "sslrootcert and sslmode=verify-full",
        "sslidentity" => "sslcert and sslkey",
        "socket" | "unix_sock" | "unix_socket" => "host=DIRECTORY, the directory of the socket",
        "targetservertype" => "target_session_attrs",
        _ => return None,
    })
}

/// Returns the parameter that `name` probably means.
pub(super) fn similar(name: &str) -> Option<&'static str> {
    match &*name.to_ascii_lowercase() {
        "currentschema" | "search_path" => Some("schema"),
        "database" => Some("dbname"),
        "ssl" => Some("sslmode"),
        name => {
            let distances =
                TABLE.iter().map(|(known, ..)| (strsim::osa_distance(name, known), *known));
            let (distance, closest) = distances.min()?;
            let max_typos = closest.len() / 4;
            if distance <= max_typos { Some(closest) } else { None }
        }
    }
}

/// The given parameters, each with its value and the variable that supplied it, if any.
#[derive(Default)]
pub(super) struct Parameters(BTreeMap<&'static str, (String, Option<&'static str>)>);

impl Parameters {
    pub(super) fn set(&mut self, name: &'static str, value: String) {
        self.0.insert(name, (value, None));
    }

    /// Fills in what the URL omits, and rejects what cannot be honoured.
    pub(super) fn complete(
        &mut self,
        environment: impl Fn(&str) -> Option<OsString>,
    ) -> Result<(), StoreError> {
        for &(name, variable, support) in TABLE {
            if !self.0.contains_key(name)
                && !variable.is_empty()
                && let Some(value) = environment(variable).filter(|value| !value.is_empty())
            {
                let value = value.into_string();
                let value = value.map_err(|_| invalid(format!("{variable} is not UTF-8 text")))?;
                self.0.insert(name, (value, Some(variable)));
            }

            match (support, self.text(name)) {
                (Replaced(advice), Some(_)) => {
                    return Err(self.error(name, &format!("is not supported; {advice}")));
                }
                (OnlyWeak(allowed, advice), Some(value)) if !allowed.contains(&value) => {
                    return Err(self.error(name, &format!("has an unsupported value; {advice}")));
                }
                (Only(allowed), Some(value)) if !allowed.contains(&value) => {
                    let allowed = allowed.join(", ");
                    return Err(self.error(name, &format!("is supported only as: {allowed}")));
                }
                _ => {}
            }
        }

        Ok(())
    }

    /// Returns the value, even if it is empty.
    pub(super) fn raw(&self, name: &str) -> Option<&str> {
        debug_assert!(known(name).is_some(), "{name}");
        self.0.get(name).map(|(value, _)| &**value)
    }

    /// Returns the value, unless it is empty and so stands for the default.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.raw(name).filter(|value| !value.is_empty())
    }

    pub(super) fn list(&self, name: &str) -> Vec<&str> {
        match self.text(name) {
            Some(list) => list.split(',').collect(),
            None => Vec::new(),
        }
    }

    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, StoreError> {
        let Some(text) = self.text(name) else { return Ok(None) };
        match text.trim().parse() {
            Ok(number) => Ok(Some(number)),
            Err(_) => Err(self.error(name, "must be a whole number in the valid range")),
        }
    }

    pub(super) fn duration(&self, name: &str) -> Result<Option<Duration>, StoreError> {
        let Some(text) = self.raw(name) else { return Ok(None) };
        match url_duration::parse(text, url_duration::TIME_LIMITS) {
            Some(duration) => Ok(Some(duration)),
            None => Err(self.error(name, "must be from 1ms to 3600s, in the unit ms or s")),
        }
    }

    pub(super) fn choice<T: Copy>(
        &self,
        name: &str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>, StoreError> {
        let Some(value) = self.raw(name) else { return Ok(None) };
        for (word, choice) in choices {
            if word.eq_ignore_ascii_case(value) {
                return Ok(Some(*choice));
            }
        }

        let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
        Err(self.error(name, &format!("must be one of: {}", words.join(", "))))
    }

    /// Names the parameter where the user set it. Its value is omitted, as it may be a secret.
    pub(super) fn error(&self, name: &str, problem: &str) -> StoreError {
        invalid(match self.0.get(name) {
            Some((_, Some(variable))) => format!("the environment variable {variable} {problem}"),
            _ => format!("{name} in the PostgreSQL URL {problem}"),
        })
    }
}
