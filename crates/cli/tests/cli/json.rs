//! Tests that `--json` prints exactly the documented fields.

use serde_json::Value;

use crate::support::{Fixture, LIMIT, finish, objects};

/// Asserts that `object` has exactly the documented fields. `token` names its token field.
#[track_caller]
fn assert_fields(object: &Value, token: &str) {
    let mut expected = vec![
        "name",
        token,
        "fencing_token",
        "number",
        "ttl_ms",
        "validity_ms",
        "holder",
        "meta",
        "queue",
        "revoked",
        "unattended",
        "dialect",
        "kind",
        "shared",
        "holder_count",
        "holders",
        "used",
        "limit",
        "owner",
        "waiters",
    ];
    expected.sort_unstable();
    let mut fields: Vec<&str> = object.as_object().unwrap().keys().map(String::as_str).collect();
    fields.sort_unstable();
    assert_eq!(fields, expected, "{object}");
}

#[track_caller]
fn assert_holder(object: &Value) {
    let holder = object["holder"].as_object().unwrap();
    let mut fields: Vec<&str> = holder.keys().map(String::as_str).collect();
    fields.sort_unstable();
    assert_eq!(fields, ["host", "label", "pid", "since"]);
    let since = holder["since"].as_str().unwrap();
    let _: jiff::Timestamp = since.parse().unwrap();
    assert!(since.ends_with('Z'), "{since}");
}

#[test]
fn acquire_prints_the_token_and_show_and_ls_its_hash() {
    let fixture = Fixture::new();
    let acquired = fixture.run(["acquire", "job", "--json", "--ttl", "20s", "--meta", "team=ops"]);
    assert_eq!((acquired.code, acquired.stderr.as_str()), (0, ""));
    let grant = &acquired.objects()[0];
    assert_fields(grant, "token");
    assert_holder(grant);
    assert_eq!(grant["ttl_ms"], 20_000);
    assert!(grant["validity_ms"].as_u64().unwrap() < 20_000);
    let token = grant["token"].as_str().unwrap();
    for words in [&["show", "job", "--json"][..], &["ls", "--json"], &["ls", "jo", "--json"]] {
        let shown = fixture.run(words);
        assert_eq!(shown.code, 0, "{shown:?}");
        assert!(!shown.stdout.contains(token), "{shown:?}");
        let object = &shown.objects()[0];
        assert_fields(object, "token_hash");
        assert_holder(object);
        assert_eq!(object["fencing_token"], grant["fencing_token"]);
        assert_eq!(object["meta"], serde_json::json!({"team": "ops"}));
        assert_eq!(object["queue"], 0);
        assert_eq!(object["dialect"], "native");
        assert_eq!(object["validity_ms"], Value::Null);
        assert!(object["ttl_ms"].as_u64().unwrap() <= 20_000);
        assert_eq!(object["token_hash"].as_str().unwrap().len(), 16);
    }
    let text = fixture.run(["show", "job"]);
    assert!(text.stdout.contains("team=ops") && !text.stdout.contains(token), "{text:?}");
}

#[test]
fn renew_and_release_print_the_lease() {
    let fixture = Fixture::new();
    let token = fixture.acquire(&["job"]);
    let hash = fixture.run(["show", "job", "--json"]).objects()[0]["token_hash"].clone();
    let renewed = fixture.run(["renew", "job", "--ttl", "50s", "--token", &token, "--json"]);
    let object = &renewed.objects()[0];
    assert_fields(object, "token_hash");
    assert_eq!(object["token_hash"], hash);
    assert!(object["ttl_ms"].as_u64().unwrap() > 45_000, "{object}");
    assert!(object["fencing_token"].is_u64() && object["holder"]["pid"].is_u64(), "{object}");
    assert_eq!(object["unattended"], true);
    let released = fixture.run(["release", "job", "--token", &token, "--json"]);
    assert_fields(&released.objects()[0], "token_hash");
    assert_eq!(released.objects()[0]["token_hash"], hash);
    let forced = fixture.run(["release", "job", "--force", "--yes", "--json"]);
    assert_eq!((forced.code, forced.objects().len()), (0, 1), "free already: {forced:?}");
    assert_eq!(forced.objects()[0]["holder"], Value::Null);
}

#[test]
fn free_lock_and_empty_list_are_valid() {
    let fixture = Fixture::new();
    let free = fixture.run(["show", "job", "--json"]);
    assert_eq!(free.code, 1);
    assert_fields(&free.objects()[0], "token_hash");
    assert_eq!(free.objects()[0]["holder"], Value::Null);
    assert_eq!(fixture.run(["ls", "--json"]).stdout, "");
}

#[test]
fn each_name_has_its_own_line() {
    let fixture = Fixture::new();
    let acquired = fixture.run(["acquire", "b", "a", "--json"]);
    let lines = acquired.objects();
    assert_eq!(lines.len(), 2);
    assert_eq!((&lines[0]["name"], &lines[1]["name"]), (&"a".into(), &"b".into()));
    assert_eq!(lines[0]["token"], lines[1]["token"]);
    assert_eq!(lines[0]["fencing_token"], lines[1]["fencing_token"]);
    assert_eq!(fixture.run(["show", "a", "b", "--json"]).objects().len(), 2);
}

#[test]
fn run_prints_its_grant_on_stderr() {
    let fixture = Fixture::new();
    let ended = fixture.run(["run", "job", "--json", "--", "echo", "mine"]);
    assert_eq!((ended.code, ended.stdout.as_str()), (0, "mine\n"));
    let grant = &objects(&ended.stderr)[0];
    assert_fields(grant, "token_hash");
    assert_holder(grant);
}

#[test]
fn holder_pid_is_the_run_process() {
    let fixture = Fixture::new();
    let mut holder = fixture.hold(&["job"]);
    let shown = fixture.run(["show", "job", "--json"]);
    assert_eq!(shown.objects()[0]["holder"]["pid"], holder.pid());
    fixture.release_holders();
    assert_eq!(finish(&mut holder).code, 0);
    let _ = LIMIT;
}
