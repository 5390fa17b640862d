//! Runs the scripts and tools that the checks consult.

use std::process::Command;

/// Runs a command that must succeed, and returns its output.
pub(crate) fn output_of(command: &mut Command) -> String {
    let output = command.output().expect("the command starts");
    assert!(output.status.success(), "{output:?}");

    String::from_utf8(output.stdout).expect("the output is text")
}
