//! What macOS needs besides the portable implementation.

mod sys;

pub(super) use self::sys::edit_command_line;
