//! Checks that the extended tests can reuse the build of the default ones.

use std::{collections::BTreeSet, process::Command};

use crate::command::output_of;

/// Returns the crates that `testing/run` leaves out of the default tests, as Bash expands its lists.
fn extended_crates() -> Vec<String> {
    let script = include_str!("../../../run");
    let lists: Vec<_> = script.lines().filter(|line| line.contains("_crates=(")).collect();
    let program = format!("{}\necho ${{extended_crates[@]:?}}", lists.join("\n"));

    let names = output_of(Command::new("bash").args(["-c", &program]));
    names.split_whitespace().map(str::to_owned).collect()
}

/// Returns a line for each package that the selected tests need, with its features.
fn packages(exclusions: &[String]) -> BTreeSet<String> {
    let arguments = ["tree", "--locked", "--workspace", "--prefix=none", "--format={p} {f}"];
    let lines = output_of(Command::new(env!("CARGO")).args(arguments).args(exclusions));

    lines.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
#[ignore = "needs the extended tests' dependencies"]
fn extended_crates_enable_no_further_feature_needs_extended() {
    let exclusions: Vec<_> =
        extended_crates().iter().map(|name| format!("--exclude={name}")).collect();

    let default = packages(&exclusions);
    let all = packages(&[]);

    let rebuilt: Vec<_> = default.difference(&all).collect();
    assert!(rebuilt.is_empty(), "enable the missing features in testing/checks: {rebuilt:#?}");
}
