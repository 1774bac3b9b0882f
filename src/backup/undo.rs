//! Restores selected keys in the cluster with ordinary writes. Their values come from a source, such as a
//! backup. `aspen undo` is a special case, which reverts the changes of some revisions.
//!
//! The module `rules` decides what happens to one key, `plan` collects those decisions, and `writer` carries
//! them out.
//!
//! # Invariants
//!
//! - Nothing is written before the source has been read to its end. A corrupt backup therefore changes
//!   nothing, and a compaction cannot stop a restore halfway.
//! - A value that a client writes after the command has begun to read the cluster's keys is never overwritten
//!   or deleted.
//! - An import that demands a plan treats each value that was written after the dry run in the same way, and
//!   then fails.
//! - An undo skips each key that a later revision has changed again. Optionally, it fails instead. If the
//!   undo fits into one transaction, such a failure writes nothing at all.
//! - An undo by author also skips a key that another or an unknown author has written after the first undone
//!   change of it, even inside the range. If it may skip keys, it takes back the author's changes after the
//!   last such write instead, and reports the key as partly undone.
//! - Unless the user asks for it, an undo writes no key that has a lease or would get one. Such a key may be
//!   a lock. A restore likewise writes no key that has a lease.
//! - A key that had a lease is restored only with that same lease. An expired or revoked lease is granted
//!   again only if the user asks for that.

mod deletions;
mod leases;
pub mod period;
mod plan;
mod plan_id;
mod revisions;
mod rules;
mod undone;
mod writer;

pub use self::deletions::Deletions;
pub use self::plan::{Change, Plan, Tally};
pub use self::plan_id::PlanId;
pub use self::revisions::Revisions;
pub use self::rules::{Action, Basis, Rules};
pub use self::undone::{AuthoredChanges, Extent, LastChanges, PastWrite};
pub use self::writer::Writer;
pub(crate) use self::writer::is_too_large;
