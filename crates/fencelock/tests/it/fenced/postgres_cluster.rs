//! Runs a private PostgreSQL cluster on a Unix socket in a temporary directory.
//!
//! PostgreSQL refuses to run as root, so root starts it as the user `postgres` or `nobody`.

use std::{
    env,
    os::unix::fs::chown,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use fencelock_testkit::{
    Process, eventually,
    process::{self, Signal},
};
use tempfile::TempDir;

/// The startup timeout, sized for a loaded machine.
const LIMIT: Duration = Duration::from_secs(60);

/// A running cluster, which stops when dropped or when this process exits.
pub(crate) struct Cluster {
    folder: TempDir,
    server: Child,
}

impl Cluster {
    /// Starts a server. Panics if PostgreSQL is not installed.
    pub(crate) fn start() -> Self {
        let programs = programs().expect("initdb, postgres and psql must be installed");
        let account = Account::own().expect("root needs setpriv and an unprivileged account");
        // Avoid TMPDIR: the socket needs a short path that the server's account can reach.
        let folder = tempfile::Builder::new().prefix("fencelock-pg-").tempdir_in("/tmp").unwrap();
        account.own_folder(folder.path());
        let data = folder.path().join("data");

        let mut initdb = account.command(&programs.join("initdb"));
        initdb.args(["--auth=trust", "--no-sync", "--username=fenced", "--encoding=UTF8"]);
        initdb.args(["--locale=C", "-D"]).arg(&data).current_dir(folder.path());
        let initialised = Process::spawn(initdb).wait_within(LIMIT);
        assert!(initialised.status.success(), "initdb: {}", initialised.stderr);

        let mut postgres = account.command(&programs.join("postgres"));
        postgres.arg("-D").arg(&data).arg("-k").arg(folder.path()).current_dir(folder.path());
        postgres.args(["-c", "listen_addresses=", "-c", "fsync=off"]);
        let log = std::fs::File::create(folder.path().join("log")).expect("the log file opens");
        postgres
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("the log file opens"))
            .stderr(log);
        let server = process::spawn_tied(postgres).expect("postgres starts");
        let mut cluster = Self { folder, server };
        eventually(LIMIT, "PostgreSQL answers", || {
            let ended = cluster.server.try_wait().expect("the server's status is available");
            assert!(ended.is_none(), "postgres ended: {}", cluster.log());
            let answer = Command::new("psql").args(["-X", "-d", &cluster.url(), "-c", ""]).output();
            answer.expect("psql runs").status.success()
        });
        cluster
    }

    pub(crate) fn url(&self) -> String {
        format!("postgresql:///postgres?user=fenced&host={}", self.folder.path().display())
    }

    /// Runs `script` in a new session and returns its output.
    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> String {
        let mut session = Session::open(self);
        session.send(script);
        session.end()
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // SIGQUIT stops the server immediately, along with its child processes.
        process::send(self.server.id(), Signal::QUIT);
        let _ = self.server.wait();
    }
}

/// An interactive `psql` session.
pub(crate) struct Session {
    process: Process,
    input: std::io::PipeWriter,
}

impl Session {
    pub(crate) fn open(cluster: &Cluster) -> Self {
        let (input, writer) = std::io::pipe().expect("a pipe");
        let mut command = Command::new("psql");
        command.args(["-X", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-d", &cluster.url()]);
        command.stdin(input);
        Self { process: Process::spawn_with_stdin(command), input: writer }
    }

    pub(crate) fn send(&mut self, script: &str) {
        use std::io::Write as _;
        writeln!(self.input, "{script}").expect("psql reads its input");
    }

    /// Waits until the session prints `line`.
    #[track_caller]
    pub(crate) fn wait_for_line(&mut self, line: &str) {
        self.process.wait_for_stdout(LIMIT, &format!("{line}\n"));
    }

    /// Waits for all statements to finish and returns the session's output.
    #[track_caller]
    pub(crate) fn end(self) -> String {
        let Self { mut process, input } = self;
        drop(input);
        let ended = process.wait_within(LIMIT);
        assert!(ended.status.success(), "psql: {}{}", ended.stdout, ended.stderr);
        ended.stdout
    }
}

/// The user account that runs the server.
enum Account {
    Own,
    Other { uid: u32, gid: u32 },
}

impl Account {
    fn own() -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            return Some(Self::Own);
        }
        let accounts = std::fs::read_to_string("/etc/passwd").ok()?;
        let of = |name: &str| {
            let line = accounts.lines().find(|line| line.split(':').next() == Some(name))?;
            let number = |at| line.split(':').nth(at)?.parse().ok();
            Some(Self::Other { uid: number(2)?, gid: number(3)? })
        };
        found("setpriv")?;
        of("postgres").or_else(|| of("nobody"))
    }

    fn own_folder(&self, folder: &Path) {
        if let Self::Other { uid, gid } = self {
            chown(folder, Some(*uid), Some(*gid)).expect("root can change the owner");
        }
    }

    fn command(&self, program: &Path) -> Command {
        let Self::Other { uid, gid } = self else { return Command::new(program) };
        let mut command = Command::new("setpriv");
        // Changing the user clears the parent-death signal, so set it again.
        command.args(["--clear-groups", "--pdeathsig=QUIT"]);
        command.arg(format!("--reuid={uid}")).arg(format!("--regid={gid}")).arg(program);
        command
    }
}

/// Finds the directory of `initdb` and `postgres`. Debian puts only `psql` on `PATH`.
fn programs() -> Option<PathBuf> {
    found("psql")?;
    let mut folders: Vec<PathBuf> = env::split_paths(&env::var_os("PATH")?).collect();
    // Prefer the newest version.
    let mut versions: Vec<PathBuf> = std::fs::read_dir("/usr/lib/postgresql")
        .map(|versions| versions.flatten().map(|version| version.path().join("bin")).collect())
        .unwrap_or_default();
    versions.sort_by_key(|path| std::cmp::Reverse(version_of(path)));
    folders.extend(versions);
    let both = |folder: &PathBuf| ["initdb", "postgres"].iter().all(|it| folder.join(it).exists());
    folders.into_iter().find(both)
}

fn version_of(bin: &Path) -> Option<u32> {
    bin.parent()?.file_name()?.to_str()?.parse().ok()
}

fn found(program: &str) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?)
        .map(|folder| folder.join(program))
        .find(|it| it.exists())
}
