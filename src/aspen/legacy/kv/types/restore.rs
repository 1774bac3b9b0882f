//! The steps of a restore.

use aspen_model::{BackupTotals, RestoreId, Revision, signed};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// One step of replacing all keys by those of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreStep {
    /// Starts a restore of a backup that was made at `revision`.
    Begin { id: RestoreId, revision: Revision, replace: bool },
    /// Stages one chunk of the backup.
    Chunk { id: RestoreId, number: u64, checksum: u32, rows: Bytes },
    /// Replaces the keys by the staged ones.
    Commit { id: RestoreId, totals: BackupTotals },
    /// Drops the staged keys of this restore, or of any.
    Abort { id: Option<RestoreId> },
    /// Raises the revision past that of the backup.
    MoveOn { id: RestoreId },
}

impl From<&RestoreStep> for aspen_model::RestoreStep {
    fn from(step: &RestoreStep) -> Self {
        match step.clone() {
            RestoreStep::Begin { id, revision, replace } => {
                Self::begin(id, signed(revision.0).into(), replace)
            }
            RestoreStep::Chunk { id, number, checksum, rows } => Self::chunk(id, number, checksum, rows),
            RestoreStep::Commit { id, totals } => Self::commit(id, totals),
            RestoreStep::Abort { id } => Self::abort(id),
            RestoreStep::MoveOn { id } => Self::raise_revision(id),
        }
    }
}
