//! Checks that the extended tests can reuse the build of the default ones.

use std::{collections::BTreeSet, process::Command};

/// Returns a line for each package that the selected tests need, with its features.
fn packages(exclusions: &[String]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--workspace", "--prefix=none", "--format={p} {f}"])
        .args(exclusions)
        .output()
        .expect("cargo tree starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let lines = String::from_utf8(output.stdout).expect("the output is text");
    lines.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
#[ignore = "needs the extended tests' dependencies"]
fn extended_crates_enable_no_further_feature_needs_extended() {
    let script = include_str!("../../../run");
    let (_, list) = script.split_once("extended_crates=(fencelock-{").expect("the list starts");
    let (list, _) = list.split_once('}').expect("the list ends");
    let exclusions: Vec<_> =
        list.split(',').map(|name| format!("--exclude=fencelock-{name}")).collect();

    let default = packages(&exclusions);
    let all = packages(&[]);

    let rebuilt: Vec<_> = default.difference(&all).collect();
    assert!(rebuilt.is_empty(), "enable the missing features in testing/checks: {rebuilt:#?}");
}
