//! Runs scripts in `psql` sessions.

use std::time::Duration;

use fencelock_testkit::{Postgres, Process};

const LIMIT: Duration = Duration::from_secs(60);

/// Runs `script` in a new session and returns its output.
#[track_caller]
pub(crate) fn run(server: &Postgres, script: &str) -> String {
    let mut session = Session::open(server);
    session.send(script);
    session.end()
}

/// An interactive `psql` session.
pub(crate) struct Session {
    process: Process,
    input: std::io::PipeWriter,
}

impl Session {
    pub(crate) fn open(server: &Postgres) -> Self {
        let (input, writer) = std::io::pipe().expect("a pipe");
        let mut command = server.psql();
        // The tests read the command tags, such as `INSERT 0 1`.
        command.args(["-v", "QUIET=off"]);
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
