//! Finds PostgreSQL's programs and runs them as an unprivileged user, because they refuse root.

use std::{
    env,
    fs::{self, File},
    hash::{DefaultHasher, Hash, Hasher},
    os::unix::{fs::chown, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rustix::process::geteuid;
use tempfile::TempDir;

use super::LIMIT;
use crate::{Process, process};

/// The user and group ID of `nobody`.
const NOBODY: u32 = 65_534;

/// Returns `FENCELOCK_POSTGRES_BIN`, Debian's newest version or a directory on `PATH`.
pub(super) fn find() -> Option<PathBuf> {
    if let Some(given) = env::var_os("FENCELOCK_POSTGRES_BIN").filter(|it| !it.is_empty()) {
        return Some(given.into());
    }
    let debian = (10..40).rev().map(|version| format!("/usr/lib/postgresql/{version}/bin").into());
    let path = env::var_os("PATH").unwrap_or_default();
    (debian.chain(env::split_paths(&path))).find(|directory| directory.join("initdb").exists())
}

fn directory() -> PathBuf {
    find().expect("PostgreSQL is not installed; run `testing/install postgres`")
}

/// Returns a command for one of PostgreSQL's programs, without the caller's `PG*` variables.
pub(super) fn postgres(program: &str) -> Command {
    let mut command = Command::new(directory().join(program));
    command.env_clear().env("LC_ALL", "C").env("PATH", env::var_os("PATH").unwrap_or_default());
    command
}

/// Returns a command for `psql` that prints only rows, and stops at the first error.
pub(super) fn psql(url: &str) -> Command {
    let mut psql = postgres("psql");
    psql.args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-d", url]);
    psql
}

/// Runs `script` with `psql` and returns its rows, without the last newline.
#[track_caller]
pub(super) fn sql(mut psql: Command, script: &str) -> String {
    psql.arg("-c").arg(script);
    run(psql).trim_end_matches('\n').to_owned()
}

pub(super) fn unprivileged(command: &mut Command) {
    if geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY).current_dir("/");
    }
}

/// Makes the unprivileged user the owner of `path`.
pub(super) fn give_away(path: &Path) {
    if geteuid().is_root() {
        chown(path, Some(NOBODY), Some(NOBODY)).expect("root can change an owner");
    }
}

/// Creates a server's directory. `TMPDIR` may be closed to that user.
pub(super) fn folder() -> TempDir {
    let folder = tempfile::Builder::new().prefix("fencelock-pg-").tempdir_in("/tmp");
    let folder = folder.expect("/tmp is writable");
    give_away(folder.path());
    folder
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
pub(super) fn run(command: Command) -> String {
    let shown = format!("{:?} {:?}", command.get_program(), command.get_args());
    let finished = Process::spawn(command).wait_within(LIMIT);
    assert!(finished.status.success(), "{shown} failed: {}", finished.stderr);
    finished.stdout
}

/// Starts a server that appends to the [`log`] in `folder`.
pub(super) fn serve(mut command: Command, folder: &Path) -> Child {
    let log = || File::options().create(true).append(true).open(folder.join("log")).expect("a log");
    command.stdin(Stdio::null()).stdout(log()).stderr(log());
    unprivileged(&mut command);
    process::spawn_tied(command).expect("the server starts")
}

pub(super) fn log(folder: &Path) -> String {
    String::from_utf8_lossy(&fs::read(folder.join("log")).unwrap_or_default()).into_owned()
}

/// Returns a new cluster's data directory, which is created once per installation and then copied.
pub(super) fn template() -> PathBuf {
    let (initdb, mut hasher) = (directory().join("initdb"), DefaultHasher::new());
    (&initdb, fs::metadata(&initdb).and_then(|it| it.modified()).ok()).hash(&mut hasher);
    let (user, installation) = (geteuid().as_raw(), hasher.finish());
    let template = PathBuf::from(format!("/tmp/fencelock-testkit-pg-{user}-{installation:x}"));
    let lock = File::create(template.with_extension("lock")).expect("/tmp is writable");
    lock.lock().expect("the file can be locked");
    if !template.exists() {
        let folder = folder();
        let mut command = postgres("initdb");
        command.args(["--auth=trust", "--no-sync", "--username=postgres", "--encoding=UTF8"]);
        command.args(["--locale=C", "--wal-segsize=1", "-D"]).arg(folder.path().join("data"));
        unprivileged(&mut command);
        run(command);
        fs::rename(folder.path().join("data"), &template).expect("/tmp is writable");
    }
    // A child that another thread is forking may share the descriptor.
    lock.unlock().expect("the file can be unlocked");
    template
}
