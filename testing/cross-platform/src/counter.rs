//! Increments a counter in a file once in each round, in step with the other workers.
//!
//! In each round, every worker tries the lock, and one that gets it reads the counter. None writes
//! until all have tried, so a lock that admits two workers is certain to lose an update. Those that
//! found the lock busy then wait for it. `tests/scenarios/counter.py` does the same in Python.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
};

use fencelock::Client;

use crate::Outcome;

pub(crate) async fn count(client: &Client, file: &str, barrier: &str, rounds: u32) -> Outcome {
    let mut barrier = TcpStream::connect(barrier)?;
    let mutex = client.mutex("counter");

    for _ in 0..rounds {
        meet(&mut barrier)?;
        let (guard, value) = match mutex.try_lock().await {
            Ok(guard) => {
                let value = read(file)?;
                meet(&mut barrier)?;
                (guard, value)
            }
            Err(error) if error.is_busy() => {
                meet(&mut barrier)?;
                let guard = mutex.lock().await?;
                (guard, read(file)?)
            }
            Err(error) => return Err(error.into()),
        };

        fs::write(file, (value + 1).to_string())?;
        guard.try_release().await?;
    }
    Ok(())
}

fn read(file: &str) -> Outcome<u32> {
    let text = fs::read_to_string(file)?;
    Ok(text.parse().map_err(|_| "another worker is writing the counter")?)
}

/// Returns when every worker has called this.
fn meet(barrier: &mut TcpStream) -> Outcome {
    barrier.write_all(b".")?;
    barrier.read_exact(&mut [0])?;
    Ok(())
}
