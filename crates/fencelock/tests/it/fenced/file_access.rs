//! A fenced file keeps its content from other users, and stays usable for its own.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use fencelock::fenced::file::FencedFile;
use tempfile::TempDir;

use crate::fenced::token;

const PATH_VARIABLE: &str = "FENCELOCK_TEST_FENCED_FILE";
const NOBODY: u32 = 65_534;

#[test]
#[ignore = "runs only as a child process of the tests in this file"]
fn writer() {
    let Ok(path) = std::env::var(PATH_VARIABLE) else { return };
    let file = FencedFile::new(path);
    let next = file.highest().unwrap().map_or(token(1), |highest| highest.next().unwrap());
    assert!(!file.raise_once(next).unwrap().is_stale());
    assert!(!file.write(next, "secret".repeat(1_000).as_bytes()).unwrap().is_stale());
}

/// Runs [`writer`] after the shell command `setting`, and returns whether it succeeded.
fn write(path: &Path, user: Option<u32>, setting: &str) -> bool {
    // Another user may have no access to the folder of this program, so it is passed as a stream.
    let program = File::open(std::env::current_exe().unwrap()).unwrap();
    let run = "exec /proc/self/fd/0 --ignored --exact fenced::file_access::writer";

    let mut command = Command::new("sh");
    command.args(["-c", &format!("{setting}; {run}")]).stdin(program).env(PATH_VARIABLE, path);
    if let Some(user) = user {
        command.uid(user).gid(user);
    }

    let output = command.output().unwrap();
    println!("{output:?}");
    output.status.success()
}

fn file_with_mode(mode: u32) -> (TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    fs::set_permissions(folder.path(), Permissions::from_mode(0o777)).unwrap();

    let path = folder.path().join("state");
    File::create(&path).unwrap().set_permissions(Permissions::from_mode(mode)).unwrap();
    (folder, path)
}

fn mode_of(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o777
}

#[test]
fn temporary_file_is_private_while_it_is_written() {
    let (_folder, path) = file_with_mode(0o600);

    // The limit on the size of files kills the writer in the middle of the content.
    assert!(!write(&path, None, "umask 022; ulimit -c 0; ulimit -f 1"));

    let temporary = path.with_extension("fence-new");
    assert!(fs::read(&temporary).unwrap().starts_with(b"secret"));
    assert_eq!(mode_of(&temporary), 0o600);
}

#[test]
fn owner_can_write_in_a_sandbox_that_forbids_chown() {
    for umask in ["umask 022", "umask 077"] {
        let (_folder, path) = file_with_mode(0o640);

        assert!(fencelock_testkit::forbidding_chown(|| write(&path, None, umask)), "{umask}");
        assert!(fs::read(&path).unwrap().starts_with(b"secret"));
        assert_eq!(mode_of(&path), 0o640);
    }
}

#[test]
#[ignore = "needs root"]
fn read_only_leftover_of_a_crash_is_replaced_needs_root() {
    let (_folder, path) = file_with_mode(0o444);
    fs::copy(&path, path.with_extension("fence-new")).unwrap();

    assert!(write(&path, Some(NOBODY), "umask 022"));
    assert!(fs::read(&path).unwrap().starts_with(b"secret"));
    assert_eq!(mode_of(&path), 0o444);
}

#[test]
#[ignore = "needs root"]
fn write_by_root_changes_nobodys_access_needs_root() {
    let cases = [
        (0, 0, 0o666, true),
        (NOBODY, 0, 0o600, true),
        (0, NOBODY, 0o660, true),
        (0, 0, 0o600, false),
    ];
    for (owner, group, mode, has_access) in cases {
        for umask in ["umask 022", "umask 077"] {
            let (_folder, path) = file_with_mode(mode);
            chown(&path, Some(owner), Some(group)).unwrap();

            assert!(write(&path, None, umask));
            assert_eq!(write(&path, Some(NOBODY), umask), has_access, "{mode:o} with {umask}");
            assert_eq!(mode_of(&path), mode);
        }
    }
}
