//! Tests passwords and rotating credentials.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use fencelock_redis::{Credentials, CredentialsProvider, Dialect, RedisStore};
use fencelock_store::{Outcome, Store, StoreErrorKind, rt};
use fencelock_testkit::{
    FakeServer, Proxy, RedisCluster, RedisServer, Replicated, Reply, eventually,
};

use crate::support::{acquire, builder, error_chain, renew, soon, store_at, take, token, within};

/// Returns a store and a function that sets its user, whose password is the same word. The
/// provider fails while the user is empty.
fn rotating(url: &str, lifetime: Option<Duration>) -> (RedisStore, impl Fn(&str) + use<>) {
    let user = Arc::new(Mutex::new(String::new()));
    let current = Arc::clone(&user);
    let provider = CredentialsProvider::new(move || {
        let user = current.lock().expect("no panic").clone();
        let credentials = Credentials::new(&user).user(&user);
        let credentials = lifetime.into_iter().fold(credentials, Credentials::expires_in);
        async move { if user.is_empty() { Err("the vault is sealed") } else { Ok(credentials) } }
    });
    let store = builder(url).credentials(provider).build().expect("valid settings");
    (store, move |next: &str| *user.lock().expect("no panic") = next.to_owned())
}

fn add_user(server: &RedisServer, user: &str) {
    server.cli(&["ACL", "SETUSER", user, "on", &format!(">{user}"), "~*", "&*", "+@all"]);
}

#[tokio::test]
async fn lease_survives_ten_rotations_and_a_failing_provider() {
    for lifetime in [None, Some(Duration::from_secs(3_600))] {
        let (server, holder) = (RedisServer::builder().password("admin").start(), token());
        let (store, rotate) = rotating(&format!("redis://{}", server.addr()), lifetime);
        let error = renew(&store, "k", holder).await.expect_err("no credentials");
        assert!(error_chain(&error).contains("the vault is sealed"), "{error:?}");
        add_user(&server, "0");
        rotate("0");
        let _ = take(&store, "k", holder).await;
        for round in 1..=10 {
            add_user(&server, &round.to_string());
            rotate(&round.to_string());
            // This also closes the user's connections.
            server.cli(&["ACL", "DELUSER", &(round - 1).to_string()]);
            assert!(renew(&store, "k", holder).await.expect("a reply").remaining().is_some());
        }
        rotate("");
        server.cli(&["CLIENT", "KILL", "USER", "10"]);
        assert!(renew(&store, "k", holder).await.expect("a reply").remaining().is_some());
    }
}

#[tokio::test]
async fn lagging_provider_is_transient_in_every_topology() {
    let service = Replicated::start_with(0, 1, true, |server| server);
    let cluster = RedisCluster::start();
    for (url, servers) in [
        (service.primary().url(), service.servers()),
        (service.url(), service.servers()),
        (cluster.url(), cluster.servers()),
    ] {
        let (store, rotate) = rotating(&url, None);
        servers.iter().for_each(|server| add_user(server, "old"));
        rotate("old");
        store.connect(soon(&store)).await.map(drop).expect("the password is right");
        for server in servers {
            add_user(server, "new");
            server.cli(&["ACL", "DELUSER", "old"]);
        }
        // Sentinel and Cluster retry until the deadline. The first call may use a closed connection.
        let _ = store.connect(within(&store, 100)).await.expect_err("the password is outdated");
        let error =
            store.connect(within(&store, 2_000)).await.expect_err("the password is still outdated");
        assert!(error.is_transient() && error.is_login_rejected(), "{url}: {error}");
        assert_eq!(error.outcome(), Outcome::NotDone, "{url}: {error}");
        assert!(error.to_string().contains("the current password"), "{url}: {error}");
        rotate("new");
        let _ = take(&store, &url, token()).await;
    }
}

/// The server is a stand-in, because only hosted services wrap the code.
#[tokio::test]
async fn rejection_that_is_wrapped_in_err_fetches_the_password_again() {
    let rejection = "ERR WRONGPASS invalid username-password pair";
    for (reply, is_denied) in [(rejection, true), ("ERR quota exceeded", false)] {
        let server = FakeServer::start_with_scripted_handshake(move |_| Reply::error(reply));
        let fetches = AtomicU32::new(0);
        let provider = CredentialsProvider::new(move || {
            let password = format!("password-{}", fetches.fetch_add(1, Ordering::Relaxed));
            async move { Ok::<_, String>(Credentials::new(password)) }
        });
        let store = builder(&server.url()).credentials(provider).build().expect("valid settings");

        let error = store.connect(soon(&store)).await.expect_err("every login fails");
        assert_eq!(error.kind() == StoreErrorKind::Denied, is_denied, "{error}");

        let sent = server.take_requests().concat();
        assert_eq!(sent.contains(&b"password-1".to_vec()), is_denied, "{reply}");
    }
}

#[tokio::test]
async fn demand_for_a_password_that_is_wrapped_in_err_is_a_denial() {
    let demand = |_: &[Vec<u8>]| Reply::error("ERR NOAUTH Authentication required.");
    let server = FakeServer::start_with_scripted_handshake(demand);
    let store = store_at(&server.url(), Dialect::Native);

    let error = store.connect(soon(&store)).await.expect_err("the URL has no password");
    assert_eq!(error.kind(), StoreErrorKind::Denied, "{error}");
}

#[tokio::test]
async fn provider_that_only_worked_elsewhere_is_denied() {
    let [right, wrong] = ["a", "b"].map(|word| RedisServer::builder().password(word).start());
    let provider = CredentialsProvider::new(|| async { Ok::<_, String>(Credentials::new("a")) });
    let store = |server: &RedisServer| {
        let store = builder(&format!("redis://{}", server.addr())).credentials(provider.clone());
        store.build().expect("valid settings")
    };
    let _ = take(&store(&right), "k", token()).await;
    let error = acquire(&store(&wrong), "k", token()).await.expect_err("another password");
    assert_eq!(error.kind(), StoreErrorKind::Denied, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn open_connection_is_reauthenticated() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    let (store, rotate) = rotating(&proxy.url(), Some(Duration::from_millis(400)));
    add_user(&server, "first");
    rotate("first");
    let _ = take(&store, "k", token()).await;
    for user in ["second", "third"] {
        add_user(&server, user);
        rotate(user);
        eventually(Duration::from_secs(30), "the connection changes its user", || {
            format!("{:?}", server.cli(&["CLIENT", "LIST"])).contains(&format!("user={user}"))
        });
    }
    assert_eq!(proxy.connections(), 1);
}

#[tokio::test]
async fn user_password_database_and_unix_socket_are_used() {
    let server = RedisServer::builder()
        .password("s3cret")
        .acl_user("app", "on >p@/:%+ss ~* &* +@all")
        .start();
    let socket = server.unix_socket().display().to_string();
    let urls = [
        (format!("redis://:s3cret@{}/3", server.addr()), "3"),
        (format!("redis://app:p%40%2F%3A%25+ss@{}?db=2", server.addr()), "2"),
        (format!("redis+unix://{socket}?pass=s3cret&db=4"), "4"),
        (format!("unix://{socket}?user=app&pass=p@/:%25+ss&db=5"), "5"),
    ];
    for (url, database) in urls {
        let store = store_at(&url, Dialect::Native);
        let _ = take(&store, &format!("in-{database}"), token()).await;
        let info = format!("{:?}", server.cli(&["INFO", "keyspace"]));
        assert!(info.contains(&format!("db{database}:keys=1")), "{url}: {info}");
    }
    let url = server.addr();
    let url = format!("redis://app@{url}/6").parse().expect("a URL");
    let store = RedisStore::builder(url).password("p@/:%+ss").build().expect("a store");
    let _ = take(&store, "k", token()).await;
    let wrong = store_at(&format!("redis://:s3cret@{}/99", server.addr()), Dialect::Native);
    let error = acquire(&wrong, "k", token()).await.expect_err("there are 16 databases");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Config, Outcome::NotDone));
}

#[tokio::test]
async fn changed_password_is_denied_after_reconnecting() {
    let secret = "correct-horse-battery";
    let server =
        RedisServer::builder().acl_user("app", &format!("on >{secret} ~* &* +@all")).start();
    let store = store_at(&server.url_as("app", secret), Dialect::Native);
    let holder = token();
    let _ = take(&store, "k", holder).await;
    server.cli(&["ACL", "SETUSER", "app", "resetpass", ">other"]);
    server.cli(&["CLIENT", "KILL", "USER", "app"]);
    rt::sleep(Duration::from_millis(20)).await;
    let error = renew(&store, "k", holder).await.expect_err("the password is wrong");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Denied, Outcome::NotDone));
    assert!(error.to_string().contains("rejected the username or password"), "{error}");
    assert!(!error_chain(&error).contains(secret), "{}", error_chain(&error));
    server.cli(&["ACL", "SETUSER", "app", &format!(">{secret}")]);
    eventually_renewed(&store, holder).await;
}

async fn eventually_renewed(store: &RedisStore, holder: fencelock_core::Token) {
    let end = Instant::now() + Duration::from_secs(10);
    while renew(store, "k", holder).await.is_err() {
        assert!(Instant::now() < end, "renewals did not recover");
    }
}

#[tokio::test]
async fn password_appears_in_no_error() {
    let secret = "hunter2-hunter2";
    let server = RedisServer::builder().password("another").start();
    // This stand-in quotes the arguments, as a server does for an unknown command.
    let quoting = FakeServer::start_with_scripted_handshake(|args| {
        let args: Vec<_> = args[1..].iter().map(|arg| String::from_utf8_lossy(arg)).collect();
        Reply::error(format!(
            "ERR unknown command 'HELLO', with args beginning with: '{}'",
            args.join("' '")
        ))
    });
    let urls = [
        format!("redis://app:{secret}@{}/0", server.addr()),
        format!("redis://:{secret}@{}/0", server.addr()),
        format!("redis://:{secret}@{}/0", quoting.addr()),
        format!("redis://:{secret}@127.0.0.1:1/0"),
        format!("redis+unix:///nowhere/redis.sock?pass={secret}"),
    ];
    for url in urls {
        let store = store_at(&url, Dialect::Native);
        let error = acquire(&store, "k", token()).await.expect_err("connecting fails");
        assert_eq!(error.outcome(), Outcome::NotDone, "{error:?}");
        let shown = format!(
            "{} {store} {store:?} {:?}",
            error_chain(&error),
            url.parse::<fencelock_redis::RedisUrl>()
        );
        assert!(!shown.contains(secret), "{shown}");
    }
    let url = server.url().parse::<fencelock_redis::RedisUrl>().expect("a URL");
    let builder = RedisStore::builder(url).password(secret);
    assert!(!format!("{builder:?}").contains(secret));
}
