//! Runs the manual's fenced scripts under `run`.

mod file;

use std::{
    path::PathBuf,
    time::{Duration, SystemTime},
};

use fencelock_testkit::{Postgres, RedisServer};

use crate::support::{Fixture, PATIENT};

const TOKEN: &str = "$FENCELOCK_FENCING_TOKEN";
const PLACEHOLDER: &str = "-- Protected reads and writes go here.";
const WITHDRAW: &str =
    "SELECT balance FROM account \\gset\nUPDATE account SET balance = :balance - 30;";

const FENCING_PAGE: &str = include_str!("../../../../docs/fencing.md");
const SHELL_GUIDE: &str = include_str!("../../../../docs/shell.md");

/// Returns one of the blocks in `language` on `page`.
fn block(page: &'static str, language: &str, index: usize) -> &'static str {
    let rest = page.split(&format!("```{language}\n")).nth(index + 1).unwrap();
    rest.split_once("```").unwrap().0
}

/// Returns the runbook's command that begins with `start`.
fn remedy(start: &str) -> &'static str {
    let runbook = include_str!("../../../../docs/runbook.md");
    runbook.split('`').find(|text| text.starts_with(start)).unwrap()
}

/// Runs `script` while the store's clock is a day ahead, and checks that `reset` ends the refusals.
fn assert_recovers_from_a_future_token(script: &str, fixture: &Fixture, reset: impl FnOnce()) {
    const DAY: Duration = Duration::from_secs(86_400);

    let server = RedisServer::builder().clock().start();
    let store = format!("{}?{PATIENT}", server.url());
    let run = || fixture.run(["run", "job", "--store", &store, "-c", script]).code;
    server.clock().advance(DAY);
    assert_eq!(run(), 0);

    server.clock().step_back(DAY);
    server.cli(&["FLUSHALL"]);
    assert_eq!(run(), 3);

    reset();
    assert_eq!([run(), run()], [0, 0]);
}

/// A PostgreSQL server with an account of 100, and the scripts that change it.
struct Bank {
    server: Postgres,
    /// A holder's first withdrawal.
    first: PathBuf,
    /// A later withdrawal by the same holder.
    later: PathBuf,
}

impl Bank {
    fn new(fixture: &Fixture) -> Self {
        let server = Postgres::start();
        server.sql(block(FENCING_PAGE, "sql", 0));
        server.sql("CREATE TABLE account AS SELECT 100 AS balance");

        let script = block(FENCING_PAGE, "sql", 1).replace(PLACEHOLDER, WITHDRAW);
        let insert = &script[script.find("INSERT").unwrap()..script.find("SELECT :ROW").unwrap()];

        let first = fixture.write("first.sql", &script);
        let later =
            fixture.write("later.sql", &script.replace(insert, block(FENCING_PAGE, "sql", 2)));
        Self { server, first, later }
    }

    /// Returns a shell command that runs the scripts in order, until one fails.
    fn command(&self, token: &str, scripts: &[&PathBuf]) -> String {
        let psql = self.server.psql().get_program().to_str().unwrap().to_owned();
        let url = self.server.url();
        let call = |script: &&PathBuf| {
            format!("'{psql}' -X -d '{url}' -v token=\"{token}\" -f '{}'", script.display())
        };
        scripts.iter().map(call).collect::<Vec<_>>().join(" && ")
    }

    fn balance(&self) -> String {
        self.server.sql("SELECT balance FROM account").trim().to_owned()
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn script_refuses_a_lower_token_needs_postgres() {
    let fixture = Fixture::new();
    let bank = Bank::new(&fixture);
    let run = |token: &str, script: &PathBuf| {
        fixture.run(["run", "ledger", "--", "sh", "-c", &bank.command(token, &[script])]).code
    };

    assert_eq!(run("2", &bank.first), 0);
    assert_eq!(run("1", &bank.first), 3);
    assert_eq!(run("1", &bank.later), 3);
    assert_eq!(bank.balance(), "70");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn later_script_is_refused_without_the_first_needs_postgres() {
    let fixture = Fixture::new();
    let bank = Bank::new(&fixture);
    let run = |script| fixture.run(["run", "ledger", "-c", &bank.command(TOKEN, &[script])]).code;

    assert_eq!([&bank.later, &bank.first, &bank.later].map(run), [3, 0, 3]);
    assert_eq!(bank.balance(), "70");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn runbook_recovers_from_a_future_token_needs_postgres() {
    let fixture = Fixture::new();
    let bank = Bank::new(&fixture);

    assert_recovers_from_a_future_token(&bank.command(TOKEN, &[&bank.first]), &fixture, || {
        bank.server.sql(remedy("DELETE FROM fences"));
    });
    assert_eq!(bank.balance(), "10");
}

/// Two servers that know nothing of each other stand for the two sides of a split brain.
#[test]
#[ignore = "needs PostgreSQL"]
fn script_refuses_a_second_holder_of_one_token_needs_postgres() {
    let fixture = Fixture::new();
    let bank = Bank::new(&fixture);
    let sides = [RedisServer::start(), RedisServer::start()];
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_micros();
    let floor = (now + 9_900_000).to_string();

    // Both tokens are granted before psql runs, while the floor is still ahead of the clock.
    let tokens = sides.each_ref().map(|side| {
        let print = ["printenv", "FENCELOCK_FENCING_TOKEN"];
        let lock = ["run", "ledger", "--store", &side.url(), "--floor", &floor, "--"];
        fixture.run(lock.iter().chain(&print)).stdout.trim().to_owned()
    });
    assert_eq!(tokens[0], tokens[1]);

    let codes = tokens.map(|token| {
        let command = bank.command(&token, &[&bank.first]);
        fixture.run(["run", "ledger", "--", "sh", "-c", &command]).code
    });
    assert_eq!(codes, [0, 3]);
    assert_eq!(bank.balance(), "70");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn later_script_runs_twice_under_one_run_needs_postgres() {
    let fixture = Fixture::new();
    let bank = Bank::new(&fixture);
    let run = |scripts: &[&PathBuf]| {
        fixture.run(["run", "ledger", "--", "sh", "-c", &bank.command(TOKEN, scripts)]).code
    };

    assert_eq!(run(&[&bank.first, &bank.later, &bank.later]), 0);
    assert_eq!(bank.balance(), "10");

    assert_eq!(run(&[&bank.first, &bank.first]), 3);
    assert_eq!(bank.balance(), "-20");
}
