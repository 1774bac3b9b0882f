//! The second control backend: a table in the replicated SQLite of Hiqlite.
//!
//! For those who want SQL beside their keys, or run Hiqlite already. The process is a node of the Hiqlite
//! cluster itself (embedded) or a client of one (remote); [`Link`] hides which. Both interfaces of
//! [`aspen_raft::backend`] stand on it: [`HiqliteStore`] and [`HiqliteCluster`]. What the backend cannot
//! do is answered with `unsupported_by_backend`, by name; `docs/backends.md` lists it.
//!
//! # Invariants
//! * Each read and write ends within [`aspen_model::limits::REQUEST_TIMEOUT_MS`], each change of the membership
//!   within [`aspen_model::limits::MEMBERSHIP_TIMEOUT_MS`], whatever Hiqlite does meanwhile.
//! * A write is one SQL statement, so it is applied whole or not at all.
//! * Keys and values are parameters and never part of a statement's text.

mod cluster;
mod connection;
mod evaluate;
mod management;
mod member;
mod query;
mod raft_metrics;
mod schema;
mod statement;
mod store;
#[cfg(test)]
mod tests;
pub mod ticket;

pub use self::connection::{Link, REFRESH_TIMEOUT_MS, Stage};
pub use self::raft_metrics::{QUORUM_LOST_AFTER_MS, View};
pub use cluster::{Founding, HiqliteCluster};
pub use management::{CallError, Management, PING_TIMEOUT_MS};
pub use member::{MemberError, Membership};
pub use store::HiqliteStore;

use aspen_model::KvError;

/// The backend's name, in errors and settings.
pub const BACKEND: &str = "hiqlite";

/// What this backend has no way to do.
fn unsupported(operation: &str) -> KvError {
    KvError::UnsupportedByBackend { backend: BACKEND.to_owned(), operation: operation.to_owned() }
}
