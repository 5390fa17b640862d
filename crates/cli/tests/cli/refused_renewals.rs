//! Tests a candidate whose login is withdrawn while its first connection stays open.

use fencelock_testkit::{
    Authority, Postgres, Process, RedisCluster, RedisServer, eventually, process::Signal,
};

use crate::support::{Fixture, LIMIT, PATIENT, finish, wait_for_stderr};

const POLLING: &str = "redislock-fenced";
const FROM_FILE: [&str; 2] = ["--store-password-file", "password"];

/// Starts a candidate that appends `name` to the file `terms` in each term.
fn candidate(fixture: &Fixture, name: &str, store: &str, flags: &[&str]) -> Process {
    let script = format!("echo {name} >>terms; exec sleep 300");
    let words = [&["elect", "job", "--ttl=15s"], flags, &["--", "sh", "-c", &script]];
    let mut command = fixture.command(words.concat());
    command.env("FENCELOCK_STORE", store);
    Process::spawn(command)
}

/// Starts a standby, withdraws its login and lets it win. The fixture's own login stays valid.
fn stale(fixture: &Fixture, store: &str, flags: &[&str], withdraw: impl FnOnce()) -> Process {
    fixture.write("password", "old");
    let token = fixture.acquire(&["job", "--ttl=30s"]);
    let mut standby = candidate(fixture, "stale", store, flags);
    wait_for_stderr(&mut standby, "waiting for lock `job`");

    withdraw();
    assert_eq!(fixture.run(["release", "job", "--token", &token]).code, 0);
    standby
}

fn set_password(servers: &[RedisServer], password: &str) {
    let rule = format!(">{password}");
    for server in servers {
        server.cli(&["ACL", "SETUSER", "app", "on", "resetpass", &rule, "~*", "&*", "+@all"]);
    }
}

/// Works like [`stale`] for the Redis user `app`, whose password is in the URL unless `flags` are given.
fn stale_on_redis(
    fixture: &Fixture,
    servers: &[RedisServer],
    url: &str,
    flags: &[&str],
) -> Process {
    let login = if flags.is_empty() { "://app:old@" } else { "://app@" };
    set_password(servers, "old");
    stale(fixture, &url.replace("://", login), flags, || set_password(servers, "new"))
}

fn single_server(dialect: &str) -> (Fixture, [RedisServer; 1], String) {
    let server = RedisServer::start();
    let url = format!("{}?{PATIENT}", server.url());
    (Fixture::at(&url).set("FENCELOCK_DIALECT", dialect), [server], url)
}

fn await_terms(fixture: &Fixture, count: usize) {
    eventually(LIMIT, "another term", || fixture.read("terms").lines().count() >= count);
}

#[track_caller]
fn assert_ends(fixture: &Fixture, mut stale: Process, code: i32) {
    let ended = finish(&mut stale);
    assert_eq!(ended.code, code, "{ended:?}");
    assert!(fixture.read("terms").lines().count() <= 1, "{ended:?}");
}

/// Asserts that the candidate pauses, and leads again once its file has the new password.
fn assert_pauses_and_recovers(fixture: &Fixture, mut stale: Process) {
    wait_for_stderr(&mut stale, "campaigning again");
    let log = stale.stderr();
    let announcement = log.lines().find(|line| line.contains("campaigning again in "));
    // The ordinary first pause is a matter of milliseconds.
    assert!(announcement.is_some_and(|line| !line.ends_with("ms")), "{log}");

    let terms = fixture.read("terms").lines().count();
    fixture.write("password", "new");
    await_terms(fixture, terms + 1);
    stale.signal(Signal::TERM);
    finish(&mut stale);
}

fn check_both_password_sources(servers: &[RedisServer], url: &str) {
    let fixture = Fixture::at(url).set("FENCELOCK_WAIT", "30s");
    assert_ends(&fixture, stale_on_redis(&fixture, servers, url, &[]), 77);
    assert_pauses_and_recovers(&fixture, stale_on_redis(&fixture, servers, url, &FROM_FILE));
}

#[test]
#[ignore = "slow"]
fn only_a_fixed_password_ends_elect_on_one_server_needs_extended() {
    let (_, servers, url) = single_server("native");
    check_both_password_sources(&servers, &url);
}

#[test]
#[ignore = "slow"]
fn only_a_fixed_password_ends_elect_with_sentinel_needs_extended() {
    let primary = RedisServer::start();
    let monitor = format!("monitor main 127.0.0.1 {} 1", primary.port());
    let sentinel = RedisServer::builder().sentinel().config("sentinel", &monitor).start();
    let url = format!("redis+sentinel://{}/main?sentinel_timeout=30s&{PATIENT}", sentinel.addr());
    check_both_password_sources(&[primary], &url);
}

#[test]
#[ignore = "slow"]
fn only_a_fixed_password_ends_elect_on_a_cluster_needs_extended() {
    let cluster = RedisCluster::start();
    check_both_password_sources(cluster.servers(), &format!("{}?{PATIENT}", cluster.url()));
}

#[test]
#[ignore = "slow"]
fn only_a_fixed_password_ends_elect_on_a_quorum_needs_extended() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let urls = servers.each_ref().map(|server| format!("{}?{PATIENT}", server.url())).join(" ");
    assert_eq!(Fixture::at(&urls).run(["init", "-q"]).code, 0);
    check_both_password_sources(&servers, &urls);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn only_a_fixed_password_ends_elect_needs_extended_needs_postgres() {
    let server = Postgres::builder().hba("host all app samehost password").start();
    server.sql("CREATE ROLE app LOGIN SUPERUSER");
    let fixture = Fixture::at(&server.url()).set("FENCELOCK_WAIT", "30s");
    let start = |login: &str, flags: &[&str]| {
        server.sql("ALTER ROLE app PASSWORD 'old'");
        let url = format!("postgres://{login}@127.0.0.1:{}/postgres?{PATIENT}", server.port());
        let withdraw = || drop(server.sql("ALTER ROLE app PASSWORD 'new'"));
        let mut leader = stale(&fixture, &url, flags, withdraw);
        wait_for_stderr(&mut leader, "elected leader");

        // Renewals share the client's only connection, so they work for as long as it lasts.
        server.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'");
        leader
    };

    assert_ends(&fixture, start("app:old", &[]), 77);
    assert_pauses_and_recovers(&fixture, start("app", &FROM_FILE));
}

#[test]
fn fixed_password_ends_a_polling_candidate() {
    let (fixture, servers, url) = single_server(POLLING);
    assert_ends(&fixture, stale_on_redis(&fixture, &servers, &url, &[]), 77);
}

#[test]
fn withdrawn_certificate_ends_elect() {
    let (authority, successor) = (Authority::new(), Authority::new());
    let server = RedisServer::builder().tls(&authority.issue(), Some(&authority)).start();
    let ours = authority.issue();
    let url = format!(
        "{}?ca={}&cert={}&key={}&{PATIENT}",
        server.tls_url(),
        authority.file().display(),
        ours.certificate.display(),
        ours.key.display()
    );

    let fixture = Fixture::on(&server).set("FENCELOCK_DIALECT", POLLING);
    let stale = stale(&fixture, &url, &[], || {
        server.cli(&["CONFIG", "SET", "tls-ca-cert-file", successor.file().to_str().unwrap()]);
    });
    assert_ends(&fixture, stale, 77);
}

#[test]
fn polling_rival_wins_during_the_pause() {
    let (fixture, servers, url) = single_server(POLLING);
    let flags = ["--store-password-command", "cat password"];
    let mut stale = stale_on_redis(&fixture, &servers, &url, &flags);
    await_terms(&fixture, 1);

    let _healthy = candidate(&fixture, "healthy", &url, &[]);
    await_terms(&fixture, 2);
    assert_eq!(fixture.read("terms"), "stale\nhealthy\n");
    wait_for_stderr(&mut stale, "campaigning again in ");
}

#[test]
#[ignore = "slow"]
fn password_file_is_retried_after_a_short_claim_needs_extended() {
    let (fixture, servers, url) = single_server("native");
    let flags = [&FROM_FILE[..], &["--claim=2s"]].concat();
    assert_pauses_and_recovers(&fixture, stale_on_redis(&fixture, &servers, &url, &flags));
}

/// Returns the pause that a leader announces after a refused term with an unused grace period.
fn pause_after_refused_term(is_release_refused: bool) -> String {
    let (fixture, servers, url) = single_server("native");
    let flags = [&FROM_FILE[..], &["--grace=7s", "--claim=15s"]].concat();
    let mut leader = stale_on_redis(&fixture, &servers, &url, &flags);
    await_terms(&fixture, 1);
    if is_release_refused {
        servers[0].cli(&["CLIENT", "KILL", "USER", "app"]);
    }

    let announcement = "campaigning again in ";
    wait_for_stderr(&mut leader, announcement);

    let log = leader.stderr();
    let (_, rest) = log.split_once(announcement).unwrap();
    rest.lines().next().unwrap().to_owned()
}

#[test]
fn pause_after_a_confirmed_release_is_two_seconds() {
    assert_eq!(pause_after_refused_term(false), "2s");
}

#[test]
fn pause_after_a_refused_release_outlasts_the_lease() {
    let pause = pause_after_refused_term(true);

    let seconds: f64 = pause.trim_end_matches('s').parse().unwrap();
    assert!(seconds > 2.0, "{pause}");
}

#[test]
fn forced_release_after_a_brief_refusal_causes_no_pause() {
    let (fixture, servers, url) = single_server(POLLING);
    let mut leader = stale_on_redis(&fixture, &servers, &url, &[]);
    await_terms(&fixture, 1);
    let refusals = || servers[0].cli(&["ACL", "LOG"]).into_sequence().unwrap();
    eventually(LIMIT, "a refused login", || !refusals().is_empty());

    servers[0].cli(&["DEL", "job"]);
    set_password(&servers, "old");
    wait_for_stderr(&mut leader, "campaigning again\n");
    await_terms(&fixture, 2);
}

#[test]
fn refusal_that_ends_with_the_term_does_not_end_elect() {
    let (fixture, servers, url) = single_server(POLLING);
    set_password(&servers, "old");
    let script = "trap '' TERM; echo term >>terms; until [ -e restored ]; do sleep 0.05; done";
    let flags = ["elect", "job", "--ttl=15s", "--grace=7s", "--", "sh", "-c", script];
    let mut command = fixture.command(flags);
    command.env("FENCELOCK_STORE", url.replace("://", "://app:old@"));

    let token = fixture.acquire(&["job", "--ttl=30s"]);
    let mut leader = Process::spawn(command);
    wait_for_stderr(&mut leader, "waiting for lock `job`");
    set_password(&servers, "new");
    assert_eq!(fixture.run(["release", "job", "--token", &token]).code, 0);

    wait_for_stderr(&mut leader, "cannot renew");
    set_password(&servers, "old");
    fixture.write("restored", "");

    let ended = finish(&mut leader);
    assert_eq!(ended.code, 0, "{ended:?}");
    assert_eq!(fixture.read("terms"), "term\nterm\n");
}

#[test]
#[ignore = "slow"]
fn outage_causes_no_pause_needs_extended() {
    let (fixture, [server], url) = single_server(POLLING);
    let mut leader = candidate(&fixture, "healthy", &url, &[]);
    await_terms(&fixture, 1);

    server.kill();
    wait_for_stderr(&mut leader, "campaigning again\n");
}
