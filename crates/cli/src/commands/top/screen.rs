//! Takes over the terminal, and restores it on drop.

use std::io::{self, Stdout, Write};
use std::mem::ManuallyDrop;

use ratatui::backend::TermionBackend;
use ratatui::termion::{clear, cursor, screen};
use ratatui::{Frame, Terminal};
use rustix::stdio::stdin;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

use super::keys::{self, Key};

pub(super) struct Screen {
    /// Its destructor panics after a hang-up, when it cannot write to standard error.
    terminal: ManuallyDrop<Terminal<TermionBackend<Stdout>>>,
    saved: Termios,
    input: Vec<u8>,
}

impl Screen {
    pub(super) fn enter() -> io::Result<Self> {
        let backend = TermionBackend::new(io::stdout());
        let terminal = Terminal::new(backend)?;
        let terminal = ManuallyDrop::new(terminal);
        let saved = tcgetattr(stdin())?;
        let this = Self { terminal, saved, input: Vec::new() };

        let mut raw = this.saved.clone();
        raw.make_raw();
        // Keep ^C and ^Z as signals.
        raw.local_modes |= LocalModes::ISIG;
        tcsetattr(stdin(), OptionalActions::Now, &raw)?;

        write!(io::stdout(), "{}{}", screen::ToAlternateScreen, clear::All)?;
        Ok(this)
    }

    pub(super) fn draw(&mut self, render: impl FnOnce(&mut Frame<'_>)) -> io::Result<()> {
        self.terminal.draw(render)?;
        Ok(())
    }

    /// Returns the keys typed since the last call, without blocking.
    pub(super) fn keys(&mut self) -> io::Result<Vec<Key>> {
        let unread = rustix::io::ioctl_fionread(stdin())?;
        let is_idle = unread == 0;
        if !is_idle {
            let mut buffer = [0; 64];
            let length = rustix::io::read(stdin(), &mut buffer)?;
            self.input.extend(&buffer[..length]);
        }
        Ok(keys::decode(&mut self.input, is_idle))
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.saved);
        let _ = write!(io::stdout(), "{}{}", screen::ToMainScreen, cursor::Show);
        let _ = io::stdout().flush();
    }
}
