//! Runs the suite on one server, with a schema for each store and a manual clock.

use std::{cell::RefCell, time::Duration};

use fencelock_postgres::PostgresStore;
use fencelock_store::{
    Clock, ManualClock,
    conformance::{Harness, Timing},
    conformance_suite,
    core::{LockName, Moment, StoreNow, StoreTime},
    rt,
};

use crate::remote::Remote;

struct Schemas {
    /// Each request is SQL, and its reply is the row that it selects, if any.
    remote: Remote,
    url: String,
    clock: ManualClock,
    /// The schema of the latest store.
    schema: RefCell<String>,
}

impl Schemas {
    fn new() -> Self {
        let (remote, url) = Remote::open();
        Self { remote, url, clock: ManualClock::new(), schema: RefCell::default() }
    }

    fn store(&self) -> PostgresStore {
        let url = format!("{}?schema={}", self.url, self.schema.borrow());
        let builder = PostgresStore::builder(&url).expect("a URL");
        builder.clock(Clock::Manual(self.clock.clone())).build().expect("valid settings")
    }

    fn table(&self) -> String {
        format!("{}.fencelock_locks", self.schema.borrow())
    }
}

fn literal(name: &LockName) -> String {
    let hex: Vec<String> = name.as_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("decode('{}', 'hex')", hex.concat())
}

impl Harness for Schemas {
    type Store = PostgresStore;

    fn timing(&self) -> Timing {
        Timing::MANUAL
    }

    async fn fresh(&self) -> PostgresStore {
        self.schema.replace(format!("s{}", rt::fresh_listener()));
        self.store()
    }

    async fn another(&self, _: &PostgresStore) -> PostgresStore {
        self.store()
    }

    async fn advance(&self, _: &PostgresStore, by: Duration) {
        self.clock.advance(by);
    }

    async fn time(&self, _: &PostgresStore) -> StoreNow {
        StoreNow::same(StoreTime::from_micros(self.clock.now().as_nanos() / 1_000))
    }

    /// Writes a record of a later version.
    async fn plant_foreign(&self, store: &PostgresStore, name: &LockName) -> bool {
        store.create_table(Moment::NEVER).await.expect("the table is created");

        let (table, name) = (self.table(), literal(name));
        self.remote.ask(&format!(
            "UPDATE {table} SET queue = '' WHERE name = {name}; \
             DELETE FROM {table} WHERE name = {name}; \
             INSERT INTO {table} (name, record) VALUES ({name}, '\\x09ff')"
        ));
        true
    }

    async fn read_foreign(&self, _: &PostgresStore, name: &LockName) -> Option<Vec<u8>> {
        let (table, name) = (self.table(), literal(name));
        let row = self.remote.ask(&format!("SELECT it FROM {table} it WHERE name = {name}"));
        (!row.is_empty()).then(|| row.into_bytes())
    }
}

conformance_suite!(Schemas::new(), lacks: []);
