//! `--report`: records the outcome of a run in a file, for monitoring.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use serde::Serialize;
use tempfile::NamedTempFile;

use crate::args::Run;
use crate::base::console::{Console, Level};
use crate::base::failure::Failure;
use crate::base::redact::{redact, shown_path};
use crate::runner::Grant;
use crate::view::{HolderRecord, escape_invisible, millis, rfc3339};

#[derive(Clone, Copy, Debug, Default, Serialize)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    /// The command ended under the lock, with any exit code.
    Ran,
    /// The lock had another holder.
    Skipped,
    /// The command started, but was stopped or may have run without the lock.
    Lost,
    /// The command did not start for any other reason.
    #[default]
    Unavailable,
}

/// How far a run got. The default describes one that failed before it asked for the lock.
#[derive(Debug, Default)]
pub(super) struct Progress {
    outcome: Outcome,
    wait: Duration,
    hold: Option<Duration>,
    fencing_token: Option<u64>,
    left_behind: usize,
}

impl Progress {
    /// Describes a run that asked for the lock at `began`, and has just ended.
    pub(super) fn new(
        began: Instant,
        grant: Option<Grant>,
        left_behind: usize,
        end: &Result<u8, Failure>,
    ) -> Self {
        let outcome = match (grant, end) {
            (_, Ok(_)) => Outcome::Ran,
            (Some(_), Err(_)) => Outcome::Lost,
            (None, Err(failure)) if failure.is_skip() => Outcome::Skipped,
            (None, Err(_)) => Outcome::Unavailable,
        };
        let wait = match grant {
            Some(grant) => grant.at - began,
            None => began.elapsed(),
        };

        Self {
            outcome,
            wait,
            hold: grant.map(|grant| grant.at.elapsed()),
            fencing_token: grant.and_then(|grant| grant.fencing_token),
            left_behind,
        }
    }
}

/// The contents of the file. Scripts depend on these fields.
#[derive(Serialize)]
struct Line {
    names: Vec<String>,
    outcome: Outcome,
    exit_code: u8,
    wait_ms: u64,
    hold_ms: Option<u64>,
    fencing_token: Option<u64>,
    left_behind: usize,
    host: String,
    started_at: String,
    finished_at: String,
    error: Option<String>,
    holder: Option<HolderRecord>,
}

/// A report that is due when the run ends.
pub(super) struct Report<'a> {
    path: &'a Path,
    arguments: &'a Run,
    started_at: SystemTime,
}

impl<'a> Report<'a> {
    /// Returns the requested report, if any. Fails if its file cannot be written.
    pub(super) fn prepare(arguments: &'a Run) -> Result<Option<Self>, Failure> {
        let Some(path) = &arguments.report else { return Ok(None) };
        if path.as_os_str() == "-" {
            return Err(Failure::usage(
                "--report needs a file, not `-`: standard output belongs to the command",
            ));
        }

        let report = Self { path, arguments, started_at: SystemTime::now() };
        report.temporary_file().map_err(|error| Failure::usage(report.describe(&error)))?;
        Ok(Some(report))
    }

    /// Replaces the file. An error does not change the exit code, which could cause a second run.
    pub(super) fn write(&self, progress: &Progress, end: &Result<u8, Failure>) {
        let exit_code = match end {
            Ok(code) => *code,
            Err(failure) => failure.code(),
        };
        let error = match end {
            Err(failure) if !failure.is_skip() => failure.message(),
            _ => None,
        };

        let mut names = Vec::with_capacity(self.arguments.names.len());
        for name in &self.arguments.names {
            names.push(redact(&name.to_string_lossy()).into_owned());
        }

        let line = Line {
            names,
            outcome: progress.outcome,
            exit_code,
            wait_ms: millis(progress.wait),
            hold_ms: progress.hold.map(millis),
            fencing_token: progress.fencing_token,
            left_behind: progress.left_behind,
            host: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            started_at: rfc3339(self.started_at),
            finished_at: rfc3339(SystemTime::now()),
            error: error.map(|message| redact(message).into_owned()),
            holder: end.as_ref().err().and_then(Failure::holder).map(HolderRecord::of),
        };

        if let Err(error) = self.replace(&line) {
            Console::new(Level::Quiet).error(&self.describe(&error));
        }
    }

    fn replace(&self, line: &Line) -> io::Result<()> {
        let file = self.temporary_file()?;
        let json = serde_json::to_string(line)?;
        writeln!(file.as_file(), "{}", escape_invisible(&json))?;
        file.as_file().sync_all()?;
        file.persist(self.path)?;
        Ok(())
    }

    /// Creates a hidden file next to the report, which is removed on drop.
    fn temporary_file(&self) -> io::Result<NamedTempFile> {
        // A rename would replace a device such as /dev/null, or a link such as /dev/stdout.
        let is_special = fs::symlink_metadata(self.path).is_ok_and(|found| !found.is_file());
        let is_directory = self.path.as_os_str().as_encoded_bytes().ends_with(b"/");
        let directory = match self.path.parent() {
            Some(directory) if !is_special && !is_directory => directory,
            _ => return Err(io::Error::other("not a regular file")),
        };

        // Unlike `tempfile_in`, this applies the umask and keeps the temporary name out of errors.
        tempfile::Builder::new()
            .prefix(".fencelock")
            .make_in(directory, |path| File::create_new(path))
    }

    fn describe(&self, error: &io::Error) -> String {
        format!("cannot write --report {}: {error}", shown_path(&self.path.to_string_lossy()))
    }
}
