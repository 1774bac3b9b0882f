//! etcd's snapshot files, as `etcdctl snapshot save` stores them: a bbolt database, followed by its SHA-256.
//!
//! `bolt` reads and writes the database's pages, and `buckets` says what etcd keeps in them. `writer` makes such a
//! database of a state. `reader` converts a snapshot into a [backup](super::backup), so there is one way to restore.
//!
//! # Invariants
//! - Memory does not grow with the number or the size of the keys, in either direction.
//! - A store that needs credentials still needs them after a conversion.

mod bolt;
mod buckets;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzz;
mod index;
mod reader;
mod writer;

pub use self::error::ReadError;
pub use self::reader::{Converted, START_BYTES, is_snapshot, to_backup};
pub use self::writer::Export;

#[cfg(test)]
mod tests;
