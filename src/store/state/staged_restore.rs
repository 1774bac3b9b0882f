//! Reads the progress of an unfinished restore or import.

use aspen_model::RestoreId;

use super::reader::StateReader;
use super::store::ReadPriority;
use crate::mvcc::error::StateError;
use crate::mvcc::{audit, head};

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

impl StagedRestore {
    /// The audit log's action for a catalog that enables authentication. The record's detail is the restore's
    /// ID. Nodes search the audit log for both, so they must stay stable.
    pub const AUTH_ACTION: &str = "restore authentication";
}

impl StateReader {
    /// Returns whether the restore `id` is in progress and would not enable authentication, although it was
    /// sent a catalog that does. Only the audit log remembers a catalog that an abort or another restore has
    /// discarded.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn has_restore_lost_auth(&self, id: RestoreId) -> Result<bool, StateError> {
        let read = self.state.read_on_pool(ReadPriority::Last, move |tables, _| {
            let is_staged = head::load_restoring(tables)?.is_some_and(|restoring| restoring.id == id);
            let has_auth =
                head::load_staged_catalog(tables)?.is_some_and(|catalog| !catalog.token_key.is_empty());
            Ok(is_staged
                && !has_auth
                && audit::contains(tables, StagedRestore::AUTH_ACTION, &id.to_string())?)
        });
        read.await
    }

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
