//! An interactive Bash on a new pseudo-terminal, which `setsid --ctty` makes its controlling terminal.

use std::fs::File;
use std::io::{Read, Write};
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, ioctl_tiocgptpeer, openpt, unlockpt};
use tempfile::TempDir;

use super::driver::{children_of, driver_path};

pub(crate) struct Terminal {
    shell: Child,
    keyboard: File,
    screen: Arc<Mutex<String>>,
    directory: TempDir,
}

impl Terminal {
    pub(crate) fn start() -> Self {
        Self::start_with(|shell| {
            shell.env("PATH", super::program::search_path(&driver_path()));
        })
    }

    /// Starts the shell after `prepare` has set its environment.
    pub(crate) fn start_with(prepare: impl FnOnce(&mut Command)) -> Self {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = openpt(flags).unwrap();
        grantpt(&master).unwrap();
        unlockpt(&master).unwrap();
        let line = ioctl_tiocgptpeer(&master, flags).unwrap();
        let directory = TempDir::new().unwrap();
        let mut command = super::default_signals::command("setsid");
        prepare(&mut command);
        let shell = command
            .args(["--ctty", "--wait", "bash", "--norc", "--noprofile", "-i"])
            .env("PS1", "")
            .env("DIR", directory.path())
            .env_remove("PROMPT_COMMAND")
            // Otherwise Bash would truncate the developer's history, and read their key bindings.
            .env("HISTFILE", directory.path().join(".history"))
            .env("INPUTRC", "/dev/null")
            .stdin(line.try_clone().unwrap())
            .stdout(line.try_clone().unwrap())
            .stderr(line)
            .spawn()
            .unwrap();
        let keyboard = File::from(master);
        let screen = Arc::new(Mutex::new(String::new()));
        let (mut from, to) = (keyboard.try_clone().unwrap(), Arc::clone(&screen));
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            // Ends with an error when the last process of the terminal is gone.
            while let Ok(length) = from.read(&mut buffer) {
                to.lock().unwrap().push_str(&String::from_utf8_lossy(&buffer[..length]));
            }
        });
        let terminal = Self { shell, keyboard, screen, directory };
        terminal.type_in("stty -echo; echo rea'dy'\n");
        terminal.shows("ready");
        terminal
    }

    pub(crate) fn type_in(&self, keys: &str) {
        (&self.keyboard).write_all(keys.as_bytes()).unwrap();
    }

    #[track_caller]
    pub(crate) fn shows(&self, text: &str) {
        let start = Instant::now();
        while !self.screen.lock().unwrap().contains(text) {
            let late = start.elapsed() > crate::support::LIMIT;
            assert!(!late, "{text:?} never shown: {:?}", self.screen.lock().unwrap());
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    pub(crate) fn file(&self, name: &str) -> std::path::PathBuf {
        self.directory.path().join(name)
    }

    /// Returns everything that has been printed.
    pub(crate) fn screen(&self) -> String {
        self.screen.lock().unwrap().clone()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        for shell in children_of(Pid::from_child(&self.shell)) {
            let _ = kill_process(shell, Signal::KILL);
        }
        let _ = self.shell.kill();
        let _ = self.shell.wait();
    }
}
