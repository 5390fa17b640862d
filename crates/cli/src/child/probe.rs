//! Runs a health check without blocking the thread that supervises the command.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::net::unix::pipe::Receiver;

use super::sys;

/// Prints the exit code, because the supervisor reaps every child. The shell then stays until its
/// standard input closes, so that it kills a hung check even if this process dies.
const WRAPPER: &str = r#"(/bin/sh -c "$1" </dev/null >/dev/null; echo $?) & read _; kill -KILL 0"#;

/// The shell that leads a check's process group, which is killed on drop.
struct Group(Child);

impl Drop for Group {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
            let _ = self.0.wait();
        }
    }
}

/// Runs a shell command and returns its exit code. Dropping the future kills the command.
pub(crate) async fn probe(script: &str) -> io::Result<u8> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", WRAPPER, "sh", script]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
    sys::unblock_in_child(&mut command);

    let mut group = command.spawn().map(Group)?;
    let output = group.0.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let output = Receiver::from_owned_fd(output.into())?;

    let mut line = [0; 8];
    loop {
        output.readable().await?;
        match output.try_read(&mut line) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
            Ok(length) => {
                let code = String::from_utf8_lossy(&line[..length]).trim().parse();
                return code.map_err(|_| io::Error::other("it was killed"));
            }
        }
    }
}
