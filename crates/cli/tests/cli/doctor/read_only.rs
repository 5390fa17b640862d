//! A SQLite store on a read-only mount, in errors and in `doctor`.

use std::process::Command;

use fencelock_testkit::Process;

use crate::support::{Finished, Fixture, finish};

const CREATE: &str = "fencelock run job -- true";
const MOUNT: &str = "mount --bind -o ro disk disk";
const RUN: &str = "run job -- true";

/// Runs the `setup` commands in a new mount namespace, and then `fencelock` without capabilities,
/// so that permissions apply to it. The default store is in the folder `disk/fencelock`.
fn run_after(setup: &[&str], arguments: &str) -> Finished {
    let setup = setup.join("\n");
    let script = format!(
        r#"mkdir -m 755 disk
        export XDG_STATE_HOME="$PWD/disk"
        {setup}
        exec setpriv --bounding-set=-all --inh-caps=-all fencelock {arguments}"#
    );

    let fixture = Fixture::new();
    let mut command = Command::new("unshare");
    fixture.prepare(&mut command);
    command.args(["--user", "--map-root-user", "--mount", "sh", "-ec", &script]);
    finish(&mut Process::spawn(command))
}

#[track_caller]
fn assert_blames_the_mount(case: &str, ended: &Finished, code: i32) {
    assert_eq!(ended.code, code, "{case}: {ended:?}");

    let output = format!("{}{}", ended.stdout, ended.stderr).to_lowercase();
    assert!(output.contains("read-only"), "{case}: {output}");
    for wrong in ["permission denied", "chmod", "chown", "install -d", "recreated"] {
        assert!(!output.contains(wrong), "{case}: {output}");
    }
}

#[test]
#[ignore = "needs user namespaces"]
fn read_only_mount_is_not_blamed_on_permissions_needs_namespaces() {
    let store = "export FENCELOCK_STORE=sqlite:disk/db";
    let link = "ln -s disk/db link; FENCELOCK_STORE=sqlite:link";
    let cases: &[(&str, &[&str], i32, i32)] = &[
        ("existing file", &[store, CREATE, MOUNT], 77, 1),
        ("missing log", &[store, CREATE, "rm disk/db-*", MOUNT], 77, 1),
        ("symbolic link", &[store, CREATE, link, MOUNT], 77, 1),
        ("missing file", &[store, MOUNT], 77, 1),
        ("missing folder", &["export FENCELOCK_STORE=sqlite:disk/new/db", MOUNT], 77, 1),
        ("public folder", &[store, "chmod 1777 disk", MOUNT], 77, 0),
        ("default store", &[CREATE, MOUNT], 77, 1),
        ("missing default folder", &[MOUNT], 69, 69),
        ("file alone", &[store, CREATE, "mount --bind -o ro disk/db disk/db"], 78, 1),
    ];

    for &(case, setup, run_code, doctor_code) in cases {
        assert_blames_the_mount(case, &run_after(setup, RUN), run_code);
        assert_blames_the_mount(case, &run_after(setup, "doctor"), doctor_code);
    }
}

#[test]
#[ignore = "needs user namespaces"]
fn permissions_are_blamed_on_a_writable_mount_inside_a_read_only_one_needs_namespaces() {
    let writable = "mount -t tmpfs -o mode=700 tmpfs disk/fencelock";
    let setup = ["mkdir disk/fencelock", MOUNT, writable, CREATE, "chmod 400 disk/fencelock/*"];
    run_after(&setup, RUN).assert_refused(77, &["permission denied", "chmod"]);

    let doctor = run_after(&setup, "doctor");
    assert_eq!(doctor.code, 1, "{doctor:?}");
    assert!(doctor.stdout.contains("this user cannot write"), "{doctor:?}");
    assert!(!doctor.stdout.contains("read-only"), "{doctor:?}");
}
