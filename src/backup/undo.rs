//! Restores selected keys of the cluster from a source of rows, such as a backup, with ordinary writes.
//!
//! `rules` decides about one key, `plan` collects those decisions, and `writer` carries them out.
//!
//! # Invariants
//! - Nothing is written before the source has been read to its end. A corrupt backup therefore changes nothing, and a
//!   compaction cannot stop a restore halfway.
//! - A value that a client writes after the command has begun is never overwritten or deleted.
//! - An undo writes only keys that no later revision has changed. If it refuses changed keys and fits into
//!   one write, it writes nothing once one of them has changed.
//! - No key is written without the lease that it had, and a lease is granted only on request.

mod deletions;
mod leases;
mod plan;
mod revisions;
mod rules;
mod writer;

pub use self::deletions::Deletions;
pub use self::plan::{Change, Plan, Tally};
pub use self::revisions::{LastChanges, Revisions};
pub use self::rules::{Action, Basis, Rules};
pub use self::writer::Writer;
pub(crate) use self::writer::is_too_large;
