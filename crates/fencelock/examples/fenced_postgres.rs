//! PostgreSQL rejects a transaction from a holder that was paused past its lease.
//!
//! With `psql` installed, run `DATABASE_URL=postgres://... cargo run --example
//! fenced_postgres`. Locks use `REDIS_URL` if set, or a local file.
//!
//! A command under `fencelock run` can use the same script with `FENCELOCK_FENCING_TOKEN`. The
//! statements also work with any driver.

use std::{
    io::Write as _,
    process::{Command, Stdio},
};

use fencelock::{FencingToken, fenced::sql};

mod paused;

#[tokio::main]
async fn main() -> paused::Outcome {
    let database = std::env::var("DATABASE_URL").map_err(|_| "DATABASE_URL is not set")?;
    example(&paused::store(), &database).await
}

/// Runs with the locks in `store` and the protected rows in `database`.
pub(crate) async fn example(store: &str, database: &str) -> paused::Outcome {
    let locks = fencelock::connect(store).await?;
    let schema = format!("{};\nCREATE TABLE postings (amount BIGINT);\n", sql::CREATE);
    psql(database, &[], &schema)?;

    let first = paused::about_to_be_paused(&locks).await?;
    let old = first.fencing_token().ok_or("a native lock has fencing tokens")?;
    assert!(post(database, sql::RAISE_ONCE, old, 1)?);
    println!("holder {old} writes, checks its guard and is paused");

    let second = paused::next_holder(&locks).await?;
    let new = second.fencing_token().ok_or("a native lock has fencing tokens")?;
    // A holder that leaves out its first operation is refused.
    assert!(!post(database, sql::CHECK_EQUAL, new, 10)?);
    assert!(post(database, sql::RAISE_ONCE, new, 10)?);
    println!("holder {new} acquires the lock and writes");

    assert!(!post(database, sql::CHECK_EQUAL, old, 100)?);
    println!("the first holder resumes, and its write is rejected");

    assert!(!post(database, sql::RAISE_ONCE, new, 1_000)?);
    println!("a third holder that a failover gave the same token is rejected too");

    assert!(post(database, sql::CHECK_EQUAL, new, 20)?);
    assert_eq!(psql(database, &[], "SELECT sum(amount) FROM postings;")?, "31\n");
    println!("only the three valid writes were stored");

    second.release().await;
    drop(first);
    locks.close().await;
    Ok(())
}

/// Inserts a row, or returns `false` if the token is stale.
///
/// `raise` is `RAISE_ONCE` in a holder's first transaction, and `CHECK_EQUAL` in its later ones.
fn post(
    database: &str,
    raise: &str,
    token: FencingToken,
    amount: i64,
) -> Result<bool, Box<dyn std::error::Error>> {
    let script = format!(
        "PREPARE raise AS {raise};
         BEGIN;
         EXECUTE raise('ledger', :'token');
         SELECT :ROW_COUNT = 1 AS accepted \\gset
         \\if :accepted
             INSERT INTO postings VALUES (:'amount');
             COMMIT;
             \\echo accepted
         \\else
             ROLLBACK;
             \\echo stale
         \\endif
        "
    );
    let settings = [format!("token={token}"), format!("amount={amount}")];

    let answer = psql(database, &settings, &script)?;
    match answer.as_str() {
        "accepted\n" => Ok(true),
        "stale\n" => Ok(false),
        other => Err(format!("unexpected psql output: {other:?}").into()),
    }
}

/// Runs a script in one session, failing at the first error.
fn psql(
    database: &str,
    settings: &[String],
    script: &str,
) -> Result<String, Box<dyn std::error::Error>> {
    let mut command = Command::new("psql");
    command.args(["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-d", database]);
    for setting in settings {
        command.args(["-v", setting]);
    }
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;

    let mut stdin = child.stdin.take().ok_or("psql has no stdin")?;
    stdin.write_all(script.as_bytes())?;
    // psql runs until its input is closed.
    drop(stdin);

    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(format!("psql ended with {}", output.status).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
