//! The commands about the history of keys.

pub(super) mod compact;
pub(super) mod history;
pub(super) mod undo;
