//! Tests the advice for habits from other tools.

use crate::support::{Fixture, on_each_store};

on_each_store!(missing_separator_warns_and_shows_both_spellings);

fn missing_separator_warns_and_shows_both_spellings(fixture: &Fixture) {
    let ended = fixture.run(["run", "deploy", "/usr/bin/ssh", "db-1", "--", "echo", "secret"]);
    assert_eq!((ended.code, &*ended.stdout), (0, "secret\n"));
    ended.assert_one_line(&[
        "`run deploy /usr/bin/ssh db-1 -- echo ...` takes 3 locks",
        "`run deploy -- /usr/bin/ssh db-1 -- echo ...`",
    ]);
    let ended = fixture.run(["run", "ssh", "deploy", "--", "true"]);
    assert_eq!((ended.code, &*ended.stderr), (0, ""));
}

#[test]
fn quiet_flag_does_not_hide_a_missing_separator() {
    let fixture = Fixture::new();
    for flag in ["-q", "-nq", "--quiet"] {
        let ended = fixture.run(["run", "deploy", "ssh", flag, "db-1", "--", "true"]);
        ended.assert_one_line(&["warning: ", "takes 3 locks"]);
    }
    let ended = fixture.run(["run", "-q", "deploy", "ssh", "db-1", "--", "true"]);
    ended.assert_one_line(&["warning: ", "takes 3 locks"]);
}

#[test]
fn quiet_flag_hides_the_warning_about_a_last_name() {
    let fixture = Fixture::new();
    for [first, last] in [["backup", "docker"], ["repo", "cache/npm"], ["docker", "git"]] {
        let ended = fixture.run(["run", "-q", first, last, "--", "true"]);
        assert_eq!((ended.code, &*ended.stderr), (0, ""));

        let ended = fixture.run(["run", first, last, "--", "true"]);
        ended.assert_one_line(&["warning: ", "takes 2 locks"]);
    }

    let ended = fixture.run(["run", "-q", "deploy", "ssh", "git", "--", "true"]);
    ended.assert_one_line(&["warning: ", "to run `ssh`"]);
}

#[test]
fn shell_line_as_a_program_suggests_a_shell() {
    let fixture = Fixture::new();
    fixture.run(["run", "job", "--", "a && b"]).assert_refused(127, &["use -c"]);
    fixture.run(["elect", "job", "--", "./a | b"]).assert_refused(127, &["`sh -c`"]);
    assert!(!fixture.run(["run", "job", "--", "no-such-program"]).stderr.contains("shell"));
}

#[test]
fn commands_of_other_tools_suggest_ours() {
    for (theirs, ours) in [("status", "`show`"), ("list", "`ls`"), ("unlock", "`release`")] {
        Fixture::new().run([theirs, "job"]).assert_refused(64, &[ours]);
    }
}

#[test]
fn empty_config_file_warns() {
    let fixture = Fixture::new();
    for text in ["", "# store = \"redis://locks.example\"\n"] {
        fixture.write("empty.toml", text);
        let ended = fixture.run(["run", "job", "--config", "empty.toml", "--", "true"]);
        assert_eq!(ended.code, 0);
        ended.assert_one_line(&["empty.toml has no settings"]);
    }
}

#[test]
fn long_help_starts_with_examples_and_groups_the_options() {
    let help = Fixture::new().run(["run", "--help"]).stdout;

    let parts = ["Examples:", "Usage:", "--wait <", "\nLock:", "\nStore:", "--report <"];
    let at = parts.map(|part| help.find(part).unwrap());
    assert!(at.is_sorted(), "{help}");
}
