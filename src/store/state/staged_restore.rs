//! Reads the progress of an unfinished restore or import.

use aspen_model::RestoreId;

use super::reader::StateReader;
use super::store::ReadPriority;
use crate::mvcc::error::StateError;
use crate::mvcc::head;

/// A restore or an import that has begun, and is neither committed nor aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StagedRestore {
    /// The restore's ID, which each of its requests carries.
    pub id: RestoreId,
    /// The number of keys that the restore has stored so far. Clients see them only after its commit.
    pub keys: u64,
    /// The number of leases that the restore has stored so far. They take effect only at its commit.
    pub leases: u64,
}

impl StateReader {
    /// The restore in progress, as of the newest applied state.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn staged_restore(&self) -> Result<Option<StagedRestore>, StateError> {
        let found =
            self.state.read_on_pool(ReadPriority::Last, |tables, _| head::load_restoring(tables)).await?;
        Ok(found.map(|found| StagedRestore {
            id: found.id,
            keys: found.staged.keys,
            leases: found.staged_leases,
        }))
    }
}
