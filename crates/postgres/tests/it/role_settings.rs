//! Tests that the settings of a role do not change how locks behave.

use std::time::Duration;

use fencelock_core::{ListRequest, Released};
use fencelock_store::{Store, conformance::Subscriber, rt};
use fencelock_testkit::Postgres;

use crate::support::{enqueue, release, soon, store, take, waiter, warm_up};

fn server_with_role(settings: &[&str]) -> (Postgres, String) {
    let server = Postgres::start();
    server.sql("CREATE ROLE app LOGIN SUPERUSER");
    for setting in settings {
        server.sql(&format!("ALTER ROLE app SET {setting}"));
    }
    let url = format!("{}?user=app", server.url());
    (server, url)
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn every_statement_on_the_table_runs_with_its_own_settings_needs_postgres() {
    let (server, url) = server_with_role(&[
        "jit = on",
        "enable_nestloop = off",
        "enable_indexscan = off",
        "enable_bitmapscan = off",
        "statement_timeout = '1h'",
        "search_path = public, pg_catalog",
    ]);
    assert!(
        store(&server.url())
            .create_table(crate::support::after(crate::support::PATIENCE))
            .await
            .unwrap()
    );
    server.sql(
        "CREATE FUNCTION public.clock_timestamp() RETURNS timestamptz LANGUAGE sql AS 'SELECT NULL::timestamptz';
         CREATE FUNCTION public.check_settings() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             ASSERT concat_ws(' ', current_setting('jit'), current_setting('enable_nestloop'),
                 current_setting('enable_indexscan'), current_setting('enable_bitmapscan'),
                 current_setting('statement_timeout')) = 'off on on on 0';
             RETURN NULL;
         END $$;
         CREATE TRIGGER settings BEFORE INSERT OR DELETE ON fencelock_locks
             EXECUTE FUNCTION check_settings()",
    );
    let store = store(&url);
    warm_up(&store).await;
    let _ = take(&store, "job").await;
    assert_eq!(
        store.list(&ListRequest::new(""), soon(&store)).await.unwrap().answer.locks.len(),
        1
    );
    assert_eq!(crate::support::logged_problems(&server), [""; 0]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_idle_waiter_keeps_its_connection_needs_postgres() {
    let (server, url) = server_with_role(&["idle_session_timeout = '1s'"]);
    let (holder, waiting) = (store(&server.url()), store(&url));
    let (token, _) = take(&holder, "job").await;
    let (subscriber, subscription) = Subscriber::listen(&waiting).await;
    let next = waiter("job", Some(subscription.listener));
    enqueue(&waiting, &next).await;
    rt::sleep(Duration::from_millis(1_500)).await;
    assert_eq!(release(&holder, "job", token).await, Released::Held);
    subscriber.wait_for_grant(next.token).await;
}
