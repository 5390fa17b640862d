//! `--chosen-token`, `--raw-meta` and `renew --exact`.

use fencelock_testkit::RedisServer;

use crate::support::{Fixture, finish};

fn redislock(server: &RedisServer) -> Fixture {
    Fixture::on(server).set("FENCELOCK_DIALECT", "redislock")
}

#[test]
fn retake_invalidates_the_previous_token() {
    let server = RedisServer::start();
    for fixture in [Fixture::new(), Fixture::on(&server), redislock(&server)] {
        let first = fixture.acquire(&["a", "b", "--chosen-token", "w", "--ttl", "1h"]);
        assert_eq!(fixture.run(["acquire", "a", "b", "-n", "--chosen-token", "x"]).code, 75);
        let second =
            fixture.acquire(&["a", "b", "-n", "--chosen-token=w", "--raw-meta=2", "--ttl=1h"]);
        assert_eq!(fixture.run(["renew", "a", "b", "--token", &first]).code, 79);
        assert_eq!(fixture.run(["release", "a", "b", "--token", &first]).code, 79);
        assert_eq!(fixture.run(["release", "c", "--token", &second]).code, 79);
        assert_eq!(
            fixture.run(["renew", "a", "b", "--token", &second, "--exact", "--ttl=2m"]).code,
            0
        );
        assert!(
            fixture.run(["show", "b", "--json"]).objects()[0]["ttl_ms"].as_u64().unwrap()
                <= 120_000
        );
        assert_eq!(fixture.run(["release", "a", "b", "--token", &second]).code, 0);
        assert_eq!(fixture.run(["show", "a"]).code, 1);
    }
}

#[test]
fn running_predecessor_exits_without_releasing() {
    let server = RedisServer::start();
    let fixture = redislock(&server);
    let mut predecessor = fixture.hold(&["k", "--chosen-token", "w", "--ttl", "6s"]);
    let token = fixture.acquire(&["k", "-n", "--chosen-token", "w", "--ttl", "1h"]);
    assert_eq!(finish(&mut predecessor).code, 79);
    assert_eq!(fixture.run(["release", "k", "--token", &token]).code, 0);
}

#[test]
fn a_command_can_renew_but_not_shorten_the_lock_of_its_run() {
    let server = RedisServer::start();
    let run = ["run", "k", "--chosen-token=w", "--export-token", "--"];
    let renew = ["fencelock", "renew", "k", "--ttl=1s"];
    for (flag, code) in [("--quiet", 0), ("--exact", 64)] {
        let ended = redislock(&server).run([&run[..], &renew, &[flag]].concat());
        assert_eq!(ended.code, code, "{ended:?}");
    }
}

#[test]
fn a_chosen_token_comes_only_from_a_valid_flag() {
    let fixture = Fixture::new();
    fixture.acquire(&["k", "--chosen-token", "w", "--ttl", "1h"]);
    assert_eq!(
        fixture.run_with(&[("FENCELOCK_CHOSEN_TOKEN", "w")], &["acquire", "k", "-n"]).code,
        75
    );
    fixture.write("token.toml", "chosen_token = \"w\"\n");
    assert_eq!(fixture.run(["acquire", "k", "-n", "--config", "token.toml"]).code, 78);
    for token in ["", &"x".repeat(1025)] {
        fixture
            .run(["run", "k", "--chosen-token", token, "--", "true"])
            .assert_refused(64, &["1024"]);
    }
}

#[test]
fn a_string_without_a_ttl_is_not_taken_over() {
    let server = RedisServer::start();
    server.cli(&["SET", "user", "web session"]);
    for dialect in ["--dialect=redislock", "--dialect=redislock-fenced"] {
        let ended =
            Fixture::on(&server).run(["acquire", "user", "-n", "--chosen-token=web", dialect]);
        assert_eq!(ended.code, 75, "{ended:?}");
    }
    assert!(format!("{:?}", server.cli(&["GET", "user"])).contains("web session"));
}

#[test]
fn a_chosen_token_with_a_minimum_hold_warns() {
    let ended = Fixture::new().run(["run", "k", "--min-hold=1m", "--chosen-token=w", "--", "true"]);
    ended.assert_one_line(&["warning", "--min-hold", "--chosen-token"]);
}
