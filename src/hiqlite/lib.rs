//! An alternative storage backend, which keeps the keys in a table of Hiqlite's replicated SQLite.
//!
//! It is for users who want SQL beside their keys, or who already run Hiqlite. The process is either a node
//! of the Hiqlite cluster (embedded) or a client of one (remote), and [`Link`] hides the difference.
//! [`HiqliteStore`] and [`HiqliteCluster`] implement the two interfaces of [`aspen_raft::backend`] on top of
//! `Link`. A request that the backend cannot serve fails with `unsupported_by_backend`, which names the
//! missing feature. `docs/backends.md` lists these features.
//!
//! # Invariants
//!
//! * A read or write waits for Hiqlite for at most [`aspen_model::limits::REQUEST_TIMEOUT_MS`], and a
//!   membership change for at most [`aspen_model::limits::MEMBERSHIP_TIMEOUT_MS`], whatever Hiqlite does
//!   meanwhile.
//! * A write is one SQL statement, so it is applied completely or not at all.
//! * Keys and values are passed as parameters, and are never part of a statement's text.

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
pub use cluster::{BootstrapPolicy, HiqliteCluster};
pub use management::{CallError, Management, PING_TIMEOUT_MS};
pub use member::{MemberError, Membership};
pub use store::HiqliteStore;

use aspen_model::KvError;

/// The backend's name, in errors and settings.
pub const BACKEND: &str = "hiqlite";

/// Returns the error for an operation that this backend does not support.
fn unsupported(operation: &str) -> KvError {
    KvError::UnsupportedByBackend { backend: BACKEND.to_owned(), operation: operation.to_owned() }
}
