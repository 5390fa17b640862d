//! The state of the user interface, and the effect of each key.

use std::time::Instant;

use fencelock::{
    LockName,
    admin::{DetailsView, HolderView},
    store::Capabilities,
};

use super::actions::{Action, Request};
use super::keys::Key;
use super::locks::{Locks, Sort};

pub(super) struct App {
    pub(super) store: String,
    pub(super) capabilities: Capabilities,
    pub(super) locks: Locks,
    /// Whether the first scan has finished.
    pub(super) is_complete: bool,
    pub(super) scan_error: Option<String>,
    pub(super) read_error: Option<String>,
    /// The result of an action, shown until the next key.
    pub(super) message: Option<String>,
    pub(super) mode: Mode,
    pub(super) filter: String,
    pub(super) sort: Sort,
    /// The index of the selected row. Drawing moves it to `selected`, or clamps it.
    pub(super) cursor: usize,
    /// The index of the first visible row.
    pub(super) offset: usize,
    /// The selected lock and its holder, as last drawn.
    pub(super) selected: Option<(LockName, HolderView)>,
    /// The names in the last frame.
    pub(super) visible: Vec<LockName>,
    /// The last details that were read. The user may have opened another lock during that read.
    pub(super) details: Option<Details>,
}

/// The waiters and all the holders of one lock, which a scan does not report.
pub(super) struct Details {
    pub(super) name: LockName,
    pub(super) view: DetailsView,
    pub(super) read_at: Instant,
}

pub(super) enum Mode {
    Table,
    Filter,
    Details { name: LockName, scroll: u16 },
    Confirm(Box<Request>),
}

pub(super) enum Effect {
    Quit,
    Apply(Box<Request>),
}

impl App {
    pub(super) fn new(store: String, capabilities: Capabilities) -> Self {
        Self {
            store,
            capabilities,
            locks: Locks::default(),
            is_complete: false,
            scan_error: None,
            read_error: None,
            message: None,
            mode: Mode::Table,
            filter: String::new(),
            sort: Sort::Name,
            cursor: 0,
            offset: 0,
            selected: None,
            visible: Vec::new(),
            details: None,
        }
    }

    pub(super) fn details_of(&self, name: &LockName) -> Option<&Details> {
        self.details.as_ref().filter(|details| details.name == *name)
    }

    pub(super) fn press(&mut self, key: Key) -> Option<Effect> {
        self.message = None;

        // A key returns to the table, unless its arm sets another mode.
        let mode = std::mem::replace(&mut self.mode, Mode::Table);
        match (mode, key) {
            (Mode::Confirm(request), Key::Char('y')) => return Some(Effect::Apply(request)),
            (Mode::Confirm(_), _) => self.message = Some("Cancelled".to_owned()),
            (Mode::Filter | Mode::Table, Key::Esc) => self.filter.clear(),
            (Mode::Filter | Mode::Details { .. }, Key::Char('\n') | Key::Esc) => {}
            (Mode::Filter, _) => self.edit_filter(key),
            (_, Key::Char('q')) => return Some(Effect::Quit),
            (_, Key::Char('r')) => self.confirm(Action::Revoke),
            (_, Key::Char('x')) => self.confirm(Action::ForceRelease),
            (Mode::Details { name, scroll }, _) => {
                let scroll = match key {
                    Key::Up | Key::Char('k') => scroll.saturating_sub(1),
                    Key::Down | Key::Char('j') => scroll.saturating_add(1),
                    _ => scroll,
                };
                self.mode = Mode::Details { name, scroll };
            }
            (Mode::Table, _) => self.navigate(key),
        }
        None
    }

    fn edit_filter(&mut self, key: Key) {
        match key {
            Key::Char(character) => self.filter.push(character),
            Key::Backspace => {
                self.filter.pop();
            }
            _ => {}
        }

        self.mode = Mode::Filter;
        self.move_to(0);
    }

    fn navigate(&mut self, key: Key) {
        match key {
            Key::Up | Key::Char('k') => self.move_to(self.cursor.saturating_sub(1)),
            Key::Down | Key::Char('j') => self.move_to(self.cursor + 1),
            Key::PageUp => self.move_to(self.cursor.saturating_sub(self.visible.len())),
            Key::PageDown => self.move_to(self.cursor + self.visible.len()),
            Key::Home => self.move_to(0),
            Key::End => self.move_to(self.locks.len()),
            Key::Char('/') => self.mode = Mode::Filter,
            Key::Char('s') => {
                self.sort = self.sort.next();
                self.move_to(0);
            }
            Key::Char('\n') => {
                if let Some((name, _)) = &self.selected {
                    self.mode = Mode::Details { name: name.clone(), scroll: 0 };
                    self.details = None;
                }
            }
            _ => {}
        }
    }

    fn move_to(&mut self, row: usize) {
        self.cursor = row;
        self.selected = None;
    }

    fn confirm(&mut self, action: Action) {
        if !self.capabilities.conditional {
            let dialect = self.capabilities.dialect;
            self.message =
                Some(format!("Revoke and release are disabled in the {dialect} dialect"));
        } else if let Some((name, holder)) = self.selected.clone() {
            self.mode = Mode::Confirm(Box::new(Request { action, name, holder }));
        }
    }
}
