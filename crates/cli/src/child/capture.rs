//! Runs a helper command and captures its output, without starting a thread.

use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group};

use super::sys;

/// Appends the exit code between NUL bytes. `wait` cannot be relied on for it, because the
/// supervisor reaps every child, and a daemon started by the helper may keep the pipe open.
const WRAPPER: &str = r#"/bin/sh -c "$1"; printf '\000%s\000' "$?""#;

/// Runs a shell command and returns its standard output.
///
/// # Errors
/// Fails if the command fails or exceeds a limit. In the latter case its process group is killed.
pub(crate) fn capture(script: &str, timeout: Duration, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", WRAPPER, "sh", script]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).process_group(0);
    sys::unblock_in_child(&mut command);

    let mut child =
        command.spawn().map_err(|error| io::Error::other(format!("/bin/sh: {error}")))?;
    let result = read(&mut child, timeout, bytes_max);
    if result.is_err() && matches!(child.try_wait(), Ok(None)) {
        let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
    }
    let _ = child.wait();

    match result? {
        (output, 0) => Ok(output),
        (_, code) => Err(io::Error::other(format!("it exited with code {code}"))),
    }
}

fn read(child: &mut Child, timeout: Duration, bytes_max: u64) -> io::Result<(Vec<u8>, u8)> {
    let mut pipe = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let start = Instant::now();
    let mut bytes = Vec::new();
    let mut chunk = [0; 4096];

    while bytes.len() as u64 <= bytes_max {
        let left = Timespec::try_from(timeout.saturating_sub(start.elapsed())).unwrap_or_default();
        match poll(&mut [PollFd::new(&pipe, PollFlags::IN)], Some(&left)) {
            Ok(0) => {
                // The helper has its own process group, which is suspended if it uses the terminal.
                return Err(io::Error::other(format!(
                    "it timed out after {timeout:?} (the command cannot prompt; if it needs a login, \
                     log in first)"
                )));
            }
            Err(Errno::INTR) => continue,
            Err(error) => return Err(error.into()),
            Ok(_) => {}
        }

        match pipe.read(&mut chunk)? {
            0 => return Err(io::Error::other("it was killed")),
            count => bytes.extend_from_slice(&chunk[..count]),
        }

        // The output is complete once `WRAPPER` has appended the code between two NULs.
        let parts: Vec<_> = bytes.splitn(3, |byte| *byte == 0).collect();
        if let [output, code, _] = parts[..] {
            let Ok(code) = String::from_utf8_lossy(code).parse() else {
                return Err(io::Error::other("it printed a NUL"));
            };
            return Ok((output.to_vec(), code));
        }
    }

    Err(io::Error::other(format!("it printed more than {bytes_max} bytes")))
}
