//! Backup chains: a full backup, and change files that are never rewritten (ADR 0062).
//!
//! To restore a chain, `choice` picks it, `replay` reads its changes in order, `sort` orders them by key, and `merge`
//! combines them with the full backup into an ordinary backup.
//!
//! # Invariants
//! - A merge uses the files of one chain only, and ends before anything is sent to a cluster.
//! - A merge never stops short of the requested time or revision without an error.

mod base;
mod check;
mod choice;
mod directory;
mod listing;
mod merge;
mod name;
mod replay;

pub use self::check::{Report, check};
pub use self::choice::open;
pub use self::directory::is_chain;
pub use self::listing::{Chain, list};
pub use self::name::{ChangeFile, PREFIX, base_name, is_name, stem};
pub use self::replay::Target;
