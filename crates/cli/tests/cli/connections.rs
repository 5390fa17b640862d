//! Tests rotating passwords, provider URLs and slow networks.

use std::time::Duration;

use fencelock_testkit::{Authority, Proxy, RedisServer, eventually};

use crate::support::{Fixture, PATIENT, finish};

#[test]
fn a_holder_reconnects_with_the_rotated_password() {
    let sources = [["--store-password-file", "pw"], ["--store-password-command", "cat pw"]];
    for (source, count) in sources.into_iter().zip([1, 3]) {
        let start = |_| RedisServer::builder().acl_user("app", "on >old ~* &* +@all").start();
        let servers: Vec<_> = (0..count).map(start).collect();
        let urls: Vec<_> =
            servers.iter().map(|it| format!("valkey://app@{}?{PATIENT}", it.addr())).collect();
        let fixture = Fixture::new().set("FENCELOCK_STORE", &urls.join(" "));
        fixture.write("pw", "old");
        let mut holder = fixture.hold(&["job", "--dialect", "plain", source[0], source[1]]);
        fixture.write("pw", &["a", "b", "c"][..count].join("\n"));
        for (server, password) in servers.iter().zip([">a", ">b", ">c"]) {
            server.cli(&["ACL", "SETUSER", "app", "resetpass", password]);
            server.cli(&["CLIENT", "KILL", "USER", "app"]);
        }
        fixture.release_holders();
        let ended = finish(&mut holder);
        assert_eq!(ended.code, 0, "{ended:?}");
        eventually(Duration::from_secs(10), "the lock is released", || {
            fixture
                .run(["run", "job", "-n", "--dialect", "plain", source[0], source[1], "--", "true"])
                .code
                == 0
        });
    }
}

#[test]
fn a_password_command_is_never_taken_from_the_working_directory() {
    let server = RedisServer::builder().password("s3cret").start();
    let fixture = Fixture::new().set("FENCELOCK_STORE", &format!("redis://{}", server.addr()));
    fixture.write("fencelock.toml", "store-password-command = 'touch ran; echo s3cret'");
    fixture.run(["ls"]).assert_refused(78, &["store-password-command", "--config"]);
    assert!(!fixture.path("ran").exists());
    let ended = fixture.run(["ls", "-v", "--config", "fencelock.toml"]);
    assert!(ended.code == 0 && !ended.stderr.contains("s3cret"), "{ended:?}");
}

#[test]
fn a_failing_password_command_is_reported() {
    let server = RedisServer::start();
    for (command, cause) in
        [("echo x; exit 3", "code 3"), ("true", "no password"), ("yes", "more than")]
    {
        let ended = Fixture::on(&server).run(["ls", "--store-password-command", command]);
        ended.assert_refused(78, &["--store-password-command", cause]);
    }
}

#[test]
fn provider_urls_work_or_name_their_equivalent() {
    let authority = Authority::new();
    let server = RedisServer::builder().password("other").acl_user("app", "on >s3cret ~* &* +@all");
    let server = server.tls(&authority.issue(), None).start();
    let url = server.tls_url().replace("rediss://", "valkey://app@");
    let url = format!("{url}?ssl=True&password=s3cret&ssl_cert_reqs=none&family=4");
    let ended = Fixture::new().run(["run", "job", "--store", &url, "--", "env"]);
    assert!(ended.code == 0 && !ended.stdout.contains("s3cret"), "{ended:?}");
    ended.assert_one_line(&["verification is disabled"]);
    let ended = Fixture::new().run(["ls", "--store", "h:6380,password=s3cret,ssl=True"]);
    ended.assert_refused(64, &["rediss://", "h:6380"]);
    for (url, equivalent) in [
        ("h:26379,serviceName=main", "redis+sentinel://"),
        ("unix://:s3/cret@/none/r.sock", "&password="),
    ] {
        Fixture::new().run(["ls", "--store", url]).assert_refused(64, &[equivalent]);
    }
}

#[test]
fn replacing_the_urls_password_warns() {
    let server = RedisServer::builder().password("s3cret").start();
    let url = format!("redis://:stale@{}", server.addr());
    let fixture = Fixture::new().set("FENCELOCK_STORE", &url);
    let ended = fixture.run(["acquire", "job", "--store-password-command", "echo s3cret"]);
    assert_eq!(ended.code, 0, "{ended:?}");
    ended.assert_one_line(&["--store-password-command replaces the password"]);
}

#[test]
fn commands_that_do_not_wait_survive_a_slow_first_connection_to_a_quorum() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let proxies = servers.each_ref().map(Proxy::start);
    let urls = proxies.each_ref().map(Proxy::url).join(" ");
    let fixture = Fixture::new().set("FENCELOCK_STORE", &urls).set("FENCELOCK_DIALECT", "plain");
    let commands: [&[&str]; 4] = [
        &["acquire", "job", "-n"],
        &["show", "job"],
        &["ls"],
        &["release", "job", "--force", "--yes"],
    ];
    for command in commands {
        proxies.iter().for_each(Proxy::hold_requests);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                proxies[0].wait_for_held_requests(1);
                // Outlast the node timeout.
                std::thread::sleep(Duration::from_millis(400));
                proxies.iter().for_each(Proxy::release_requests);
            });
            let ended = fixture.run(command);
            assert_eq!(ended.code, 0, "{command:?}: {ended:?}");
        });
    }
}

#[test]
fn the_url_sets_the_request_timeout() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    proxy.delay_replies(Duration::from_millis(1_100));
    let url = format!("{}?request_timeout=30s&dial_timeout=30s", proxy.url());
    let ended = Fixture::new().run(["acquire", "job", "-n", "--store", &url]);
    assert_eq!(ended.code, 0, "{ended:?}");
}

#[test]
fn a_nested_password_command_overrides_the_inherited_file() {
    let server = RedisServer::builder().password("s3cret").start();
    let fixture = Fixture::new().set("FENCELOCK_STORE", &format!("redis://{}", server.addr()));
    fixture.write("pw", "s3cret");
    let outer = ["run", "job", "--store-password-file", "pw", "--"];
    let inner = ["fencelock", "ls", "--store-password-command", "tee ran <pw"];
    let ended = fixture.run(outer.into_iter().chain(inner));
    assert!(ended.code == 0 && fixture.path("ran").exists(), "{ended:?}");
}

#[test]
fn sentinel_discovery_works_over_a_slow_network() {
    let server = RedisServer::start();
    let primary = Proxy::start(&server);
    let monitor = format!("monitor far {} 1", primary.addr().replace(':', " "));
    let sentinel = RedisServer::builder().sentinel().config("sentinel", &monitor).start();
    let proxy = Proxy::start(&sentinel);
    let raised = "?sentinel_timeout=10s&dial_timeout=10s&request_timeout=10s";
    for (name, round_trip, query) in [("a", 150, ""), ("b", 800, raised)] {
        primary.delay_replies(Duration::from_millis(round_trip));
        proxy.delay_replies(Duration::from_millis(round_trip));
        let url = format!("redis+sentinel://{}/far{query}", proxy.addr());
        let ended = Fixture::new().run(["acquire", name, "-n", "--store", &url]);
        assert_eq!(ended.code, 0, "{ended:?}");
    }
}
