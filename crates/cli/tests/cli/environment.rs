//! Tests the environment variables passed to the command.

use crate::support::Fixture;

/// Returns the `FENCELOCK_` variables that the command receives.
fn seen(fixture: &Fixture, variables: &[(&str, &str)], flags: &[&str]) -> Vec<String> {
    let words = [&["run", "job"], flags, &["--", "env"]].concat();
    let ended = fixture.run_with(variables, &words);
    assert_eq!(ended.code, 0, "{ended:?}");
    let mut lines: Vec<String> = ended
        .stdout
        .lines()
        .filter(|line| line.starts_with("FENCELOCK_"))
        .map(str::to_owned)
        .collect();
    lines.sort();
    lines
}

fn value<'a>(lines: &'a [String], variable: &str) -> Option<&'a str> {
    lines.iter().find_map(|line| line.strip_prefix(variable)?.strip_prefix('='))
}

#[test]
fn variables_describe_the_lock() {
    let fixture = Fixture::new();
    let now =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_millis();
    let lines = seen(&fixture, &[], &["--ttl", "10s"]);
    assert_eq!(lines.len(), 4, "{lines:?}");
    assert_eq!(value(&lines, "FENCELOCK_NAME"), Some("job"));
    let store = format!("sqlite:{}/fencelock/locks.db", fixture.state().display());
    assert_eq!(value(&lines, "FENCELOCK_STORE"), Some(store.as_str()));
    let deadline: u128 = value(&lines, "FENCELOCK_DEADLINE_MS").unwrap().parse().unwrap();
    assert!(deadline > now + 5_000 && deadline < now + 40_000, "{deadline} {now}");
    let first: u64 = value(&lines, "FENCELOCK_FENCING_TOKEN").unwrap().parse().unwrap();
    let lines = seen(&fixture, &[], &[]);
    let second: u64 = value(&lines, "FENCELOCK_FENCING_TOKEN").unwrap().parse().unwrap();
    assert!(second > first, "{second} {first}");
}

#[test]
fn outer_lock_variables_are_replaced() {
    let fixture = Fixture::new();
    let variables = [
        ("FENCELOCK_NAME", "outer"),
        ("FENCELOCK_FENCING_TOKEN", "1"),
        ("FENCELOCK_DEADLINE_MS", "1"),
        ("FENCELOCK_TOKEN", "secret"),
    ];
    let lines = seen(&fixture, &variables, &[]);
    assert_eq!(value(&lines, "FENCELOCK_TOKEN"), None);
    assert_eq!(value(&lines, "FENCELOCK_NAME"), Some("job"));
    assert!(value(&lines, "FENCELOCK_FENCING_TOKEN").unwrap().len() > 10);
    assert!(value(&lines, "FENCELOCK_DEADLINE_MS").unwrap().len() > 10);
}

#[test]
fn token_is_exported_only_on_request() {
    let fixture = Fixture::new();
    assert_eq!(value(&seen(&fixture, &[], &[]), "FENCELOCK_TOKEN"), None);
    let script = "fencelock renew job --ttl=1m && echo renewed";
    let ended = fixture.run(["run", "job", "--export-token", "--", "sh", "-c", script]);
    assert_eq!((ended.code, ended.stdout.as_str()), (0, "renewed\n"), "{ended:?}");
}
