//! Backups: the keys, leases, users, roles and clients of one revision, in a file that outlives the cluster.
//!
//! A Raft snapshot holds all that a member needs, and its format follows the database's tables. A backup
//! holds only the users' data: no history, sessions or membership.
//!
//! A backup is written to a temporary file and sent from there, so that a slow receiver does not keep an old
//! read view of the database open. A backup is always read in chunks.

mod catalog;
pub(crate) mod changes;
pub(crate) mod compressed;
mod format;
mod older;
mod past;
mod plan;
pub(crate) mod read_ahead;
mod row;
pub(crate) mod stream;
mod writer;

pub(crate) use self::catalog::form as catalog_form;
#[cfg(test)]
pub(crate) use self::catalog::of as catalog;
pub use self::changes::{ChainId, ChangeError, ChangeReader, ChangeRow, ChangeWriter, Position};
pub use self::stream::GrowingBackup;
pub(crate) use self::stream::growing;
pub use crate::files::format::legacy_backup::is_old_chunk;
pub use format::{BackupDecoder, BackupError, BackupHeader, Decoded, PLAIN_VERSION, VERSION, etcd_padding};
pub use older::in_format;
pub use past::UNRECORDED_LEASE_TTL_S;
pub use plan::BackupPlan;
pub use row::{BackupRow, rows_of};
pub(crate) use row::{RowLimits, take_rows};
pub use writer::{BackupWriter, ChunkSteps};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use {older::write, row::take_row};
