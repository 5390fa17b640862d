//! Tests a Redis URL that has a user but no password, which `redis-cli` reads as a password, and
//! other valid URLs with a misplaced password.

use fencelock::{Client, ErrorKind, config::RestartGuard};
use fencelock_testkit::RedisServer;

const SECRET: &str = "madeUpSecret";

fn url_as(user: &str, server: &RedisServer) -> String {
    format!("redis://{user}@{}/0", server.addr())
}

fn client(url: &str) -> Client {
    Client::builder(url).build().unwrap()
}

fn quorum(urls: &[String]) -> Client {
    let builder = Client::quorum_builder(urls).restart_guard(RestartGuard::Off);
    builder.node_timeout(std::time::Duration::from_secs(30)).build().unwrap()
}

#[test]
fn no_kind_of_url_shows_it() {
    for url in [
        "redis://USER@h",
        "redis://USER:@h",
        "rediss://USER@h",
        "redis://h?username=USER",
        "redis+cluster://USER@h,i",
        "redis+sentinel://USER@h,i/service",
        "redis+unix://USER@/socket",
    ] {
        let client = client(&url.replace("USER", SECRET));

        let shown = format!("{} {client:?} {:?}", client.store_display(), client.mutex("job"));

        assert!(shown.contains("***"), "{url}: {shown}");
        assert!(!shown.contains(SECRET), "{url}: {shown}");
    }
}

#[tokio::test]
async fn errors_do_not_show_it() {
    let servers = [(); 3].map(|()| RedisServer::builder().password(SECRET).start());
    let urls = servers.each_ref().map(|server| url_as(SECRET, server));

    for client in [client(&urls[0]), quorum(&urls)] {
        let error = client.mutex("job").lock().await.unwrap_err();

        assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
        assert!(!format!("{error} {error:?}").contains(SECRET), "{error:?}");
    }
}

#[tokio::test]
async fn only_its_refusal_gives_the_forms_with_a_password() {
    let server = RedisServer::builder().password(SECRET).start();
    let refusal = async |url: String| client(&url).mutex("job").lock().await.unwrap_err();

    let lone = refusal(url_as(SECRET, &server)).await.to_string();
    let absent = refusal(format!("redis://{}/0", server.addr())).await.to_string();
    let wrong = refusal(url_as("app:wrong", &server)).await.to_string();

    assert!(lone.contains("a user name but no password"), "{lone}");
    assert!(lone.contains("USER:PASSWORD@HOST or :PASSWORD@HOST"), "{lone}");
    assert!(!absent.contains("PASSWORD@HOST"), "{absent}");
    assert!(!wrong.contains("PASSWORD@HOST"), "{wrong}");
}

#[test]
fn user_with_a_password_is_shown() {
    let from_builder = Client::builder("redis://app@h").password(SECRET).build().unwrap();

    for client in [client("redis://app:secret@h"), from_builder] {
        assert_eq!(client.store_display(), "redis://app@h:6379/0 (native)");
    }
}

/// Released clients sort the parts by a text with the user, and another order could deadlock with them.
#[tokio::test]
async fn it_orders_the_parts_of_a_composite_lock() {
    let servers = [RedisServer::start(), RedisServer::start()];

    for connect in [|url: String| client(&url), |url: String| quorum(&[url])] {
        for (first, second) in [(&servers[0], &servers[1]), (&servers[1], &servers[0])] {
            let early = connect(url_as("a", first));
            let late = connect(url_as("b", second));
            let both = late.all_of([late.mutex("late").into(), early.mutex("early").into()]);

            let order = both.run(|held| async move {
                held.parts().map(|part| part.name().to_string()).collect::<Vec<_>>()
            });

            assert_eq!(order.await.unwrap(), ["early", "late"]);
        }
    }
}

#[tokio::test]
async fn it_identifies_the_store_for_nesting() {
    let server = RedisServer::start();
    let [outer, same, other] = ["a", "a", "b"].map(|user| client(&url_as(user, &server)));
    let job = outer.mutex("job");

    let nested = job.run(|_held| async {
        let error = same.mutex("job").try_lock().await.unwrap_err();
        let attempt = other.mutex("job").try_lock().await.unwrap_err();
        (error, attempt)
    });
    let (error, attempt) = nested.await.unwrap();

    assert_eq!(error.kind(), ErrorKind::AlreadyHeld, "{error}");
    assert!(attempt.is_busy(), "{attempt:?}");
}

#[test]
fn misplaced_password_is_hidden_but_stays_in_the_identity() {
    for (url, display, identity) in [
        (
            "redis+cluster://SECRET@a:1,SECRET@b:2",
            "redis+cluster://***@b:2/",
            "redis+cluster://SECRET%40a@b:2/",
        ),
        (
            "redis+sentinel://SECRET@a:1,SECRET@b:2/main",
            "redis+sentinel://***@b:2/main/0",
            "redis+sentinel://SECRET%40a@b:2/main/0",
        ),
        ("unix:///:SECRET@/s", "redis+unix:///***@/s?db=0", "redis+unix:///:SECRET@/s?db=0"),
        ("unix:/a:b/SECRET@/s", "redis+unix:///***@/s?db=0", "redis+unix:///a:b/SECRET@/s?db=0"),
        (
            "redis://:other@h?user=app;password=SECRET",
            "redis://***@h:6379/0",
            "redis://app%3Bpassword%3DSECRET@h:6379/0",
        ),
    ] {
        let client = client(url);

        let debug = format!("{client:?} {:?}", client.mutex("job"));

        assert_eq!(client.store_identity(), format!("{identity} (native)"));
        assert_eq!(client.store_display(), format!("{display} (native)"));
        assert!(!debug.contains("SECRET"), "{debug}");
    }
}

#[test]
fn at_sign_in_an_ordinary_user_or_path_is_shown() {
    for url in [
        "redis+cluster://me@example.com:secret@a:1,b:2",
        "redis+cluster://app:se@cr,et@a:1,b:2",
        "redis://me%40example.com:a,b@h",
        "unix:///run/redis@main/socket",
        "unix:///mnt/@/run/socket",
        "unix:///@/run/socket",
    ] {
        let client = client(url);

        assert_eq!(client.store_display(), client.store_identity());
    }
}
