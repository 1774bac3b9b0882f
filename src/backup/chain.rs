//! Backup chains: a full backup, and change files that are never rewritten (ADR 0062).
//!
//! To restore a chain, `times` turns a time into a revision, `choice` picks the chain, `replay` reads its changes in order,
//! and `merge` sorts them by key and combines them with the full backup into an ordinary backup.
//!
//! # Invariants
//! - A merge uses the files of one chain only, and ends before anything is sent to a cluster.
//! - A merge never stops short of the requested time or revision without an error.

mod base;
mod changes;
mod check;
mod choice;
mod directory;
mod listing;
pub mod mark;
mod merge;
mod name;
mod replay;
mod target;
mod timeline;
mod times;
mod users;

pub use self::changes::{Entry, Query, changes};
pub use self::check::{Checked, Report, check};
pub use self::choice::open;
pub use self::directory::is_chain;
pub use self::listing::{Chain, list, list_one};
pub use self::merge::Part;
pub use self::name::{ChangeFile, PREFIX, base_name, is_name, stem};
pub use self::replay::Change;
pub use self::target::Target;
pub use self::timeline::{Hole, holes};
pub use self::times::revision_at;
