//! Four threads update one account through the blocking API, without an async runtime.
//!
//! `cargo run --example blocking --features blocking [STORE]`

use std::{
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::Duration,
};

use fencelock::blocking;

const THREADS: u32 = 4;
const DEPOSITS: u32 = 5;

fn main() -> Result<(), fencelock::Error> {
    let store = std::env::args().nth(1).unwrap_or_else(|| "memory:".to_owned());
    example(&store)
}

pub(crate) fn example(store: &str) -> Result<(), fencelock::Error> {
    let locks = blocking::connect(store)?;

    // Reading and writing are two steps: without the lock, deposits would be lost.
    let account = AtomicU32::new(0);
    thread::scope(|scope| -> Result<(), fencelock::Error> {
        let mut threads = Vec::new();
        for _ in 0..THREADS {
            threads.push(scope.spawn(|| deposits(&locks, &account)));
        }

        for thread in threads {
            thread.join().expect("no thread panics")?;
        }
        Ok(())
    })?;

    let balance = account.load(Ordering::Relaxed);
    assert_eq!(balance, THREADS * DEPOSITS);
    println!("{balance} deposits, none lost");

    // Use a guard when the work does not fit in one closure.
    let guard = locks.mutex("account").lock()?;
    println!("closing, with fencing token {:?}", guard.fencing_token());
    let released = guard.release();
    assert_eq!(released, fencelock::Released::Held);

    locks.close();
    Ok(())
}

fn deposits(locks: &blocking::Client, account: &AtomicU32) -> Result<(), fencelock::Error> {
    let lock = locks.mutex("account").ttl(Duration::from_secs(10)).wait(Duration::from_secs(60));

    for _ in 0..DEPOSITS {
        lock.run(|held| {
            let balance = account.load(Ordering::Relaxed);
            thread::yield_now();
            // Blocking work cannot be cancelled, so check validity between steps.
            if held.is_valid() {
                account.store(balance + 1, Ordering::Relaxed);
            }
        })?;
    }
    Ok(())
}
