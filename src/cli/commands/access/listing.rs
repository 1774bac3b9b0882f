//! The output that `aspen user` and `aspen role` share.

use crate::failure::{Exit, Failure};
use crate::terminal::{Terminal, readable};

pub(super) fn list(terminal: &mut Terminal<'_>, names: &[String], if_empty: &str) -> Result<Exit, Failure> {
    if terminal.is_json() {
        terminal.json(&names)?;
    } else if names.is_empty() {
        terminal.note(if_empty);
    } else {
        names.iter().try_for_each(|name| terminal.line(&readable(name.as_bytes())))?;
    }
    Ok(Exit::Done)
}

pub(super) fn confirm(terminal: &mut Terminal<'_>, done: &str) -> Result<Exit, Failure> {
    terminal.result(&serde_json::json!({ "done": true }), done)?;
    Ok(Exit::Done)
}
