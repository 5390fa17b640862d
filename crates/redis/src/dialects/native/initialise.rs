//! Reads and writes the restart marker for `fencelock init`.

use std::time::Duration;

use fencelock_core::{Moment, Ttl};
use fencelock_store::{Reply, RestartState, StoreError, StoreResult, fork::Lazy};
use redis::Value;

use super::UNKNOWN_CODE;
use crate::{
    connection::{
        ServerInfo,
        restart_guard::{self, Form, RestartGuard},
    },
    executor::Executor,
    protocol::{
        command::{Command, ttl_digits},
        request::{Admission, Order, Request, Resend},
        script::{Script, script},
    },
};

static SCRIPT: Lazy<Script> = script!("native/seed.lua");

/// How initialisation treats a server whose marker predates its last restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfUsed {
    /// Leaves the existing marker unchanged.
    Refuse,
    /// Lets the server grant locks immediately. Use this only if no lock that it lost is still
    /// held.
    Accept,
    /// Reports the marker's state without writing, even if there is no marker.
    #[doc(alias = "Inspect")]
    Look,
}

/// The result of initialising a server's restart marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Initialised {
    /// The marker was written, and the server can now grant locks.
    Written {
        /// The longest TTL that the marker allows.
        max_ttl: Duration,
    },
    /// The server was already initialised.
    Already {
        /// The longest TTL that the marker allows.
        max_ttl: Duration,
    },
    /// The server was in use before it restarted, so earlier leases may still be valid. Nothing was
    /// written.
    Restarted {
        /// The remaining quarantine, or zero if the server has been up long enough.
        counts_in: Duration,
    },
    /// [`IfUsed::Look`] found no marker and wrote nothing. The server is new or has lost its data.
    Blank,
}

pub(crate) async fn initialise(
    executor: &Executor,
    max_ttl: Ttl,
    if_used: IfUsed,
    by: Moment,
) -> StoreResult<Initialised> {
    // Fetch the run ID and uptime. This store's restart guard does not apply here.
    let server_info = fetch_server_info(executor, by).await?;
    let guard_left = server_info.uptime.map(|uptime| restart_guard::left(max_ttl, uptime));

    let mut call = Request::script(&SCRIPT, 1, (5, 256)).admission(Admission::Any);
    call.arg(&executor.keys.own(restart_guard::MARKER));
    call.arg(&ttl_digits(max_ttl));
    call.arg(match if_used {
        IfUsed::Refuse => b"0",
        IfUsed::Accept => b"1",
        IfUsed::Look => b"?",
    });
    // If the server has restarted since, the marker harmlessly names the old incarnation.
    let run_id = server_info.incarnation.as_ref().map_or("", |id| id.as_str());
    call.arg(run_id);

    let response = executor.execute(&mut call, by).await?;
    super::read(executor, &response, |letter, mut fields, at| match letter {
        b'w' => Ok(Initialised::Written { max_ttl: fields.millis()? }),
        b'k' => Ok(Initialised::Already { max_ttl: fields.millis()? }),
        b'n' => Ok(Initialised::Blank),
        b'r' => {
            const UNKNOWN: u64 = 9_999_999_999_999_999;
            let counts_from = fields.time()?;
            let counts_in = match counts_from.as_micros() {
                UNKNOWN => guard_left.unwrap_or_default(),
                _ => counts_from.saturating_since(at),
            };
            Ok(Initialised::Restarted { counts_in })
        }
        _ => Err(UNKNOWN_CODE),
    })
}

/// Reads the marker and the uptime. Returns `None` if the store has no quarantine.
pub(crate) async fn restart_state(
    executor: &Executor,
    by: Moment,
) -> StoreResult<Option<RestartState>> {
    let guard = match executor.connections.guard() {
        Some(guard) if guard.form != Form::Durable => guard,
        _ => return Ok(Reply::new(None)),
    };

    let mut request = Request::command(guard.get_marker(), Resend::Idempotent, Order::Any);
    match executor.execute(&mut request, by).await {
        Ok(response) => Ok(restart_guard::restart_state(&response.server_info, &response.value)),
        Err(error) if error.is_transient() => Err(error),
        // An ACL may allow the lock keys but not the marker.
        Err(_) => {
            let server_info = fetch_server_info(executor, by).await?;
            Ok(restart_guard::restart_state(&server_info, &Value::Nil))
        }
    }
}

/// Fetches the server's current run ID and uptime.
async fn fetch_server_info(executor: &Executor, by: Moment) -> Result<ServerInfo, StoreError> {
    let mut info = Command::with_capacity(2, 16);
    info.arg("INFO").arg("server");
    let mut request = Request::command(info, Resend::Idempotent, Order::Any);

    let response = executor.execute(&mut request, by).await?;
    match ServerInfo::read(&response.value) {
        Some(server_info) if server_info.incarnation.is_some() => Ok(server_info),
        _ => Err(RestartGuard::no_uptime(executor.connections.at()).into()),
    }
}
