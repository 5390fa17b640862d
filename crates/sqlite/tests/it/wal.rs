//! Tests that a database never has two write-ahead logs in use. Tests named `on_linux` need Linux
//! guarantees.

use std::{
    env, fs,
    io::{self, BufRead as _, BufReader, Read as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, SystemTime},
};

use fencelock_core::{AcquireRequest, Released, RenewRequest, Renewed, Token};
use fencelock_sqlite::SqliteStore;
use fencelock_store::{Clock, Store, rt};
use tempfile::TempDir;

use crate::support::{acquire, name, open_raw, release, soon, take, ttl};

const REMOVALS: [&[&str]; 3] = [&["-wal"], &["-shm"], &["-wal", "-shm"]];

const CHILD: [&str; 4] = ["--exact", "wal::child", "--ignored", "--nocapture"];
const OPENED: &str = "the file is open";

struct Holder {
    store: SqliteStore,
    token: Token,
    folder: TempDir,
}

impl Holder {
    async fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let store = SqliteStore::open(folder.path().join("db")).unwrap();
        let (token, _) = take(&store, "job", 600_000).await;
        Self { store, token, folder }
    }

    fn path(&self, suffix: &str) -> PathBuf {
        self.folder.path().join(format!("db{suffix}"))
    }

    fn remove(&self, suffixes: &[&str]) {
        for suffix in suffixes {
            fs::remove_file(self.path(suffix)).unwrap();
        }
    }

    /// Replaces the log with one that another program has written to and then emptied.
    fn replace_log(&self) {
        for suffix in ["-wal", "-shm"] {
            let file = fs::File::create(self.path("-new")).unwrap();
            file.set_modified(SystemTime::now() + Duration::from_secs(1)).unwrap();
            fs::rename(self.path("-new"), self.path(suffix)).unwrap();
        }
    }

    /// Renews the lease, retrying errors as the library does.
    async fn still_holds(&self) -> bool {
        let (batch, by) = ([RenewRequest::new(name("job"), self.token, ttl(600_000))], soon());
        loop {
            match self.store.renew(&batch, by).await {
                Ok(reply) => return matches!(reply.answer[0], Renewed::Extended { .. }),
                Err(error) => assert!(Clock::Monotonic.now() < by, "{error}"),
            }
            rt::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Reads the files, which drops this process's POSIX locks, then lets plain SQLite open them.
    fn back_up_and_query(&self) {
        for suffix in ["", "-wal", "-shm"] {
            fs::read(self.path(suffix)).unwrap();
        }
        in_child(Command::new("env").arg("PLAIN_SQLITE=1"), &self.path(""));
    }
}

#[tokio::test]
#[ignore = "runs as a child process of the other tests"]
async fn child() {
    let path = PathBuf::from(env::var_os("DATABASE").unwrap());
    if env::var_os("PLAIN_SQLITE").is_some() {
        open_raw(&path).query_row("SELECT count(*) FROM lock", [], |_| Ok(())).unwrap();
        return;
    }
    if env::var_os("LATE_OPENER").is_some() {
        // The read creates the missing files, and fails if the index refers to the removed log.
        let sql = open_raw(&path);
        let _ = sql.query_row("SELECT count(*) FROM lock", [], |_| Ok(()));
        println!("{OPENED}");
        io::stdin().read_to_end(&mut Vec::new()).unwrap();
        return;
    }
    let request = AcquireRequest::new(name("job"), rt::fresh_token(), ttl(600_000));
    match acquire(&SqliteStore::open(path).unwrap(), &request).await {
        Ok(reply) => println!("{reply:?}"),
        Err(error) => println!("{error}"),
    }
}

fn in_child(launcher: &mut Command, path: &Path) -> String {
    launcher.arg(env::current_exe().unwrap()).env("DATABASE", path);
    launcher.args(CHILD);
    let output = launcher.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Opens the file with plain SQLite, as a client does that checked the log just before its removal.
/// The child exits when it is waited for.
fn open_late(path: &Path) -> Child {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(CHILD).env("DATABASE", path).env("LATE_OPENER", "1");
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains(OPENED)));
    child
}

#[track_caller]
fn assert_contender_sees(path: &Path, expected: &str) {
    let seen = in_child(&mut Command::new("env"), path);
    assert!(seen.contains(expected), "no {expected:?} in {seen}");
}

#[tokio::test]
async fn removed_log_refuses_contenders_until_the_holder_renews() {
    for removed in REMOVALS {
        let holder = Holder::new().await;
        holder.remove(removed);
        let seen = in_child(&mut Command::new("env"), &holder.path(""));
        assert!(seen.contains("they were removed") || seen.contains("Busy"), "{seen}");
        let expected = if holder.still_holds().await { "Busy" } else { "Granted" };
        assert_contender_sees(&holder.path(""), expected);
    }
}

#[tokio::test]
async fn on_linux_the_holder_recovers_a_removed_log() {
    for removed in REMOVALS {
        let holder = Holder::new().await;
        holder.remove(removed);
        assert!(holder.still_holds().await, "{removed:?}");
    }
}

#[tokio::test]
async fn on_linux_a_client_that_opens_during_the_removal_costs_no_lease() {
    for removed in REMOVALS {
        let holder = Holder::new().await;
        holder.remove(removed);
        assert!(open_late(&holder.path("")).wait().unwrap().success());
        assert!(holder.still_holds().await, "{removed:?}");
        assert_contender_sees(&holder.path(""), "Busy");
    }
}

#[tokio::test]
async fn on_linux_recovery_waits_for_a_connection_to_the_empty_log() {
    let holder = Holder::new().await;
    // This blocks the recovery until the other process has opened the file.
    let blocker = open_raw(&holder.path(""));
    blocker.execute_batch("BEGIN IMMEDIATE").unwrap();
    holder.remove(&["-wal", "-shm"]);
    let shortly = || Clock::Monotonic.now().saturating_add(Duration::from_millis(50));
    holder.store.connect(shortly()).await.unwrap_err();
    let mut opener = open_late(&holder.path(""));
    drop(blocker);
    holder.store.connect(shortly()).await.unwrap_err();
    assert!(opener.wait().unwrap().success());
    assert!(holder.still_holds().await);
}

#[tokio::test]
async fn on_linux_commits_after_a_recovery_are_durable_while_the_old_index_is_open() {
    let holder = Holder::new().await;
    holder.remove(&["-wal"]);
    let mut opener = open_late(&holder.path(""));
    assert!(holder.still_holds().await);
    let _ = release(&holder.store, "job", holder.token).await;
    holder.store.close().await;
    opener.kill().unwrap();
    opener.wait().unwrap();
    assert_contender_sees(&holder.path(""), "Granted");
}

#[tokio::test]
async fn on_linux_an_idle_client_does_not_block_recovery() {
    for removed in REMOVALS {
        let holder = Holder::new().await;
        let idle = SqliteStore::open(holder.path("")).unwrap();
        let (token, _) = take(&idle, "other", 600_000).await;
        holder.remove(removed);
        assert!(holder.still_holds().await, "{removed:?}");
        assert_contender_sees(&holder.path(""), "Busy");
        assert_eq!(release(&idle, "other", token).await, Released::Held);
    }
}

#[tokio::test]
async fn log_replaced_by_another_program_loses_the_lease() {
    let holder = Holder::new().await;
    holder.replace_log();
    // The watcher must not let contenders in before the holder knows.
    rt::sleep(Duration::from_secs(1)).await;
    assert_contender_sees(&holder.path(""), "they were removed");
    let local = SqliteStore::open(holder.path("")).unwrap().connect(soon()).await;
    assert!(local.unwrap_err().to_string().contains("they were removed"));
    in_child(Command::new("env").arg("PLAIN_SQLITE=1"), &holder.path(""));
    assert!(!holder.still_holds().await);
}

#[tokio::test]
async fn hard_link_is_refused_and_the_original_name_keeps_working() {
    let holder = Holder::new().await;
    fs::hard_link(holder.path(""), holder.path("2")).unwrap();
    assert_contender_sees(&holder.path("2"), "hard link");
    assert!(holder.still_holds().await);
    holder.store.close().await;
    assert_contender_sees(&holder.path("2"), "hard link");
    assert_contender_sees(&holder.path(""), "Busy");
}

#[tokio::test]
async fn second_name_with_its_own_log_is_refused_while_the_first_is_open() {
    for alias in [fs::hard_link::<PathBuf, PathBuf>, fs::rename] {
        let holder = Holder::new().await;
        alias(holder.path(""), holder.path("2")).unwrap();
        fs::write(holder.path("2-wal"), "").unwrap();
        fs::write(holder.path("2-shm"), "").unwrap();
        assert_contender_sees(&holder.path("2"), "second name");
    }
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn on_linux_a_mounted_file_is_refused_and_a_mounted_folder_excludes_needs_namespaces() {
    let holder = Holder::new().await;
    let other = tempfile::tempdir().unwrap();
    let path = other.path().join("db");
    fs::write(&path, "").unwrap();
    for (part, expected) in [("db", "mount the whole folder"), (".", "Busy")] {
        let mut unshare = Command::new("unshare");
        unshare.args(["-rm", "sh", "-c", r#"mount --bind "$FROM" "$TO" && exec "$0" "$@""#]);
        unshare.env("FROM", holder.folder.path().join(part)).env("TO", other.path().join(part));
        let seen = in_child(&mut unshare, &path);
        assert!(seen.contains(expected), "{seen}");
    }
}

#[tokio::test]
async fn holder_that_reads_its_own_files_still_excludes() {
    let holder = Holder::new().await;
    holder.back_up_and_query();
    assert_contender_sees(&holder.path(""), "Busy");
    assert!(holder.still_holds().await);
    // Later commits must reach other processes too.
    let _ = release(&holder.store, "job", holder.token).await;
    assert_contender_sees(&holder.path(""), "Granted");
}

#[tokio::test]
async fn on_linux_plain_sqlite_cannot_delete_a_log_in_use() {
    let holder = Holder::new().await;
    holder.back_up_and_query();
    assert!(holder.path("-wal").exists() && holder.path("-shm").exists());
}

#[tokio::test]
async fn original_name_works_after_plain_sqlite_removed_the_log_of_a_linked_file() {
    let holder = Holder::new().await;
    holder.store.close().await;
    let backups = tempfile::tempdir().unwrap();
    let backup = backups.path().join("db");
    fs::hard_link(holder.path(""), &backup).unwrap();
    holder.back_up_and_query();
    assert!(!holder.path("-wal").exists());
    assert_contender_sees(&backup, "hard link");
    assert_contender_sees(&holder.path(""), "Busy");
}

/// A non-empty file stands in for the log that a write through a link leaves beside it.
#[tokio::test]
async fn write_through_a_link_voids_leases_until_the_link_is_removed() {
    let holder = Holder::new().await;
    fs::hard_link(holder.path(""), holder.path("2")).unwrap();
    fs::hard_link(holder.path("-wal"), holder.path("2-wal")).unwrap();
    assert!(holder.still_holds().await, "a backup of both files is harmless");
    holder.remove(&["2-wal"]);
    fs::write(holder.path("2-wal"), "commits").unwrap();
    assert!(!holder.still_holds().await);
    assert_eq!(release(&holder.store, "job", holder.token).await, Released::Expired);
    assert_contender_sees(&holder.path(""), "db2");
    holder.remove(&["2"]);
    assert_contender_sees(&holder.path(""), "Granted");
}

#[tokio::test]
async fn on_linux_an_open_log_in_another_folder_voids_leases() {
    let holder = Holder::new().await;
    let other = tempfile::tempdir().unwrap();
    fs::hard_link(holder.path(""), other.path().join("db")).unwrap();
    fs::write(other.path().join("db-wal"), "commits").unwrap();
    let _open = fs::File::open(other.path().join("db-wal")).unwrap();
    assert!(!holder.still_holds().await);
}
