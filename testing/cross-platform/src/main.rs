//! The client that the scenarios start, on Windows and on Linux.
//!
//! Like the command line, it reads `FENCELOCK_STORE` and `FENCELOCK_DIALECT`. It reports facts as
//! lines of `NAME=VALUE`, and a line on its standard input lets it continue.

mod counter;
mod holder;

use std::{
    env,
    error::Error,
    net::ToSocketAddrs as _,
    process::{self, Command},
    time::Duration,
};

use fencelock::Client;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();

    match arguments[..] {
        ["count", file, barrier, rounds] => {
            counter::count(&patient_client()?, file, barrier, rounds.parse()?).await
        }
        ["hold", ending] => holder::hold_and_end(patient_client()?, ending).await,
        ["outlast"] => holder::outlast_a_lease(&patient_client()?).await,
        ["resolve"] => resolve_localhost(),
        ["try"] => try_once().await,
        ["try-without-appdata"] => try_without_appdata(),
        _ => Err(format!("unknown arguments: {arguments:?}").into()),
    }
}

/// Returns a client whose timeouts allow for a busy machine.
fn patient_client() -> Outcome<Client> {
    const TIMEOUT: Duration = Duration::from_secs(20);

    let store = env::var("FENCELOCK_STORE")?;
    if store.contains(' ') {
        return Ok(Client::quorum_builder(store.split(' ')).node_timeout(TIMEOUT).build()?);
    }

    let mut builder = Client::builder(store).connect_timeout(TIMEOUT).request_timeout(TIMEOUT);
    if let Ok(dialect) = env::var("FENCELOCK_DIALECT") {
        builder = builder.dialect(dialect);
    }
    Ok(builder.build()?)
}

fn resolve_localhost() -> Outcome {
    let first = ("localhost", 0).to_socket_addrs()?.next().ok_or("localhost has no address")?;
    println!("first={}", first.ip());
    Ok(())
}

/// Tries a lock with the default timeouts, and reports which call failed.
async fn try_once() -> Outcome {
    println!("appdata={:?}", env::var_os("APPDATA"));

    let client = match fencelock::connect(env::var("FENCELOCK_STORE")?).await {
        Ok(client) => client,
        Err(error) => {
            println!("outcome=connect failed with {:?}: {error}", error.kind());
            return Ok(());
        }
    };

    match client.mutex("job").try_lock().await {
        Ok(guard) => {
            guard.release().await;
            println!("outcome=granted");
        }
        Err(error) if error.is_busy() => println!("outcome=busy"),
        Err(error) => println!("outcome=try_lock failed with {:?}: {error}", error.kind()),
    }
    Ok(())
}

/// Wine sets `APPDATA` for each program that Linux starts, so only a child can be without it.
fn try_without_appdata() -> Outcome {
    let status = Command::new(env::current_exe()?).arg("try").env_remove("APPDATA").status()?;
    process::exit(status.code().unwrap_or(1))
}
