//! Holds locks while a scenario inspects, pauses or kills this process.

use std::{future, io, process, sync::OnceLock, time::Duration};

use fencelock::Client;
use tokio::{sync::oneshot, task};

use crate::Outcome;

/// Holds `job` until it is told to continue, and then ends the process in the given way.
pub(crate) async fn hold_and_end(client: Client, ending: &str) -> Outcome {
    /// No scenario lasts this long, so only a release frees the lock.
    const TTL: Duration = Duration::from_secs(3_600);
    /// A client that is dropped waits for its own releases, which would hide the exit hook.
    static CLIENT: OnceLock<Client> = OnceLock::new();

    let client = CLIENT.get_or_init(|| client);
    let guard = client.mutex("job").ttl(TTL).lock().await?;
    println!("pid={}", process::id());
    wait_for_input().await?;

    match ending {
        "drop-and-return" => {
            drop(guard);
            return Ok(());
        }
        "drop-and-exit" => drop(guard),
        "release-and-exit" => {
            guard.release().await;
        }
        "close-and-exit" => {
            drop(guard);
            client.clone().close().await;
        }
        _ => return Err(format!("unknown ending: {ending}").into()),
    }
    process::exit(0)
}

/// Holds `job` with a guard and `work` with `run`, and reports what became of them after a pause.
pub(crate) async fn outlast_a_lease(client: &Client) -> Outcome {
    const TTL: Duration = Duration::from_secs(4);

    let guard = client.mutex("job").ttl(TTL).lock().await?;
    let fencing_token = guard.fencing_token().ok_or("the store gave no fencing token")?;

    let (started, has_started) = oneshot::channel();
    let work = client.mutex("work").ttl(TTL);
    let endless = |_held| async {
        started.send(()).expect("the receiver waits");
        future::pending::<()>().await;
    };
    let run = task::spawn(async move { work.run(endless).await });
    has_started.await?;

    println!("valid_before={}", guard.is_valid());
    println!("fencing_token={}", i64::from(fencing_token));

    // The line arrives during the pause. This blocks the runtime, so that nothing else runs first.
    io::stdin().read_line(&mut String::new())?;
    println!("valid_after={}", guard.is_valid());

    println!("run={:?}", run.await?.map_err(|error| error.kind()));
    Ok(())
}

async fn wait_for_input() -> Outcome {
    task::spawn_blocking(|| io::stdin().read_line(&mut String::new())).await??;
    Ok(())
}
