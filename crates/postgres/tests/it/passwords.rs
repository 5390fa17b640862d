//! Password authentication, from each source.

use std::{
    fs::{self, Permissions},
    future::poll_fn,
    os::unix::fs::PermissionsExt,
    pin::pin,
    sync::{Arc, Mutex},
    task::{Context, Wake, Waker},
    thread,
    time::Duration,
};

use fencelock_store::{Credentials, CredentialsProvider, StoreErrorKind::Denied};
use fencelock_testkit::Postgres;

use crate::connecting::{assert_fails, builder, connect, session};

/// Starts a server on which the role `app` logs in with `method` and the password `s3:cr@t`.
fn server(method: &str) -> (Postgres, String) {
    let server = Postgres::builder()
        .setting("password_encryption", if method == "md5" { "md5" } else { "scram-sha-256" })
        .hba(&format!("host all app samehost {method}"))
        .start();
    server.sql("CREATE ROLE app LOGIN PASSWORD 's3:cr@t'");
    let url = format!("postgres://app@127.0.0.1:{}/postgres", server.port());
    (server, url)
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn each_method_checks_the_password_needs_extended_needs_postgres() {
    for method in ["scram-sha-256", "md5", "password"] {
        let (server, url) = server(method);
        for right in [
            builder(&url.replace("app@", "app:s3:cr%40t@")),
            builder(&format!("{url}?password=s3:cr@t")),
            builder(&format!("{url}?password=replaced")).password("s3:cr@t"),
        ] {
            assert!(!format!("{right:?}").contains("s3:cr"));
            assert_eq!(session(&server, right, "usename").await, "app");
        }
        let error =
            assert_fails(builder(&url).password("wr0ng"), Denied, "rejected the login").await;
        assert!(!format!("{error:?}").contains("wr0ng"));
        assert_fails(builder(&url), Denied, "requires a password").await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn password_file_is_private_and_reread_needs_postgres() {
    let (server, url) = server("scram-sha-256");
    let file = tempfile::NamedTempFile::new().unwrap();
    let url = format!("{url}?passfile={}", file.path().display());
    let store = builder(&url).build().unwrap();
    assert_eq!(connect(&store).await.unwrap_err().kind(), Denied);

    let port = server.port();
    fs::write(&file, format!("127.0.0.1:1:*:*:no\n127.0.0.1:{port}:*:app:s3\\:cr@t\n")).unwrap();
    connect(&store).await.unwrap();
    assert_fails(builder(&url).password("takes precedence"), Denied, "rejected the login").await;

    fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
    assert_fails(builder(&url), Denied, "chmod 600").await;
}

/// Stalls the thread that wakes the task, as if the woken task had taken its core.
struct Preempting(Waker);

impl Wake for Preempting {
    fn wake(self: Arc<Self>) {
        self.0.wake_by_ref();
        thread::sleep(Duration::from_millis(300));
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn immediate_retry_does_not_get_the_previous_error_needs_postgres() {
    let (_server, url) = server("md5");
    let file = tempfile::NamedTempFile::new().unwrap();
    let store = builder(&format!("{url}?passfile={}", file.path().display())).build().unwrap();
    let mut first = pin!(connect(&store));
    let refused = poll_fn(|context| {
        let waker = Waker::from(Arc::new(Preempting(context.waker().clone())));
        first.as_mut().poll(&mut Context::from_waker(&waker))
    });
    assert_eq!(refused.await.unwrap_err().kind(), Denied);

    fs::write(&file, "*:*:*:app:s3\\:cr@t\n").unwrap();
    connect(&store).await.unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn provider_may_lag_behind_a_rotation_needs_extended_needs_postgres() {
    let (server, _) = server("scram-sha-256");
    let current = Arc::new(Mutex::new("s3:cr@t"));
    let source = Arc::clone(&current);
    let provider = CredentialsProvider::new(move || {
        let credentials = Credentials::new(*source.lock().unwrap()).user("app");
        async { Ok::<_, String>(credentials) }
    });
    let store = builder(&server.url()).credentials(provider.clone()).build().unwrap();
    connect(&store).await.unwrap();

    server.sql("ALTER ROLE app PASSWORD 'new'");
    server.restart();
    // The first request may still be sent on the old connection.
    connect(&store).await.unwrap_err();
    let error = connect(&store).await.unwrap_err();
    assert!(error.is_transient() && error.is_login_rejected(), "{error:?}");
    // A store that has never logged in treats the same rejection as final.
    assert_fails(builder(&server.url()).credentials(provider), Denied, "rejected the login").await;

    *current.lock().unwrap() = "new";
    connect(&store).await.unwrap();
}
