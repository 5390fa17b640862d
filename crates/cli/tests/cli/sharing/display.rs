//! Tests how shared holders are displayed, and what each can do with its token.

use serde_json::Value;

use crate::support::{Fixture, each_store, finish};

fn acquire(fixture: &Fixture, flags: &[&str]) -> Value {
    let ended = fixture.run([&["acquire", "job", "--json"], flags].concat());
    assert_eq!(ended.code, 0, "{ended:?}");
    ended.objects().remove(0)
}

#[test]
fn each_holder_is_shown() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let first = acquire(&fixture, &["--shared", "--ttl", "10m", "--meta", "who=first"]);
        let second = acquire(&fixture, &["--shared", "--ttl", "20m"]);
        for grant in [&first, &second] {
            let said = ["kind", "shared", "fencing_token", "holders", "holder_count", "limit"];
            let expected = ["\"lock\"", "true", "null", "null", "null", "null"];
            assert_eq!(said.map(|field| grant[field].to_string()), expected, "{grant}");
        }
        for words in [&["show", "job", "--json"][..], &["ls", "--json"]] {
            let shown = &fixture.run(words).objects()[0];
            assert_eq!(
                (&shown["kind"], &shown["shared"], &shown["holder_count"]),
                (&"lock".into(), &true.into(), &2.into()),
                "{shown}"
            );
            let holders = shown["holders"].as_array().unwrap();
            assert_eq!(holders.len(), 2, "{shown}");
            let mut fields: Vec<&str> =
                holders[0].as_object().unwrap().keys().map(String::as_str).collect();
            fields.sort_unstable();
            let expected = [
                "fencing_token",
                "host",
                "label",
                "meta",
                "number",
                "permits",
                "pid",
                "revoked",
                "since",
                "token_hash",
                "ttl_ms",
                "unattended",
            ];
            assert_eq!(fields, expected);
            let pids: Vec<&Value> = holders.iter().map(|holder| &holder["pid"]).collect();
            assert_eq!(
                pids,
                [&second["holder"]["pid"], &first["holder"]["pid"]],
                "the latest holder comes first"
            );
            assert_eq!(shown["holder"]["pid"], holders[0]["pid"], "{shown}");
            assert_eq!(shown["token_hash"], holders[0]["token_hash"], "{shown}");
            assert_eq!(holders[1]["meta"], serde_json::json!({"who": "first"}));
            assert_eq!(holders[1]["unattended"], true, "{shown}");
            let left = |holder: &Value| holder["ttl_ms"].as_u64().unwrap();
            assert!(left(&holders[0]) > 600_000 && left(&holders[1]) <= 600_000, "{shown}");
            assert!(!shown.to_string().contains(first["token"].as_str().unwrap()));
        }
        let text = fixture.run(["show", "job"]).stdout;
        assert!(text.contains("held as        shared\n"), "{text}");
        let holders: Vec<&str> = text.lines().filter(|line| line.starts_with("holder ")).collect();
        assert_eq!(holders.len(), 2, "{text}");
        assert!(holders[1].contains(", not renewed, number "), "{text}");
        assert!(holders[1].ends_with(", who=first"), "{text}");
        let list = fixture.run(["ls"]).stdout;
        assert!(list.contains("2 holders, latest process"), "{list}");
        assert!(list.contains("[shared, not renewed]"), "{list}");
    }
}

#[test]
fn a_semaphore_is_shown_with_its_permits() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let mut holder = fixture.hold(&["job", "--permits", "3", "--limit", "5"]);
        let grant = acquire(&fixture, &["--limit", "5"]);
        let said = ["kind", "shared", "fencing_token", "limit"];
        let expected = ["\"semaphore\"", "true", "null", "5"];
        assert_eq!(said.map(|field| grant[field].to_string()), expected, "{grant}");
        let shown = &fixture.run(["show", "job", "--json"]).objects()[0];
        let said = ["kind", "shared", "holder_count", "used", "limit"];
        let expected = ["\"semaphore\"", "true", "2", "4", "5"];
        assert_eq!(said.map(|field| shown[field].to_string()), expected, "{shown}");
        let holders = shown["holders"].as_array().unwrap();
        let permits: Vec<&Value> = holders.iter().map(|holder| &holder["permits"]).collect();
        assert_eq!(permits, [1, 3], "{shown}");
        let text = fixture.run(["show", "job"]).stdout;
        assert!(text.contains("held as        semaphore, 4 of 5 permits\n"), "{text}");
        assert!(text.contains(", 3 permits, since "), "{text}");
        assert!(fixture.run(["ls"]).stdout.contains("[semaphore, 4 of 5 permits]"));
        fixture.release_holders();
        finish(&mut holder);
    }
}

#[test]
fn exclusive_lock_has_the_same_fields() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let token = fixture.acquire(&["job"]);
        let shown = &fixture.run(["show", "job", "--json"]).objects()[0];
        let said = ["kind", "shared", "holder_count", "used", "limit", "owner"];
        let expected = ["\"lock\"", "false", "1", "null", "null", "null"];
        assert_eq!(said.map(|field| shown[field].to_string()), expected, "{shown}");
        assert_eq!(shown["holders"][0]["token_hash"], shown["token_hash"]);
        assert_eq!(fixture.run(["release", "job", "--token", &token]).code, 0);
        let free = &fixture.run(["show", "job", "--json"]).objects()[0];
        let expected = ["null", "false", "0", "null", "null", "null"];
        assert_eq!(said.map(|field| free[field].to_string()), expected, "{free}");
        assert_eq!(free["holders"], serde_json::json!([]));
    }
}

#[test]
#[ignore = "slow"]
fn each_token_renews_and_releases_its_own_share_needs_extended() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        for flags in [&["--shared"][..], &["--limit", "3"]] {
            let first = acquire(&fixture, &[flags, &["--meta", "who=first"]].concat());
            let second = acquire(&fixture, flags);
            let token = |grant: &Value| grant["token"].as_str().unwrap().to_owned();
            let renewed =
                fixture.run(["renew", "job", "--json", "--ttl", "50m", "--token", &token(&first)]);
            assert_eq!(renewed.code, 0, "{renewed:?}");
            let told = &renewed.objects()[0];
            assert_eq!(told["meta"], serde_json::json!({"who": "first"}), "{told}");
            assert_eq!(told["holder"]["pid"], first["holder"]["pid"], "{told}");
            assert_eq!(told["holder_count"], 2, "{told}");
            assert!(told["ttl_ms"].as_u64().unwrap() > 2_900_000, "{told}");

            assert_eq!(fixture.run(["release", "job", "--token", &token(&first)]).code, 0);
            let again = fixture.run(["release", "job", "--token", &token(&first)]);
            again.assert_refused(79, &["does not hold lock `job`"]);
            let gone = fixture.run(["renew", "job", "--token", &token(&first)]);
            assert_eq!(gone.code, 79, "{gone:?}");
            let shown = &fixture.run(["show", "job", "--json"]).objects()[0];
            assert_eq!(shown["holder_count"], 1, "{shown}");
            assert_eq!(shown["holder"]["pid"], second["holder"]["pid"], "{shown}");
            assert_eq!(fixture.run(["release", "job", "--token", &token(&second)]).code, 0);
            assert_eq!(fixture.run(["show", "job"]).code, 1);
        }
    }
}

#[test]
#[ignore = "slow"]
fn ls_truncates_a_long_holder_list_but_counts_it_needs_extended() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let tokens: Vec<String> = (0..18).map(|_| fixture.acquire(&["job", "--shared"])).collect();
        let shown = &fixture.run(["ls", "--json"]).objects()[0];
        assert_eq!(shown["holder_count"], 18, "{shown}");
        assert_eq!(shown["holders"].as_array().unwrap().len(), 16, "{shown}");
        // The first holder is not listed, but can still release its share.
        assert_eq!(fixture.run(["release", "job", "--token", &tokens[0]]).code, 0);
        assert_eq!(fixture.run(["release", "job", "--force", "--yes"]).code, 0);
        assert_eq!(fixture.run(["show", "job"]).code, 1);
    }
}
