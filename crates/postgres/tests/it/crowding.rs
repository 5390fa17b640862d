//! Tests clients on a server with few connections to spare.

use fencelock_core::Acquired;
use fencelock_store::{Store, rt};
use fencelock_testkit::Postgres;

use crate::support::{
    PATIENCE, acquire, enqueue, renewal, request, soon, store, take, wait_for, waiter,
};

const CONNECTIONS: &str = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'";

/// Starts a server on which `limit` gives the role `app` three connections.
fn server_with(limit: &str) -> (Postgres, String) {
    let server = Postgres::start();
    server.sql("CREATE ROLE app LOGIN");
    server.sql("CREATE DATABASE shop OWNER app");
    server.sql(limit);
    if limit.contains("SYSTEM") {
        server.restart();
    }
    let url = format!("{}?user=app&dbname=shop", server.url());
    (server, url)
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_waiter_leaves_the_last_connection_to_a_holder_needs_extended_needs_postgres() {
    for limit in [
        "ALTER ROLE app CONNECTION LIMIT 3",
        "ALTER DATABASE shop CONNECTION LIMIT 3",
        "ALTER SYSTEM SET max_connections = 6",
    ] {
        let (server, url) = server_with(limit);
        let [holder, first, second, newcomer] = [(); 4].map(|()| store(&url));
        let _ = take(&holder, "job").await;
        let (queued, crowded) = (waiter("job", None), waiter("job", None));
        assert_eq!(enqueue(&first, &queued).await, 1, "{limit}");
        assert!(matches!(acquire(&second, &crowded).await.unwrap(), Acquired::Busy(_)), "{limit}");
        assert!(matches!(acquire(&second, &crowded).await.unwrap(), Acquired::Busy(_)), "paused");
        wait_for(&server, CONNECTIONS, "2");

        // A client that gets its lock may have the last connection.
        let free = waiter("free", None);
        assert!(matches!(acquire(&newcomer, &free).await.unwrap(), Acquired::Granted(_)));
        let renewed = newcomer.renew(&[renewal("free", free.token)], soon(&newcomer)).await;
        assert!(renewed.unwrap().answer[0].remaining().is_some());
        assert_eq!(server.sql(CONNECTIONS), "3");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_refused_waiter_backs_off_and_keeps_waiting_needs_postgres() {
    let (server, url) = server_with("ALTER ROLE app CONNECTION LIMIT 1");
    let (holder, refused) = (store(&url), store(&url));
    assert!(matches!(acquire(&holder, &request("other")).await.unwrap(), Acquired::Granted(_)));
    let request = waiter("job", None);
    for _ in 0..20 {
        let error = acquire(&refused, &request).await.unwrap_err();
        assert!(error.is_partial() && error.to_string().contains("too many"), "{error}");
    }
    assert!(server.log().matches("too many connections").count() < 5);

    holder.close().await;
    let granted = async {
        while !matches!(acquire(&refused, &request).await, Ok(Acquired::Granted(_))) {
            rt::sleep(PATIENCE / 300).await;
        }
    };
    assert!(rt::timeout(PATIENCE, granted).await.is_some());
}
