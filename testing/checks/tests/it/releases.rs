//! Checks the version and the fixtures against the list in `testing/released`.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

fn testing() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn releases() -> Vec<String> {
    let output = Command::new(testing().join("released")).arg("--list").output().expect("it runs");
    assert!(output.status.success() && !output.stdout.is_empty(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

fn numbers(version: &str) -> Vec<u32> {
    version.split(['.', '-']).take(3).map(|part| part.parse().expect("a number")).collect()
}

#[test]
fn version_is_newer_than_every_release() {
    let version = env!("CARGO_PKG_VERSION");
    for release in releases() {
        assert!(numbers(version) > numbers(&release), "{release} is released: raise {version}");
    }
}

#[test]
fn every_release_has_fixtures() {
    for release in releases() {
        assert!(testing().join("fixtures").join(&release).is_dir(), "{release} has no fixtures");
    }
}
