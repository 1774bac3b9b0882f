//! The singleton rows of [`Table::Meta`]: revisions, session counters, the applied log position and the
//! progress of restores.
//!
//! The revisions and counters share one row, called the head. It is read once before a batch of log entries
//! is applied, and written once afterwards. This batching does not affect the result: the tables end up the
//! same however the entries are divided into batches.

use aspen_model::{BackupTotals, KvError, NodeId, RestoreId, RestoreReport, Revision};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::encoding;
use super::encoding::ChangeId;
use super::error::StateError;
use super::table::Table;
use super::tables::{TableWriter, Tables};
use crate::types::{LogId, SnapshotMeta, StoredMembership};

// The keys of rows in [`Table::Meta`]. They must stay stable.
pub(crate) const HEAD: &[u8] = b"head";
const APPLIED: &[u8] = b"applied";
pub(crate) const PURGED: &[u8] = b"purged";
pub(crate) const RESTORING: &[u8] = b"restoring";
const RESTORED: &[u8] = b"restored";
const STAGED_CATALOG: &[u8] = b"restoring_catalog";
const RESTORED_CATALOG: &[u8] = b"restored_catalog";
pub(crate) const MEMBERSHIP: &[u8] = b"membership";
const HIGHEST_ID: &[u8] = b"highest_node_id";

/// The range of revisions that can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Revisions {
    /// The newest revision.
    pub(crate) current: Revision,
    /// The oldest revision that can be read.
    pub(crate) compacted: Revision,
}

impl Revisions {
    /// Refuses a revision that is compacted or in the future.
    pub(crate) fn ensure_readable(self, requested: Revision) -> Result<(), KvError> {
        let Self { current, compacted } = self;
        if requested > current {
            return Err(KvError::FutureRevision { requested, current });
        }
        if requested < compacted { Err(KvError::Compacted { requested, compacted }) } else { Ok(()) }
    }
}

impl Default for Revisions {
    /// An empty store is at revision 1 and has compacted nothing, as in etcd.
    fn default() -> Self {
        Self { current: Revision(1), compacted: Revision(0) }
    }
}

/// Counters for the table of client sessions. A session remembers the reply to its last write, so that a
/// retry is not applied twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionTotals {
    /// The number of stored sessions.
    pub(crate) count: u64,
    /// The total length of the sessions' encoded replies.
    pub(crate) reply_bytes: u64,
    /// Sessions that began before this revision may have been evicted from the session table. Each write
    /// carries `since`, a revision that its client saw before first sending it. If a write's session is
    /// unknown and its `since` is below this revision, the write is refused, because it may already have been
    /// applied.
    pub(crate) forgotten: Revision,
    /// The next value of the counter that orders sessions by their last use.
    pub(crate) next_stamp: u64,
    /// No session has a stamp below this one. A stamp is the counter value that a session got at its last
    /// use. The search for the least recently used session begins here, and so skips removed rows.
    pub(crate) first_stamp: u64,
}

/// The store-wide revisions and counters, which are stored together in one row and are updated as requests
/// are applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) revisions: Revisions,
    /// The number of keys that exist at the newest revision.
    pub(crate) keys: u64,
    /// The number of leases that have not ended.
    pub(crate) leases: u64,
    pub(crate) sessions: SessionTotals,
    pub(crate) auth: AuthMark,
}

/// Whether authentication is on, and how often users and roles were changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthMark {
    /// A counter that rises with each change to a user, role or client, and each time authentication is
    /// turned on or off.
    pub revision: u64,
    /// Whether authentication is on.
    pub is_enabled: bool,
}

impl Head {
    pub(crate) fn load(tables: &Tables) -> Result<Self, StateError> {
        load(tables, HEAD)
    }

    pub(crate) fn store(&self, tables: &mut TableWriter) {
        store(tables, HEAD, self);
    }
}

/// The restore that is in progress. Its keys are in [`Table::StagedKeys`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restoring {
    pub(crate) id: RestoreId,
    /// The revision that the backup holds.
    pub(crate) backup_revision: Revision,
    /// The revision at which the restored keys will appear.
    pub(crate) revision: Revision,
    /// Whether the restore may replace keys that the store already has.
    pub(crate) replace: bool,
    /// The counts and the checksum of the backup's chunks that were received so far.
    pub(crate) staged: BackupTotals,
    /// The number of leases that the restore has received so far.
    pub(crate) staged_leases: u64,
    /// The last key that the restore has received; empty if there is none.
    pub(crate) last_key: Bytes,
}

/// The last committed restore, which is kept to recognize a retry of its commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restored {
    pub(crate) id: RestoreId,
    /// The revision at which the restored keys appeared.
    pub(crate) revision: Revision,
}

/// The part of a running restore's state that concerns revision numbers and authentication. The leases,
/// users, roles and clients that it has received are staged in other rows until it commits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StagedCatalog {
    /// Set if the restored keys will keep the revisions that they have in the backup. The value is this
    /// store's revision when that was decided. The restore's commit is refused if the store's revision has
    /// changed since.
    pub(crate) keeps_after: Option<Revision>,
    /// Whether any restored key could not keep the `mod_revision` that it has in the backup.
    pub(crate) has_renumbered: bool,
    /// The secret for authenticating tokens that takes effect when the restore commits. It is empty unless
    /// the restore turns authentication on.
    pub(crate) token_key: Bytes,
}

/// The result of the last restore that had a catalog, which is a backup's leases, users, roles and clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RestoredCatalog {
    pub(crate) id: RestoreId,
    /// The report that was returned when the restore committed.
    pub(crate) report: RestoreReport,
    /// The progress of the import from another store that this restore belongs to. It is set only if the
    /// restore was asked to keep the source store's revision numbers.
    pub(crate) import: Option<Import>,
}

/// The progress of an import, which restores another store's keys and then copies its later changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Import {
    /// The revision at which the import's initial restore committed. This store's history lacks any deletions
    /// that the source store made in that revision.
    pub(crate) committed_at: Revision,
    /// The number of import requests applied since the initial restore. Each one copies later changes of the
    /// source store.
    pub(crate) steps: u64,
    /// The last imported revision of the source store, or `None` once this store's revision numbers have
    /// diverged from the source's.
    pub(crate) kept_up_to: Option<Revision>,
}

pub(crate) fn load_staged_catalog(tables: &Tables) -> Result<Option<StagedCatalog>, StateError> {
    load(tables, STAGED_CATALOG)
}

pub(crate) fn store_staged_catalog(tables: &mut TableWriter, staged: Option<&StagedCatalog>) {
    match staged {
        Some(_) => store(tables, STAGED_CATALOG, &staged),
        None => tables.remove(Table::Meta, STAGED_CATALOG),
    }
}

pub(crate) fn load_restored_catalog(tables: &Tables) -> Result<Option<RestoredCatalog>, StateError> {
    load(tables, RESTORED_CATALOG)
}

pub(crate) fn store_restored_catalog(tables: &mut TableWriter, restored: &RestoredCatalog) {
    store(tables, RESTORED_CATALOG, &Some(restored));
}

/// Whether the last restore with a catalog was an import of another store's keys, and was committed at
/// `revision`. If so, the history may lack some changes of that revision.
pub(crate) fn is_imported_at(tables: &Tables, revision: Revision) -> Result<bool, StateError> {
    let import = load_restored_catalog(tables)?.and_then(|restored| restored.import);
    Ok(import.is_some_and(|import| import.committed_at == revision))
}

/// The restore that is in progress, if one is.
pub(crate) fn load_restoring(tables: &Tables) -> Result<Option<Restoring>, StateError> {
    load(tables, RESTORING)
}

/// Records the restore that is in progress, or removes that record if `restoring` is `None`.
pub(crate) fn store_restoring(tables: &mut TableWriter, restoring: Option<&Restoring>) {
    match restoring {
        Some(_) => store(tables, RESTORING, &restoring),
        None => tables.remove(Table::Meta, RESTORING),
    }
}

/// The last committed restore, if there is one.
pub(crate) fn load_restored(tables: &Tables) -> Result<Option<Restored>, StateError> {
    load(tables, RESTORED)
}

/// Records the last committed restore.
pub(crate) fn store_restored(tables: &mut TableWriter, restored: Restored) {
    store(tables, RESTORED, &Some(restored));
}

/// The ID of the last applied log entry, or `None` if none was applied.
pub(crate) fn load_applied(tables: &Tables) -> Result<Option<LogId>, StateError> {
    load(tables, APPLIED)
}

/// Records the ID of the last applied log entry.
pub(crate) fn store_applied(tables: &mut TableWriter, applied: LogId) {
    store(tables, APPLIED, &Some(applied));
}

/// Returns how far the deletion of compacted history has progressed. Every old version of a key that was
/// overwritten by the returned change, or by an earlier one, is gone from the tables.
pub(crate) fn load_purged(tables: &Tables) -> Result<Option<ChangeId>, StateError> {
    load(tables, PURGED)
}

/// Records how far the deletion of compacted history has progressed. Every old version of a key that was
/// overwritten by the change `purged`, or by an earlier one, is gone from the tables.
pub(crate) fn store_purged(tables: &mut TableWriter, purged: ChangeId) {
    store(tables, PURGED, &Some(purged));
}

/// Reads the last Raft membership that was applied to the state.
pub(crate) fn load_membership(tables: &Tables) -> Result<StoredMembership, StateError> {
    load(tables, MEMBERSHIP)
}

/// Records the last Raft membership that was applied to the state.
pub(crate) fn store_membership(tables: &mut TableWriter, membership: &StoredMembership) {
    store(tables, MEMBERSHIP, membership);
}

/// Reads the highest node ID that the cluster has ever assigned, or that any member has had.
pub(crate) fn load_highest_id(tables: &Tables) -> Result<NodeId, StateError> {
    load(tables, HIGHEST_ID)
}

/// Records the highest node ID that the cluster has ever assigned, or that any member has had.
pub(crate) fn store_highest_id(tables: &mut TableWriter, node_id: NodeId) {
    store(tables, HIGHEST_ID, &node_id);
}

/// The metadata for a snapshot of this state: its last log ID and its membership.
pub(crate) fn snapshot_meta(tables: &Tables) -> Result<SnapshotMeta, StateError> {
    Ok(SnapshotMeta { last_log_id: load_applied(tables)?, last_membership: load_membership(tables)? })
}

pub(crate) fn load<T: Default + DeserializeOwned>(tables: &Tables, name: &[u8]) -> Result<T, StateError> {
    match tables.get(Table::Meta, name)? {
        Some(sealed) => Ok(encoding::verify_and_decode(Table::Meta, name, &sealed)?.0),
        None => Ok(T::default()),
    }
}

fn store<T: Serialize>(tables: &mut TableWriter, name: &[u8], fact: &T) {
    tables.put_header(Table::Meta, name, fact);
}
