//! Checks that use the store as an application would.

use std::time::Duration;

use fencelock_core::LockName;
use fencelock_store::doctor::Check;

use crate::{client::Client, guard::Released, types::ErrorKind};

/// The fix for a failed operation, whose error gives the details.
pub(super) const REPAIR: &str = "resolve this error, then run the checks again";

/// Runs the trials, adding a hash tag to the name if the dialect needs one on this store.
pub(super) async fn run(client: &Client, name: &LockName, ttl: Duration) -> [Check; 2] {
    let untagged = match lock(client, name, ttl).await {
        Ok(check) => return [round_trip(client, name, ttl).await, check],
        Err(check) => check,
    };

    if let Ok(tagged) = LockName::new([name.as_bytes(), b"{tag}"].concat())
        && let Ok(mut check) = lock(client, &tagged, ttl).await
    {
        check.detail += "; lock names need a hash tag in this set-up";
        return [round_trip(client, &tagged, ttl).await, check];
    }

    [round_trip(client, name, ttl).await, untagged]
}

/// Compares the median of five reads with the TTL.
async fn round_trip(client: &Client, name: &LockName, ttl: Duration) -> Check {
    const NAME: &str = "round-trip";

    let clock = client.clock();
    let mut samples = [Duration::ZERO; 5];
    for sample in &mut samples {
        let sent = clock.now();
        if let Err(error) = client.inspect(name).await {
            return Check::unknown(NAME, error.to_string(), REPAIR);
        }
        *sample = clock.now().saturating_since(sent);
    }

    samples.sort_unstable();
    let median = samples[samples.len() / 2];
    let detail = format!("{median:.1?} with a TTL of {ttl:?}");
    let advised_seconds = (median * 20).as_secs() + 1;
    let fix = format!("use --ttl {advised_seconds}s or more, or a closer store");

    if median > ttl / 3 {
        Check::fail(NAME, detail + ", which exceeds the renewal interval", fix)
    } else if median > ttl / 10 {
        Check::warn(NAME, detail + ", which leaves little time to retry a renewal", fix)
    } else {
        Check::ok(NAME, detail)
    }
}

/// Acquires, renews and releases the scratch lock. Returns `Err` if the name may be at fault.
async fn lock(client: &Client, name: &LockName, ttl: Duration) -> Result<Check, Check> {
    const NAME: &str = "lock";

    let modes = client.capabilities().modes;
    let mut mutex = client.mutex(name).ttl(ttl);
    if !modes.exclusive {
        if !modes.permits {
            let fix = "check with another dialect";
            return Ok(Check::unknown(NAME, "this dialect has no locks", fix));
        }
        mutex = client.semaphore(name, 1).permits(1).ttl(ttl);
    }

    let guard = match mutex.try_lock().await {
        Ok(guard) => guard,
        Err(error) if error.is_busy() => {
            return Ok(Check::unknown(NAME, format!("{name} is in use"), "try again"));
        }
        Err(error) => {
            let check = Check::fail(NAME, format!("acquire failed: {error}"), REPAIR);
            return match error.kind() {
                ErrorKind::Unsupported | ErrorKind::CrossSlot => Err(check),
                _ => Ok(check),
            };
        }
    };

    let renewed = guard.renew(ttl).await;
    let released = guard.try_release().await;
    let check = match (renewed, released) {
        (Err(error), _) => Check::fail(NAME, format!("renewal failed: {error}"), REPAIR),
        (_, Err(error)) => Check::fail(NAME, format!("release failed: {error}"), REPAIR),
        (_, Ok(Released::Held)) => {
            Check::ok(NAME, format!("acquired, renewed and released {name}"))
        }
        (_, Ok(other)) => Check::fail(NAME, format!("release returned {other:?}"), REPAIR),
    };
    Ok(check)
}
