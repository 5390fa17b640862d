//! Checks the version and the fixtures against the release in `testing/released`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::command::output_of;

fn testing() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn last_release() -> String {
    let version = output_of(Command::new(testing().join("released")).arg("--version"));
    version.trim().to_owned()
}

fn numbers(version: &str) -> Vec<u32> {
    version.split(['.', '-']).take(3).map(|part| part.parse().expect("a number")).collect()
}

#[test]
fn version_is_newer_than_the_last_release() {
    let version = env!("CARGO_PKG_VERSION");
    let release = last_release();

    assert!(numbers(version) > numbers(&release), "{release} is released: raise {version}");
}

#[test]
fn last_release_has_fixtures() {
    let release = last_release();

    assert!(testing().join("fixtures").join(&release).is_dir(), "{release} has no fixtures");
}

#[test]
fn python_package_pins_the_command_line_of_its_own_version() {
    let manifest = testing().join("../crates/python/pyproject.toml");
    let pin = format!(r#"cli = ["fencelock-cli=={};"#, env!("CARGO_PKG_VERSION"));

    assert!(fs::read_to_string(manifest).expect("it exists").contains(&pin), "expected {pin}");
}
