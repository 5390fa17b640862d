//! Tests `prepared_statements` behind a pooler that keeps track of statements, and without one.

use fencelock_core::Acquired;
use fencelock_postgres::PostgresStore;
use fencelock_store::StoreErrorKind;
use fencelock_testkit::{PgBouncer, Postgres};

use crate::support::{
    OpenTransaction, acquire, enqueue, inspect, locking_request, logged_problems, request, store,
    take, waiter, warm_up,
};

fn logging_server() -> Postgres {
    Postgres::builder().setting("log_statement", "all").start()
}

/// Returns a store with the option, which has prepared all its statements.
async fn prepared_store(pooler: &PgBouncer) -> PostgresStore {
    let store = store(&format!("{}?prepared_statements=true", pooler.url()));
    warm_up(&store).await;
    store
}

/// Counts the executions of the statements that PgBouncer has prepared under its own names.
fn prepared_executions(server: &Postgres) -> usize {
    server.log().matches("execute PGBOUNCER_").count()
}

/// Checks that a locking transaction runs its three statements without planning them.
async fn assert_still_prepares(server: &Postgres, store: &PostgresStore) {
    warm_up(store).await;
    let before = prepared_executions(server);

    let answer = acquire(store, &locking_request("last")).await.unwrap();

    assert!(matches!(answer, Acquired::Granted(_)), "{answer:?}");
    assert_eq!(prepared_executions(server), before + 3);
}

#[tokio::test]
#[ignore = "needs PgBouncer 1.21"]
async fn statements_follow_the_client_to_another_backend_needs_pgbouncer121() {
    let server = logging_server();
    let pooler = PgBouncer::start_keeping_statements(&server, &["default_pool_size = 1"]);
    let store = prepared_store(&pooler).await;

    pooler.replace_backend(&server);

    assert_still_prepares(&server, &store).await;
    assert!(!server.log().contains("ERROR"), "{:?}", logged_problems(&server));
}

#[tokio::test]
#[ignore = "needs PgBouncer 1.21"]
async fn by_default_only_a_pooler_that_announces_them_gets_statements_needs_pgbouncer121() {
    let server = logging_server();
    let pooler = PgBouncer::start_keeping_statements(&server, &["default_pool_size = 1"]);

    warm_up(&store(&pooler.url())).await;

    let has_prepared = prepared_executions(&server) > 0;
    assert_eq!(has_prepared, pooler.version() >= (1, 26));
}

#[tokio::test]
#[ignore = "needs PgBouncer 1.21"]
async fn nothing_is_prepared_if_the_url_or_the_pooler_turns_it_off_needs_pgbouncer121() {
    let server = logging_server();

    for (most, query) in [(200, "?prepared_statements=false"), (0, "")] {
        let setting = format!("max_prepared_statements = {most}");
        let pooler =
            PgBouncer::start_keeping_statements(&server, &["default_pool_size = 1", &setting]);

        warm_up(&store(&format!("{}{query}", pooler.url()))).await;

        assert_eq!(pooler.sql("SELECT count(*) FROM pg_prepared_statements"), "0");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn only_false_changes_a_direct_connection_needs_postgres() {
    let server = logging_server();
    let prepared_executions = || server.log().matches("execute s").count();

    warm_up(&store(&format!("{}?prepared_statements=false", server.url()))).await;
    assert_eq!(prepared_executions(), 0);

    warm_up(&store(&format!("{}?prepared_statements=true", server.url()))).await;
    assert!(prepared_executions() > 0);
    assert!(!server.log().contains("OFFSET"), "a statement checks its digest");
}

#[tokio::test]
#[ignore = "needs PgBouncer 1.21"]
async fn a_poll_is_prepared_and_keeps_its_plan_needs_pgbouncer121() {
    let server = logging_server();
    let pooler = PgBouncer::start_keeping_statements(&server, &["default_pool_size = 1"]);
    let store = prepared_store(&pooler).await;
    let _ = take(&store, "job").await;
    let poll = waiter("job", None);
    enqueue(&store, &poll).await;
    let before = server.log().len();

    assert_eq!(enqueue(&store, &poll).await, 1);

    assert!(!server.log()[before..].contains("execute <unnamed>"));
    assert_eq!(pooler.sql("SELECT max(custom_plans) FROM pg_prepared_statements"), "0");
}

#[tokio::test]
#[ignore = "needs PgBouncer 1.21"]
async fn a_pooler_may_keep_fewer_statements_than_the_store_uses_needs_pgbouncer121() {
    let server = logging_server();
    let pooler = PgBouncer::start_keeping_statements(&server, &["max_prepared_statements = 2"]);

    let store = prepared_store(&pooler).await;

    assert_still_prepares(&server, &store).await;
    assert_eq!(logged_problems(&server), [""; 0]);
}

#[tokio::test]
#[ignore = "needs PgBouncer 1.21"]
async fn a_restart_of_the_pooler_does_not_end_preparing_needs_pgbouncer121() {
    let server = logging_server();
    let pooler = PgBouncer::start_keeping_statements(&server, &[]);
    let store = prepared_store(&pooler).await;
    let _ = take(&store, "held").await;

    pooler.restart();
    let _ = inspect(&store, "held").await;

    assert!(matches!(acquire(&store, &request("held")).await.unwrap(), Acquired::Busy(_)));
    assert_still_prepares(&server, &store).await;
}

/// PgBouncer's error for a full pool has the same code as the server's for the wrong parameters.
#[tokio::test]
#[ignore = "needs PgBouncer 1.21"]
async fn a_full_pool_does_not_end_preparing_needs_pgbouncer121() {
    let server = logging_server();
    let settings = ["default_pool_size = 1", "query_wait_timeout = 2"];
    let pooler = PgBouncer::start_keeping_statements(&server, &settings);
    let store = prepared_store(&pooler).await;

    let open = OpenTransaction::of(pooler.psql(), &server, "SELECT");
    let error = acquire(&store, &locking_request("job")).await.unwrap_err();
    drop(open);

    assert_eq!(error.kind(), StoreErrorKind::Unavailable, "{error}");
    assert_still_prepares(&server, &store).await;
}

#[tokio::test]
#[ignore = "needs PgBouncer 1.21"]
async fn a_trigger_is_not_taken_for_a_mixed_up_statement_needs_pgbouncer121() {
    let server = logging_server();
    let pooler = PgBouncer::start_keeping_statements(&server, &[]);
    let store = prepared_store(&pooler).await;
    server.sql(
        "CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
         CREATE TRIGGER skip BEFORE UPDATE ON fencelock_locks FOR EACH ROW EXECUTE FUNCTION skip()",
    );

    let error = acquire(&store, &locking_request("job")).await.unwrap_err();
    server.sql("DROP TRIGGER skip ON fencelock_locks");

    assert!(error.to_string().contains("remove any trigger"), "{error}");
    assert_still_prepares(&server, &store).await;
}
