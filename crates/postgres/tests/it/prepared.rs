//! Tests that, by default, statements are prepared on a direct connection and on no other.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    sync::Mutex,
    thread,
};

use fencelock_core::Acquired;
use fencelock_postgres::PostgresStore;
use fencelock_store::Store;
use fencelock_testkit::{Authority, PgBouncer, Postgres};

use crate::support::{
    acquire, locking_request, logged_problems, request, store, take, wait_for, warm_up,
};

/// Counts the executions of named statements, which the driver calls `s0`, `s1` and so on.
fn prepared_executions(server: &Postgres) -> usize {
    server.log().matches("execute s").count()
}

/// Forwards connections to `port`, and announces `pid` in each `BackendKeyData` message.
///
/// In front of PgBouncer, this stands in for a pooler that passes on a backend's own ID.
fn announcing_proxy(port: u16, pid: i32) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let own_port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for mut client in listener.incoming().map(Result::unwrap) {
            let mut server = TcpStream::connect(("127.0.0.1", port)).unwrap();
            let (mut requests, mut to_server) =
                (client.try_clone().unwrap(), server.try_clone().unwrap());
            thread::spawn(move || {
                let _ = std::io::copy(&mut requests, &mut to_server);
                let _ = to_server.shutdown(Shutdown::Both);
            });
            thread::spawn(move || -> std::io::Result<()> {
                client.set_nodelay(true)?;
                loop {
                    let mut header = [0; 5];
                    server.read_exact(&mut header)?;
                    let [tag, length @ ..] = header;
                    let mut body = vec![0; u32::from_be_bytes(length) as usize - length.len()];
                    server.read_exact(&mut body)?;
                    if tag == b'K' {
                        body[..4].copy_from_slice(&pid.to_be_bytes());
                    }
                    client.write_all(&[&header[..], &body].concat())?;
                }
            });
        }
    });
    own_port
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_direct_connection_prepares_once_it_is_busy_needs_postgres() {
    let authority = Authority::new();
    let server =
        Postgres::builder().tls(&authority.issue()).setting("log_statement", "all").start();
    for mode in ["disable", "require"] {
        let store = store(&format!("{}?sslmode={mode}", server.url()));
        let before = prepared_executions(&server);
        let _ = take(&store, &format!("{mode}:first")).await;
        assert_eq!(prepared_executions(&server), before, "{mode}");
        warm_up(&store).await;
        let before = prepared_executions(&server);
        let _ = acquire(&store, &locking_request(&format!("{mode}:last"))).await.unwrap();
        assert_eq!(prepared_executions(&server), before + 3, "{mode}");
        store.close().await;
    }
    assert_eq!(logged_problems(&server), [""; 0]);
}

/// Collects the lines in which the driver logs a statement's parameters.
struct DriverLog(Mutex<Vec<String>>);

impl log::Log for DriverLog {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        metadata.target() == "tokio_postgres::query"
    }

    fn log(&self, record: &log::Record<'_>) {
        if self.enabled(record.metadata()) {
            self.0.lock().unwrap().push(record.args().to_string());
        }
    }

    fn flush(&self) {}
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn tokens_stay_out_of_the_drivers_log_needs_postgres() {
    static LOG: DriverLog = DriverLog(Mutex::new(Vec::new()));
    let server = Postgres::start();
    let store = store(&server.url());
    warm_up(&store).await;
    log::set_logger(&LOG).unwrap();
    log::set_max_level(log::LevelFilter::Debug);
    let (token, _) = take(&store, "job").await;
    let mut in_transaction = locking_request("other");
    in_transaction.token = token;
    let _ = acquire(&store, &in_transaction).await.unwrap();
    log::set_max_level(log::LevelFilter::Off);
    let (lines, bytes) = (LOG.0.lock().unwrap().join("\n"), format!("{:?}", token.as_bytes()));
    assert!(lines.contains("with parameters"), "{lines}");
    assert!(!lines.contains(bytes.trim_matches(['[', ']'])), "{lines}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_plan_for_a_tiny_table_uses_the_index_needs_extended_needs_postgres() {
    let server = Postgres::builder().setting("autovacuum", "off").start();
    let store = store(&server.url());
    let _ = take(&store, "first").await;
    server.sql("ANALYZE fencelock_locks");
    warm_up(&store).await;
    server.sql(
        "INSERT INTO fencelock_locks (name, delete_after)
         SELECT ('m' || n)::bytea, 'infinity' FROM generate_series(1, 20000) n",
    );
    warm_up(&store).await;
    // A backend reports its statistics before it leaves `pg_stat_activity`.
    store.close().await;
    wait_for(
        &server,
        "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'fencelock'",
        "0",
    );
    // A sweep samples about 2,500 rows. Scans would have read 400,000.
    let counts = server.sql("SELECT idx_scan > 80, seq_tup_read < 20000 FROM pg_stat_user_tables");
    assert_eq!(counts.trim(), "t|t");
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn nothing_is_prepared_through_a_pooler_needs_pgbouncer() {
    let server = Postgres::builder().setting("log_statement", "all").start();
    // With one backend, every transaction runs in the same process.
    let pooler = PgBouncer::start_with(&server, &["default_pool_size = 1"]);
    warm_up(&store(&pooler.url())).await;
    assert!(server.log().contains("execute <unnamed>"));
    assert_eq!(prepared_executions(&server), 0);
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn a_pooler_that_was_taken_for_a_server_fails_no_request_needs_extended_needs_pgbouncer() {
    let server = Postgres::builder().setting("log_statement", "all").start();
    let pooler = PgBouncer::start_losing_statements(&server, &["default_pool_size = 1"]);
    let store = mistake_for_a_server(&server, &pooler).await;
    let prepared = prepared_executions(&server);
    assert!(prepared > 0);

    pooler.replace_backend(&server);
    assert!(matches!(acquire(&store, &request("held")).await.unwrap(), Acquired::Busy(_)));
    assert!(server.log().contains("does not exist"), "the new backend lacked the statements");

    warm_up(&store).await;
    assert_eq!(prepared_executions(&server), prepared);
}

/// With this setting, the default since 1.24, PgBouncer prepares statements under names of its own.
#[tokio::test]
#[ignore = "needs PgBouncer 1.21"]
async fn a_preparing_pooler_that_was_taken_for_a_server_fails_no_request_needs_pgbouncer121() {
    let server = Postgres::builder().setting("log_statement", "all").start();
    let pooler = PgBouncer::start_keeping_statements(&server, &["default_pool_size = 1"]);
    let store = mistake_for_a_server(&server, &pooler).await;
    let renamed_executions = || server.log().matches("execute PGBOUNCER_").count();
    assert!(renamed_executions() > 0);

    pooler.replace_backend(&server);
    assert!(matches!(acquire(&store, &request("held")).await.unwrap(), Acquired::Busy(_)));
    assert!(!server.log().contains("does not exist"), "the pooler prepared the statements again");

    let renamed = renamed_executions();
    warm_up(&store).await;
    assert_eq!(renamed_executions(), renamed);
}

const BACKEND: &str = "FROM pg_stat_activity WHERE application_name = 'fencelock'";

/// Locks `held`, and returns another store, which has prepared its statements through `pooler`.
async fn mistake_for_a_server(server: &Postgres, pooler: &PgBouncer) -> PostgresStore {
    let _ = take(&store(&pooler.url()), "held").await;
    let pid = server.sql(&format!("SELECT pid {BACKEND}")).trim().parse().unwrap();

    let port = announcing_proxy(pooler.port(), pid);
    let store = store(&format!("postgres://postgres@127.0.0.1:{port}/postgres?sslmode=disable"));
    warm_up(&store).await;
    store
}
