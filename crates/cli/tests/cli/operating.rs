//! Follows the runbook on each store: a deadlock, a stuck permit and a busy semaphore.

use fencelock_testkit::{Process, eventually};
use serde_json::{Value, json};

use crate::support::{Fixture, LIMIT, finish, on_each_store, wait_for_stderr};

on_each_store!(
    show_reveals_a_deadlock,
    show_lists_every_holder_and_the_waiters_in_order,
    one_permit_can_be_revoked_or_forced,
    revoking_one_holder_reports_it_as_revoked,
    busy_semaphore_can_be_resized,
);

fn show(fixture: &Fixture, name: &str) -> Value {
    fixture.run(["show", name, "--json"]).objects().remove(0)
}

/// Starts a `run` and waits until it is queued.
fn queue(fixture: &Fixture, words: &[&str]) -> Process {
    let mut waiter = fixture.start([&["run"], words, &["--", "true"]].concat());
    wait_for_stderr(&mut waiter, "position");
    waiter
}

fn number_of(fixture: &Fixture, name: &str, label: &str) -> String {
    let shown = show(fixture, name);
    let holder = shown["holders"].as_array().unwrap().iter().find(|it| it["label"] == label);
    holder.unwrap()["number"].to_string()
}

fn show_reveals_a_deadlock(fixture: &Fixture) {
    let both = |first: &str, second: &str| {
        let script = format!(
            "touch {first}; until [ -e {second} ]; do sleep 0.01; done; \
             exec fencelock run {second} --label {first}-first -- true"
        );
        let label = format!("{first}-first");
        fixture.start(["run", first, "--label", &label, "--", "sh", "-c", &script])
    };
    let (mut one, mut other) = (both("a", "b"), both("b", "a"));
    for (name, holder, waiter) in [("a", "a-first", "b-first"), ("b", "b-first", "a-first")] {
        eventually(LIMIT, "a waiter", || show(fixture, name)["waiters"][0]["label"] == waiter);
        assert_eq!(show(fixture, name)["holder"]["label"], holder);
    }
    assert_eq!(fixture.run(["revoke", "a"]).code, 0);
    assert_eq!((finish(&mut one).code, finish(&mut other).code), (143, 0));
}

fn show_lists_every_holder_and_the_waiters_in_order(fixture: &Fixture) {
    let take = |_| fixture.acquire(&["pool", "--limit", "18", "--ttl", "10m"]);
    let tokens: Vec<String> = (0..18).map(take).collect();
    let first = queue(fixture, &["pool", "--limit", "18", "--permits", "2", "--label", "big"]);
    let second = queue(fixture, &["pool", "--limit", "18", "--meta", "job=7"]);

    let shown = show(fixture, "pool");
    let holders = shown["holders"].as_array().unwrap();
    let numbers: Vec<u64> = holders.iter().map(|it| it["number"].as_u64().unwrap()).collect();
    assert!(numbers.len() == 18 && numbers.is_sorted_by(|a, b| a > b), "{shown}");
    assert!(holders.iter().all(|it| it["ttl_ms"].is_u64() && it["host"].is_string()), "{shown}");
    assert_eq!(holders[0]["token_hash"], shown["token_hash"]);
    let waiters = shown["waiters"].as_array().unwrap().iter();
    let waiters: Vec<_> = waiters.map(|it| json!([it["pid"], it["permits"], it["meta"]])).collect();
    assert_eq!(waiters, [json!([first.pid(), 2, {}]), json!([second.pid(), 1, {"job": "7"}])]);

    let text = fixture.run(["show", "pool"]).stdout;
    assert_eq!(text.lines().filter(|line| line.starts_with("holder")).count(), 18, "{text}");
    assert!(text.contains(&format!("1. process {} on ", first.pid())), "{text}");
    assert!(text.contains("(big), 2 permits, last seen"), "{text}");
    assert!(tokens.iter().all(|token| !format!("{text}{shown}").contains(token)));
    assert_eq!(fixture.run(["ls", "--json"]).objects()[0]["waiters"], Value::Null);
}

fn one_permit_can_be_revoked_or_forced(fixture: &Fixture) {
    let hold = |label| fixture.hold(&["pool", "--limit", "3", "--label", label]);
    let (mut slow, mut stuck, mut healthy) = (hold("slow"), hold("stuck"), hold("healthy"));
    let mut waiter = queue(fixture, &["pool", "--limit", "3"]);

    let number = number_of(fixture, "pool", "stuck");
    assert!(fixture.run(["show", "pool"]).stdout.contains(&format!("number {number}")));
    let force = ["release", "pool", "--force", "--yes", "--holder", &number];
    let forced = fixture.run(force);
    assert!(forced.code == 0 && forced.stdout.contains("(stuck)"), "{forced:?}");
    assert_eq!(finish(&mut waiter).code, 0);
    fixture.run(force).assert_refused(79, &["no holder with the number"]);

    let revoked = fixture.run(["revoke", "pool", "--holder", &number_of(fixture, "pool", "slow")]);
    assert_eq!((revoked.code, finish(&mut slow).code), (0, 143), "{revoked:?}");
    fixture.release_holders();
    assert_eq!((finish(&mut stuck).code, finish(&mut healthy).code), (79, 0));

    fixture.acquire(&["job", "--ttl", "10m"]);
    let token = show(fixture, "job")["fencing_token"].to_string();
    for (number, code) in [("1", 79), (&token, 0)] {
        let forced = fixture.run(["release", "job", "--force", "--yes", "--holder", number]);
        assert_eq!(forced.code, code, "{forced:?}");
    }
    assert_eq!(fixture.run(["show", "job"]).code, 1);
}

fn revoking_one_holder_reports_it_as_revoked(fixture: &Fixture) {
    let revoke = |name, number: &str| {
        let record =
            fixture.run(["revoke", name, "--holder", number, "--json"]).objects().remove(0);
        let holders = record["holders"].as_array().unwrap().iter();
        let holders: Vec<_> = holders.map(|it| json!([it["label"], it["revoked"]])).collect();
        json!([record["holder"]["label"], record["revoked"], holders])
    };
    let hold = |label| fixture.hold(&["pool", "--limit", "2", "--label", label]);
    let _holders = [hold("slow"), hold("healthy"), fixture.hold(&["job", "--label", "only"])];
    assert_eq!(
        revoke("pool", &number_of(fixture, "pool", "slow")),
        json!(["slow", true, [["healthy", false], ["slow", true]]])
    );
    let token = show(fixture, "job")["fencing_token"].to_string();
    assert_eq!(revoke("job", &token), json!(["only", true, [["only", true]]]));
    fixture.release_holders();
}

#[test]
fn release_refuses_a_holder_number_beside_a_token() {
    let fixture = Fixture::new();
    let token = fixture.acquire(&["job"]);
    let release = ["release", "job", "--holder", "1"];
    fixture.run([&release[..], &["--token", &token]].concat()).assert_refused(64, &["--holder"]);
    fixture.run_with(&[("FENCELOCK_TOKEN", &token)], &release).assert_refused(64, &["--force"]);
    assert_eq!(fixture.run(["show", "job"]).code, 0);
}

fn busy_semaphore_can_be_resized(fixture: &Fixture) {
    let mut holder = fixture.hold(&["pool", "--limit", "1"]);
    let mut waiters = [(); 3].map(|()| queue(fixture, &["pool", "--limit", "2"]));
    let resized = fixture.run(["resize", "pool", "2", "--json"]);
    assert_eq!((&resized.objects()[0]["queue"], &*resized.stderr), (&json!(3), ""));
    assert_eq!(waiters.each_mut().map(|waiter| finish(waiter).code), [0; 3]);

    let mut large = queue(fixture, &["pool", "--limit", "2", "--permits", "2"]);
    let resized = fixture.run(["resize", "pool", "1"]);
    assert!(resized.stdout.contains("a limit of 1 (was 2), 1 in use"), "{resized:?}");
    let large = finish(&mut large);
    assert!(large.code == 64 && large.stderr.contains("2 permits cannot be granted"), "{large:?}");
    assert_eq!(fixture.run(["resize", "pool", "2"]).code, 0);
    assert_eq!(fixture.run(["run", "pool", "--limit", "2", "-n", "--", "true"]).code, 0);
    fixture.release_holders();
    assert_eq!(finish(&mut holder).code, 0);

    let free = fixture.run(["show", "pool"]);
    assert!(free.code == 1 && free.stdout.ends_with("limit          2 permits\n"), "{free:?}");
    assert_eq!(show(fixture, "pool")["limit"], 2);
    fixture.run(["resize", "pool", "0"]).assert_refused(64, &["LIMIT"]);
    fixture.acquire(&["job"]);
    fixture.run(["resize", "job", "2"]).assert_refused(75, &["job"]);
}
