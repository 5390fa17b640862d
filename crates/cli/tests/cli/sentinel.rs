//! Messages about Sentinels name the true cause.

use fencelock_testkit::{Authority, RedisServer, RedisServerBuilder, port::ReservedPort};

use crate::support::{Finished, Fixture, PATIENT, finish, wait_for_stderr};

fn sentinel_of(primary: &RedisServer) -> RedisServerBuilder {
    let monitor = format!("monitor main 127.0.0.1 {} 1", primary.port());
    RedisServer::builder().sentinel().config("sentinel", &monitor)
}

fn fixture(url: &str) -> Fixture {
    Fixture::at(&format!("{url}&sentinel_timeout=30s&{PATIENT}"))
}

fn run(url: &str) -> Finished {
    fixture(url).run(["run", "job", "-q", "--", "true"])
}

#[test]
fn certificate_is_not_mistaken_for_a_service_or_a_password() {
    let (primary, authority) = (RedisServer::start(), Authority::new());
    let files = authority.issue();
    let sentinel = sentinel_of(&primary).tls(&files, Some(&authority)).start();
    let at = format!("rediss+sentinel://localhost:{}", sentinel.tls_port());
    let trust = format!("ca={}", authority.file().display());
    let identity = format!("cert={}&key={}", files.certificate.display(), files.key.display());

    run(&format!("{at}/main?{identity}")).assert_refused(78, &["does not trust", "a Sentinel"]);
    run(&format!("{at}/main?{trust}")).assert_refused(77, &["may require a client certificate"]);
    run(&format!("{at}/other?{trust}&{identity}")).assert_refused(78, &["no Sentinel monitors"]);
}

#[test]
fn running_server_is_not_said_to_be_unreachable() {
    let (primary, down) = (RedisServer::start(), ReservedPort::random());
    let sentinel = sentinel_of(&primary).start();

    let url = format!("redis+sentinel://{},127.0.0.1:{}/other", sentinel.addr(), down.port());
    let ended = Fixture::at(&url).run(["run", "job", "-q", "--", "true"]);
    ended.assert_refused(69, &["no reachable Sentinel monitors"]);

    let url = format!("redis+sentinel://{}/main?db=0", primary.addr());
    run(&url).assert_refused(78, &["not a Sentinel"]);
}

#[test]
fn wait_outlasts_the_connection_limit_of_a_sentinel() {
    let primary = RedisServer::start();
    let sentinel = sentinel_of(&primary).config("maxclients", "8").start();
    let others = sentinel.use_up_connections();

    let fixture = Fixture::at(&format!("redis+sentinel://{}/main", sentinel.addr()));
    let mut waiter = fixture.start(["run", "job", "--wait=1h", "--", "true"]);
    wait_for_stderr(&mut waiter, "connection limit");
    // Without a wait limit, a new client still gives up.
    assert_eq!(fixture.run(["run", "job", "--", "true"]).code, 69);

    drop(others);
    let ended = finish(&mut waiter);
    assert_eq!(ended.code, 0, "{ended:?}");
}

#[test]
fn doctor_names_the_parameter_for_a_sentinels_password() {
    let primary = RedisServer::start();
    let sentinel = sentinel_of(&primary).password("other").start();

    let ended = fixture(&format!("redis+sentinel://{}/main", sentinel.addr())).run(["doctor"]);

    assert!(ended.stdout.contains("correct sentinel_user and sentinel_pass"), "{ended:?}");
}

#[test]
fn password_file_replaces_only_the_password_of_the_primary() {
    let primary = RedisServer::builder().acl_user("app", "on >secret ~* &* +@all").start();
    let sentinel = sentinel_of(&primary).password("other").start();

    for (user, is_replaced) in [("app", false), ("app:stale", true)] {
        let url = format!("redis+sentinel://{user}@{}/main?sentinel_pass=other", sentinel.addr());
        let fixture = fixture(&url);
        fixture.write("password", "secret");

        let ended = fixture.run(["run", "job", "--store-password-file=password", "--", "true"]);
        assert_eq!(ended.code, 0, "{ended:?}");
        assert_eq!(ended.stderr.contains("replaces the password"), is_replaced, "{ended:?}");
    }
}

#[test]
fn password_file_reaches_a_nested_call_and_the_members_of_a_quorum() {
    let primaries = [(); 2].map(|()| RedisServer::builder().password("secret").start());
    let sentinels = primaries.each_ref().map(|it| sentinel_of(it).password("other").start());
    let urls = sentinels.each_ref().map(|it| {
        format!(
            "redis+sentinel://{}/main?sentinel_timeout=30s&{PATIENT}&sentinel_pass=other",
            it.addr()
        )
    });

    for stores in [&urls[..1], &urls] {
        let fixture = Fixture::new();
        fixture.write("password", "secret");
        fixture.write("fencelock.toml", &format!("dialect = 'plain'\nstore = {stores:?}"));

        let inner = "fencelock run inner -- true";
        let ended = fixture.run(["run", "outer", "--store-password-file=password", "-c", inner]);
        assert_eq!(ended.code, 0, "{ended:?}");
    }
}

#[test]
fn loopback_primary_is_refused_only_if_the_sentinel_has_another_address() {
    let primary = RedisServer::start();
    let sentinel = sentinel_of(&primary).start();
    let run_at = |host: &str| {
        let url = format!("redis+sentinel://{host}:{}/main?db=0", sentinel.port());
        fixture(&url).run(["run", "job", "--", "true"])
    };

    // The client takes this for a host name, which leads to 127.0.0.1.
    let remote = run_at("127.1");
    let local = run_at("127.0.0.1");

    remote.assert_refused(78, &["loopback address", "sentinel monitor"]);
    assert_eq!(local.code, 0, "{local:?}");
    assert_eq!(local.stderr, "");
}

#[test]
fn doctor_fails_a_loopback_primary_of_a_remote_sentinel() {
    let primary = RedisServer::start();
    let sentinel = sentinel_of(&primary).start();
    let url = format!("redis+sentinel://127.1:{}/main?db=0", sentinel.port());

    let checks = fixture(&url).run(["doctor", "--json"]).objects();

    let fails = |it: &&serde_json::Value| it["check"] == "sentinel" && it["status"] == "fail";
    let fix = checks.iter().find(fails).expect("a failed check")["fix"].to_string();
    assert!(fix.contains("sentinel monitor"), "{fix}");
}
