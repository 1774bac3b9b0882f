//! The steps of a restore, each of which is a request in the Raft log, and the metadata that describes a
//! backup.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::request::Op;
use super::restore_step::Step;
use super::{
    BackupCatalog, BackupTotals, ClusterId, Event, EventType, KvError, NodeId, RestoreAbort, RestoreBegin,
    RestoreCatalog, RestoreChunk, RestoreMirror, RestoreStep, Revision, RevisionRaise, limits,
};
use crate::error::bad;
use crate::restore_id::RestoreId;

impl RestoreStep {
    fn of(id: RestoreId, step: Step) -> Self {
        Self { id: Bytes::copy_from_slice(id.0.as_bytes()), step: Some(step) }
    }

    /// Creates the step that begins to restore a backup taken at `revision`. Later steps stage the backup's
    /// data, which takes effect only when the restore is committed. This step discards any data that an
    /// earlier restore has staged.
    pub fn begin(id: RestoreId, revision: Revision, replace: bool) -> Self {
        Self::of(id, Step::Begin(RestoreBegin { revision: revision.into(), replace }))
    }

    /// Creates the step that stages one part of a backup's catalog, as split by [`BackupCatalog::parts`]. The
    /// catalog holds the backup's leases, users, roles and clients.
    pub fn catalog(id: RestoreId, part: BackupCatalog) -> Self {
        Self::of(id, Step::Catalog(RestoreCatalog { part: Some(part), token_key: Bytes::new() }))
    }

    /// Creates a step that keeps an import from another store up to date. The step applies `events`, which
    /// are changes that the source store made after its keys were copied. The restore `id` must already have
    /// committed those keys with their original revisions.
    pub fn mirror(id: RestoreId, number: u64, events: Vec<Event>) -> Self {
        Self::of(id, Step::Mirror(RestoreMirror { number, events }))
    }

    /// Creates the step that stages one chunk of the backup's keys and values.
    pub fn chunk(id: RestoreId, number: u64, checksum: u32, rows: Bytes) -> Self {
        Self::of(id, Step::Chunk(RestoreChunk { number, checksum, rows }))
    }

    /// Creates the step that replaces the store's content with the data that the restore has staged.
    pub fn commit(id: RestoreId, totals: BackupTotals) -> Self {
        Self::of(id, Step::Commit(totals))
    }

    /// Creates the step that aborts the restore `id` and discards its staged data. If `id` is `None`, the
    /// step aborts whichever restore is in progress.
    pub fn abort(id: Option<RestoreId>) -> Self {
        let id = id.map_or_else(Bytes::new, |id| Bytes::copy_from_slice(id.0.as_bytes()));
        Self { id, step: Some(Step::Abort(RestoreAbort {})) }
    }

    /// Creates the step that raises the store's revision and marks all earlier revisions as compacted,
    /// without changing any key. A restore raises the revision in the same way. Use this step after a store
    /// has lost its newest writes, so that new writes do not reuse the lost revision numbers.
    pub fn raise_revision(id: RestoreId) -> Self {
        Self::of(id, Step::RaiseRevision(RevisionRaise {}))
    }

    /// Returns the ID of the restore that this step belongs to. Returns `None` for an abort that targets
    /// whichever restore is in progress.
    pub fn restore_id(&self) -> Option<RestoreId> {
        Uuid::from_slice(&self.id).ok().map(RestoreId)
    }

    /// Whether the step is safe to retry if its outcome is unknown. Only two steps are unsafe: a `Begin`, and
    /// an `Abort` that names no restore. If another restore has begun meanwhile, retrying either of them
    /// would discard that restore's staged data.
    pub fn is_idempotent(&self) -> bool {
        self.restore_id().is_some() && !matches!(self.step, Some(Step::Begin(_)))
    }

    /// Validates the step as far as possible without reading the store or decoding the backup's rows.
    pub(super) fn validate(&self) -> Result<(), KvError> {
        let names_any = self.id.is_empty() && matches!(self.step, Some(Step::Abort(_)));
        if self.restore_id().is_none() && !names_any {
            return Err(bad(format!("the restore ID has {} bytes, but must have 16", self.id.len())));
        }
        let bad_restore = |reason| KvError::BadRestore { reason };
        match &self.step {
            None => Err(bad("the restore request has no step that this version supports".to_owned())),
            Some(Step::Begin(begin)) => ensure_reached(begin.revision.into()).map_err(bad_restore),
            Some(Step::Catalog(RestoreCatalog { part: None, .. })) => {
                Err(bad("the restore request has no catalog".to_owned()))
            }
            Some(Step::Catalog(RestoreCatalog { part: Some(part), token_key })) => {
                if token_key.len() != if part.auth_enabled { 32 } else { 0 } {
                    return Err(bad("the restore request has no valid token key".to_owned()));
                }
                part.validate().map_err(bad_restore)
            }
            Some(Step::Mirror(mirror)) => mirror.events.iter().try_for_each(check_event).map_err(bad_restore),
            Some(Step::Chunk(_) | Step::Commit(_) | Step::Abort(_) | Step::RaiseRevision(_)) => Ok(()),
        }
    }
}

/// Checks that an imported change is plausible: it has a key and a known type, and its size, revisions and
/// version are within valid limits.
fn check_event(event: &Event) -> Result<(), String> {
    let (Ok(kind), Some(kv)) = (EventType::try_from(event.r#type), &event.kv) else {
        return Err("an event has no key, or an unknown type".to_owned());
    };
    let bytes = kv.key.len() + kv.value.len();
    if kv.key.is_empty() || bytes > limits::REQUEST_CEILING_BYTES {
        return Err(format!("an event has a key of {} bytes, and {bytes} with its value", kv.key.len()));
    }
    let reachable = 1..=limits::BACKUP_REVISION_MAX.cast_signed();
    let is_history = (1..=kv.mod_revision).contains(&kv.create_revision) && reachable.contains(&kv.version);
    if reachable.contains(&kv.mod_revision) && (kind == EventType::Delete || is_history) {
        return Ok(());
    }
    Err(format!("the event at revision {} has an invalid revision or version", kv.mod_revision))
}

impl From<RestoreStep> for Op {
    fn from(step: RestoreStep) -> Self {
        Self::Restore(step)
    }
}

/// Checks that a backup's revision is at most `BACKUP_REVISION_MAX`. No real store reaches a higher one.
pub fn ensure_reached(revision: Revision) -> Result<(), String> {
    let max = limits::BACKUP_REVISION_MAX;
    if revision.0 <= max {
        return Ok(());
    }
    Err(format!("the backup's revision {revision} exceeds the maximum of {max}"))
}

/// Where and when a backup was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupOrigin {
    /// The cluster that was backed up.
    pub cluster_id: Option<ClusterId>,
    /// The member that made the backup.
    pub node_id: NodeId,
    /// When the backup was made, in milliseconds since 1970, by the clock of the member that made it.
    pub created_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Request;

    #[test]
    fn restore_of_a_revision_that_no_store_comes_to_is_refused_before_the_log() {
        let begin =
            |revision| Request::new(RestoreStep::begin(RestoreId::random(), Revision(revision), true));
        assert_eq!(begin(limits::BACKUP_REVISION_MAX).validate(), Ok(()));
        assert_eq!(begin(limits::BACKUP_REVISION_MAX + 1).validate().unwrap_err().code(), "bad_restore");
    }

    #[test]
    fn no_step_is_sent_again_that_could_end_another_restore() {
        let id = RestoreId::random();
        for (step, is_idempotent) in [
            (RestoreStep::begin(id, Revision(7), true), false),
            (RestoreStep::abort(None), false),
            (RestoreStep::abort(Some(id)), true),
            (RestoreStep::chunk(id, 0, 0, Bytes::new()), true),
            (RestoreStep::commit(id, BackupTotals::default()), true),
            (RestoreStep::raise_revision(id), true),
        ] {
            assert_eq!(Request::new(step.clone()).is_idempotent(), is_idempotent, "{step:?}");
        }
    }

    #[test]
    fn catalogs_and_mirrored_changes_need_version_3_under_any_rules() {
        let id = RestoreId::random();
        for step in
            [RestoreStep::catalog(id, BackupCatalog::default()), RestoreStep::mirror(id, 0, Vec::new())]
        {
            let request = Request { follows_version_2: true, ..Request::new(step) };
            assert_eq!((request.validate(), request.needs()), (Ok(()), crate::ClusterVersion::THIRD));
        }
    }

    #[test]
    fn only_an_abort_may_name_no_restore() {
        assert_eq!(Request::new(RestoreStep::abort(None)).validate(), Ok(()));
        let nameless = RestoreStep { id: Bytes::new(), ..RestoreStep::raise_revision(RestoreId::random()) };
        assert_eq!(Request::new(nameless).validate().unwrap_err().code(), "bad_request");
    }
}
