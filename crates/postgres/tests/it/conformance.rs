//! Runs the conformance and differential suites, with a schema for each store and a manual clock.

use std::{
    cell::RefCell,
    fmt::Write as _,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use fencelock_core::{LockName, Moment, StoreNow, StoreTime};
use fencelock_postgres::PostgresStore;
use fencelock_store::{
    ManualClock,
    conformance::{Harness, Timing, differential},
    conformance_suite, rt,
};
use fencelock_testkit::{PgBouncer, Postgres};
use proptest::test_runner::{Config, TestCaseError, TestRunner};

use crate::support::{manual_store, warm_up};

struct Schemas {
    pooler: Option<PgBouncer>,
    /// Whether the stores prepare their statements behind the pooler.
    prepares: bool,
    server: Arc<Postgres>,
    clock: ManualClock,
    /// The schema of the latest store.
    schema: RefCell<String>,
}

impl Schemas {
    /// Shares a server with the cases that are running, because starting one takes longer than a case.
    fn new() -> Self {
        static RUNNING: Mutex<Weak<Postgres>> = Mutex::new(Weak::new());
        let mut running = RUNNING.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let server = running.upgrade().unwrap_or_else(|| Arc::new(Postgres::start()));
        *running = Arc::downgrade(&server);
        let clock = ManualClock::new();
        Self { pooler: None, prepares: false, server, clock, schema: RefCell::default() }
    }

    fn behind_pgbouncer() -> Self {
        let direct = Self::new();
        Self { pooler: Some(PgBouncer::start(&direct.server)), ..direct }
    }

    fn preparing_behind_pgbouncer() -> Self {
        let direct = Self::new();
        // Consecutive transactions then run in different backends, once there are several.
        let pooler =
            PgBouncer::start_keeping_statements(&direct.server, &["server_round_robin = 1"]);
        Self { pooler: Some(pooler), prepares: true, ..direct }
    }

    async fn open(&self) -> PostgresStore {
        let url = match &self.pooler {
            Some(pooler) => format!("{}?notify_port={}&", pooler.url(), self.server.port()),
            None => format!("{}?", self.server.url()),
        };
        let url = format!("{url}schema={}", self.schema.borrow());
        if !self.prepares {
            return manual_store(&url, &self.clock);
        }

        // Most cases would otherwise end before the store had begun to prepare.
        let store = manual_store(&format!("{url}&prepared_statements=true"), &self.clock);
        warm_up(&store).await;
        store
    }

    fn table(&self) -> String {
        format!("{}.fencelock_locks", self.schema.borrow())
    }
}

fn literal(name: &LockName) -> String {
    let mut hex = String::new();
    name.as_bytes().iter().for_each(|byte| write!(hex, "{byte:02x}").unwrap());
    format!("decode('{hex}', 'hex')")
}

impl Harness for Schemas {
    type Store = PostgresStore;

    fn timing(&self) -> Timing {
        Timing::MANUAL
    }

    async fn fresh(&self) -> PostgresStore {
        self.schema.replace(format!("s{}", rt::fresh_listener()));
        self.open().await
    }

    async fn another(&self, _: &PostgresStore) -> PostgresStore {
        self.open().await
    }

    async fn advance(&self, _: &PostgresStore, by: Duration) {
        self.clock.advance(by);
    }

    async fn time(&self, _: &PostgresStore) -> StoreNow {
        StoreNow::same(StoreTime::from_micros(self.clock.now().as_nanos() / 1_000))
    }

    /// Writes a record of a later version.
    async fn plant_foreign(&self, store: &PostgresStore, name: &LockName) -> bool {
        store.create_table(Moment::NEVER).await.unwrap();
        let (table, name) = (self.table(), literal(name));
        self.server.sql(&format!(
            "UPDATE {table} SET queue = '' WHERE name = {name};
             DELETE FROM {table} WHERE name = {name};
             INSERT INTO {table} (name, record) VALUES ({name}, '\\x09ff')"
        ));
        true
    }

    async fn read_foreign(&self, _: &PostgresStore, name: &LockName) -> Option<Vec<u8>> {
        let query = format!("SELECT it FROM {} it WHERE name = {}", self.table(), literal(name));
        Some(self.server.sql(&query).trim().as_bytes().to_vec()).filter(|row| !row.is_empty())
    }
}

conformance_suite!(Schemas::new(), ignored: needs_postgres);

mod pooled {
    use super::{Schemas, conformance_suite};

    conformance_suite!(Schemas::behind_pgbouncer(), ignored: needs_extended_needs_pgbouncer);
}

mod prepared {
    use super::{Schemas, conformance_suite};

    conformance_suite!(
        Schemas::preparing_behind_pgbouncer(),
        ignored: needs_extended_needs_pgbouncer121
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn random_sequences_match_the_lock_table_needs_postgres() {
    compare_with_lock_table(&Schemas::new());
}

#[test]
#[ignore = "needs PgBouncer"]
fn random_sequences_match_the_lock_table_needs_extended_needs_pgbouncer() {
    compare_with_lock_table(&Schemas::behind_pgbouncer());
}

fn compare_with_lock_table(harness: &Schemas) {
    let store = rt::block_on(harness.fresh());
    // At random times, a sweep deletes expired queue entries, which the reference table still has.
    rt::block_on(store.create_table(Moment::NEVER)).unwrap();
    let (schema, table) = (harness.schema.borrow().clone(), harness.table());
    harness.server.sql(&format!(
        "CREATE FUNCTION {schema}.keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
         CREATE TRIGGER keep BEFORE DELETE ON {table} FOR EACH ROW WHEN (OLD.queue <> '')
             EXECUTE FUNCTION {schema}.keep()"
    ));
    let run = |mut operations: Vec<differential::Operation>| {
        // Behind a pooler, a poll's entry lasts longer than in the table. `polls` tests that.
        if harness.pooler.is_some() {
            for operation in &mut operations {
                operation.avoid_polling();
            }
        }

        let compared = rt::block_on(differential::run(harness, &store, &operations));
        assert_eq!(compared.map_err(TestCaseError::fail)?, operations.len());
        Ok(())
    };
    let config = Config { cases: 24, source_file: Some(file!()), ..Config::default() };
    TestRunner::new(config.clone()).run(&differential::operations(), run).unwrap();
    TestRunner::new(config).run(&differential::shared_operations(), run).unwrap();
}
