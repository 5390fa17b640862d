//! Looks for locks, waiters and permanent keys after all clients have exited.

use std::error::Error;

use fencelock::{Client, admin::Inspection};
use fencelock_testkit::{Postgres, RedisServer};

use crate::{
    clients::Context,
    history::Event,
    servers::Servers,
    target::{LIMIT, NAMES, SEMAPHORE, runtime},
    time::{MAX_TTL, poll},
};

type Outcome = Result<(), Box<dyn Error>>;

/// Records a leftover unless it expires in time.
pub(crate) fn record(context: &Context<'_>) {
    let (runtime, client) = (runtime(), context.target.operator());
    let mut outcome = Ok(());
    poll(|| {
        outcome = runtime.block_on(check_locks(&client)).and_then(|()| match &context.servers {
            Servers::Postgres(database) => check_rows(database.primary()),
            servers => servers.primaries().into_iter().try_for_each(check_keys),
        });
        outcome.is_ok()
    });
    if let Err(error) = outcome {
        context.recorder.record(&Event::Leftover(error.to_string()));
    }
}

/// Checks that each lock can be acquired in full, has no waiters, and is free afterwards.
async fn check_locks(client: &Client) -> Outcome {
    for name in NAMES {
        let seen;
        if name == SEMAPHORE && client.capabilities().modes.permits {
            let semaphore = client.semaphore(name, LIMIT).ttl(MAX_TTL).wait(MAX_TTL);
            let permits = semaphore.acquire_many(LIMIT).await?;
            seen = client.inspect(name).await?;
            permits.release().await;
        } else {
            let guard = client.mutex(name).ttl(MAX_TTL).wait(MAX_TTL).lock().await?;
            seen = client.inspect(name).await?;
            guard.release().await;
        }
        match seen {
            Inspection::Held(holder)
                if holder.waiting == 0 && holder.sharing.iter().all(|it| it.holders == 1) => {}
            other => return Err(format!("{name} has other holders or waiters: {other:?}").into()),
        }
    }
    // Latches and barriers last a minute by design, and their names have another prefix.
    let mut held = client.list("{").await?;
    held.retain(|(_, seen)| matches!(seen, Inspection::Held(_)));
    if held.is_empty() { Ok(()) } else { Err(format!("still held: {held:?}").into()) }
}

/// Checks that every key expires, except the restart guard's marker.
fn check_keys(server: &RedisServer) -> Outcome {
    let mut connection = server.connect();
    for key in redis::cmd("KEYS").arg("*").query::<Vec<Vec<u8>>>(&mut connection)? {
        let ttl: i64 = redis::cmd("PTTL").arg(&key).query(&mut connection)?;
        if ttl == -1 && key != b"fencelock:!boot" {
            return Err(format!("{} never expires", key.escape_ascii()).into());
        }
    }
    Ok(())
}

/// Checks that every row will be deleted, and that no backend still waits on behalf of a client.
fn check_rows(server: &Postgres) -> Outcome {
    let found = server.sql(
        "SELECT encode(name, 'escape') FROM fencelock_locks
         WHERE delete_after > now() + interval '1 hour'
         UNION ALL SELECT 'backend ' || pid || ': ' || query FROM pg_stat_activity
         WHERE application_name = 'fencelock' AND state <> 'idle'",
    );
    if found.is_empty() { Ok(()) } else { Err(format!("left in PostgreSQL: {found}").into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_without_a_ttl_is_a_leftover() {
        let server = RedisServer::start();
        server.cli(&["SET", "key", "", "EX", "3600"]);
        assert!(check_keys(&server).is_ok());
        server.cli(&["PERSIST", "key"]);
        assert!(check_keys(&server).is_err());
    }

    #[tokio::test]
    async fn a_held_lock_is_a_leftover() -> Outcome {
        let client = fencelock::connect("memory:").await?;
        check_locks(&client).await?;
        let _guard = client.mutex("{b}forgotten").lock().await?;
        assert!(check_locks(&client).await.is_err());
        Ok(())
    }
}
