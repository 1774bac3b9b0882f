//! Batches of log entries: taken from openraft's stream, and applied together.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};

use aspen_model::request::Op;
use aspen_model::restore_step::Step;
use aspen_model::{ClusterVersion, Revision, admission};
use futures::{FutureExt, Stream, StreamExt};
use openraft::EntryPayload;
use openraft::storage::{ApplyResponder, EntryResponder};
use prost::Message;
use tokio::sync::Notify;

use super::awaited_writes::{AwaitedWrites, Responder};
use super::{Applier, ApplierSavepoint, legacy};
use crate::apply::lease_clock::LeaseChange;
use crate::mvcc::error::StateError;
use crate::mvcc::head::{self, AuthMark, Head};
use crate::mvcc::lineage::{self, Fingerprint, Lineage};
use crate::mvcc::logged::{LoggedRequest, Operation};
use crate::mvcc::sessions::Answer;
use crate::mvcc::tables::{TableWriter, Tables};
use crate::mvcc::{admissions, encoding};
use crate::runtime;
use crate::types::{Applied, Entry, LogId, StoredMembership, TypeConfig};

/// The most entries that are applied together.
pub(crate) const APPLY_BATCH_MAX_ENTRIES: usize = 4_096;

/// A batch is full once its requests have this many bytes, counted before compression.
pub(crate) const APPLY_BATCH_MAX_BYTES: usize = 8 * 1024 * 1024;

/// A batch is full once its transactions have this many operations. The limit in bytes is not enough, because
/// a decoded operation can take a hundred times its encoded length.
const APPLY_BATCH_MAX_OPERATIONS: usize = 16_384;

/// Maximum number of transaction operations in a batch that is applied directly in the async task. A batch
/// with more is applied on a blocking thread. Applying this many takes a few milliseconds.
pub(crate) const IN_TASK_MAX_OPERATIONS: usize = 2_048;

/// Once a batch's replies reach this many bytes, they are sent before the batch's remaining entries are
/// applied.
const REPLIES_MAX_BYTES: usize = 8 * 1024 * 1024;

/// A log entry with its request decoded.
pub(crate) struct BatchEntry {
    pub(crate) log_id: LogId,
    pub(crate) payload: BatchPayload,
    fingerprint: Fingerprint,
    /// Whether a task waits for the reply.
    is_awaited: bool,
}

impl BatchEntry {
    /// Creates an entry that is marked as awaited by a task, so that its reply is kept when it is applied.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn awaited(log_id: LogId, payload: BatchPayload) -> Self {
        let fingerprint = Fingerprint::of(&Entry { log_id, payload: EntryPayload::Blank });
        Self { log_id, payload, fingerprint, is_awaited: true }
    }

    /// Whether the entry may change who has access to the cluster: the admission records of nodes, the users
    /// or the roles.
    pub(crate) fn may_change_access(&self) -> bool {
        match &self.payload {
            BatchPayload::Blank => false,
            BatchPayload::Request(logged) => match logged.operation() {
                Operation::Released(Op::Restore(step)) => matches!(step.step, Some(Step::Commit(_))),
                Operation::Released(Op::Noop(_)) => !logged.trailer.declared.is_empty(),
                Operation::Released(op) => matches!(op, Op::Admission(_) | Op::Auth(_)),
                Operation::RotateToken(_) | Operation::ChangeRights(_) => true,
            },
            BatchPayload::Legacy(_) | BatchPayload::Membership(_) => true,
        }
    }

    fn raises_version(&self) -> bool {
        let BatchPayload::Request(LoggedRequest { request, .. }) = &self.payload else { return false };
        matches!(&request.op, Some(Op::Admission(admission)) if matches!(admission.op, Some(admission::Op::RaiseVersion(_))))
    }
}

/// What an entry holds.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly every entry is a request, and a box would cost an allocation"
)]
pub(crate) enum BatchPayload {
    Blank,
    Request(LoggedRequest),
    /// A command that release 0.1.0 logged.
    Legacy(legacy::Command),
    Membership(StoredMembership),
}

impl BatchPayload {
    /// The request's length before compression, or zero if nothing is compressed.
    fn original_bytes(&self) -> usize {
        let Self::Request(logged) = self else { return 0 };
        u32::try_from(logged.trailer.original_bytes).unwrap_or(u32::MAX) as usize
    }

    fn author(&self) -> &[u8] {
        if let Self::Request(logged) = self { &logged.trailer.author } else { &[] }
    }

    fn decode(entry: Entry) -> Result<(Self, Fingerprint), StateError> {
        let fingerprint = Fingerprint::of(&entry);
        let payload = match entry.payload {
            EntryPayload::Blank => Self::Blank,
            EntryPayload::Normal(proposal) => match legacy::Command::decode(&proposal)? {
                Some(command) => Self::Legacy(command),
                None => Self::Request(encoding::decode_request(&proposal)?),
            },
            EntryPayload::Membership(membership) => {
                Self::Membership(StoredMembership::new(Some(entry.log_id), membership))
            }
        };
        Ok((payload, fingerprint))
    }
}

/// Entries that are applied together. A request that does not decode fails the batch before any of it
/// is applied.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) entries: Vec<BatchEntry>,
    /// One item for each entry: the responder that delivers the entry's reply, or `None` if no task waits for
    /// that reply.
    pub(crate) responders: VecDeque<Option<Responder>>,
    /// Length of the encoded requests.
    pub(crate) bytes: usize,
    /// The length of the requests before compression.
    original_bytes: usize,
    /// The number of comparisons and operations in the batch's transactions.
    pub(crate) operations: usize,
}

impl Batch {
    /// Builds the next batch: waits for one entry, then adds the entries that are already available, up to
    /// the batch limits. Returns `None` at the end of the stream.
    pub(crate) async fn next<S>(entries: &mut S) -> io::Result<Option<Self>>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin,
    {
        let mut batch = Self::default();
        let mut next = entries.next().await;
        while let Some(entry) = next {
            let (entry, responder) = entry?;
            let bytes =
                if let EntryPayload::Normal(proposal) = &entry.payload { proposal.0.len() } else { 0 };
            let decoded = if bytes <= runtime::DECODE_IN_TASK_MAX_BYTES {
                BatchPayload::decode(entry)?
            } else {
                runtime::blocking(move || BatchPayload::decode(entry)).await??
            };
            batch.bytes += bytes;
            batch.original_bytes += bytes.max(decoded.0.original_bytes());
            batch.push(decoded, responder);
            // End the batch after an entry that raises the cluster version, because this build may not
            // understand the entries after it. If it does not, the node must stop, but only after it has
            // applied the new version.
            if batch.is_full() || batch.entries.last().is_some_and(BatchEntry::raises_version) {
                break;
            }
            // Take only entries that are ready. Waiting for another entry would delay the replies to those
            // already in the batch.
            next = entries.next().now_or_never().flatten();
        }
        Ok(if batch.entries.is_empty() { None } else { Some(batch) })
    }

    /// Finds the batch's writes that this node forwarded to the leader and still waits for. Each gets a
    /// responder, which delivers its reply to the waiting task.
    pub(crate) fn respond_to(&mut self, awaited: &AwaitedWrites) {
        for (entry, responder) in self.entries.iter_mut().zip(&mut self.responders) {
            if let (BatchPayload::Request(logged), None) = (&entry.payload, &responder) {
                *responder = awaited.responder(logged.request.nonce, entry.log_id.index);
                entry.is_awaited = responder.is_some();
            }
        }
    }

    fn is_full(&self) -> bool {
        self.entries.len() >= APPLY_BATCH_MAX_ENTRIES
            || self.original_bytes >= APPLY_BATCH_MAX_BYTES
            || self.operations >= APPLY_BATCH_MAX_OPERATIONS
    }

    fn push(
        &mut self,
        (payload, fingerprint): (BatchPayload, Fingerprint),
        responder: Option<ApplyResponder<TypeConfig>>,
    ) {
        if let BatchPayload::Request(logged) = &payload
            && let Some(Op::Txn(txn)) = &logged.request.op
        {
            self.operations += txn.operation_count();
        }
        let log_id = fingerprint.log_id;
        let is_awaited = responder.is_some();
        self.entries.push(BatchEntry { log_id, payload, fingerprint, is_awaited });
        self.responders.push_back(responder.map(Responder::Raft));
    }
}

/// The result of applying a batch.
pub(crate) struct AppliedBatch {
    /// The result of each entry that was applied, in log order.
    pub(crate) results: Vec<Applied>,
    pub(crate) summary: StateSummary,
    pub(crate) leases: Vec<LeaseChange>,
}

/// Applies `entries` in order, but may stop early. The returned `results` show how many entries were applied.
/// It stops in these cases:
///
/// - The replies have reached their size limit.
/// - The changes that this call has made, and that are not on disk yet, have reached their size limit.
/// - A checkpoint of all unsaved changes may copy `copy_max_bytes` of pages.
/// - The next entry needs the disk, but `tables` is limited to memory because the caller must not block.
pub(crate) fn apply_within(
    tables: &mut TableWriter,
    entries: &[BatchEntry],
    copy_max_bytes: u64,
) -> Result<AppliedBatch, StateError> {
    tables.batch(|tables| apply_entries(tables, entries, copy_max_bytes))
}

/// Like [`apply_within`], for tables that no disk limits.
pub(crate) fn apply(tables: &mut TableWriter, entries: &[BatchEntry]) -> Result<AppliedBatch, StateError> {
    apply_within(tables, entries, u64::MAX)
}

fn apply_entries(
    tables: &mut TableWriter,
    entries: &[BatchEntry],
    copy_max_bytes: u64,
) -> Result<AppliedBatch, StateError> {
    let mut applied = head::load_applied(tables)?;
    let mut lineage = load_lineage(tables, applied)?;
    let mut results = Vec::with_capacity(entries.len());
    let mut replies_bytes = 0;
    let unsaved_max_bytes = tables.unsaved_bytes().saturating_add(tables.spill_threshold_bytes());
    let mut applier = Applier::begin(tables)?;
    for entry in entries {
        assert!(
            applied.is_none_or(|applied| applied.index < entry.log_id.index),
            "entry {} comes after the state has applied {applied:?}",
            entry.log_id
        );
        let before = applier.before();
        let revision_before = applier.head.revisions.current;
        let result = match &entry.payload {
            BatchPayload::Blank => applier.begin_term().map(|()| Applied::Nothing),
            BatchPayload::Request(logged) => {
                apply_request(&mut applier, &before, logged).map(Applied::Request)
            }
            BatchPayload::Legacy(command) => legacy::apply(&mut applier, command).map(Applied::Request),
            BatchPayload::Membership(stored) => applier.membership(stored).map(|()| Applied::Nothing),
        };
        let result = result.and_then(|result| {
            let extended = extend_lineage(applier.tables, lineage, entry)?;
            applier.end_entry(&before, entry.payload.author())?;
            lineage = extended;
            Ok(result)
        });
        match result {
            Err(StateError::NotInMemory) => {
                applier.roll_back(&before);
                break;
            }
            // A reply that no task waits for is dropped at once.
            Ok(_) if !entry.is_awaited => results.push(Applied::Nothing),
            result => {
                let result = result?;
                replies_bytes += reply_bytes(&result);
                results.push(result);
            }
        }
        assert!(applier.head.revisions.current >= revision_before, "the revision never falls");
        applied = Some(entry.log_id);
        if replies_bytes >= REPLIES_MAX_BYTES
            || applier.tables.unsaved_bytes() > unsaved_max_bytes
            || applier.tables.unsaved_copy_bytes() >= copy_max_bytes
        {
            break;
        }
    }
    // Start a new savepoint, so that the rows written below for the head (the revisions and counters) do not
    // count as part of the last request's changes.
    applier.before();
    let (head, leases) = applier.finish();
    if let Some(applied) = applied {
        head::store_applied(tables, applied);
    }
    Lineage::store(lineage, tables);
    Ok(AppliedBatch { results, summary: StateSummary::new(&head, applied), leases })
}

/// Applies a request. A large request normally moves (spills) its changes from memory to a temporary file. A
/// committed request cannot be refused, so if spilling fails, the request is rolled back and applied again
/// entirely in memory. That also leaves all free disk space for the checkpoint that will store the changes.
fn apply_request(
    applier: &mut Applier<'_>,
    before: &ApplierSavepoint,
    logged: &LoggedRequest,
) -> Result<Answer, StateError> {
    match applier.apply_logged(logged) {
        Err(error @ StateError::NotSpilled(_)) => {
            tracing::warn!(
                "{error}. It is applied in memory instead; if that gets the node killed, free disk space or give the node more memory"
            );
            applier.roll_back(before);
            applier.tables.keep_request_in_memory();
            applier.apply_logged(logged)
        }
        applied => applied,
    }
}

/// Loads the lineage (the running hash of the log) as of the last applied entry. Returns `None` below cluster
/// version 5.
///
/// The hash normally begins when the cluster version is raised to 5. If release 0.1.3 applied that raise and
/// then stopped, no hash is stored yet, so this function begins it.
fn load_lineage(tables: &mut TableWriter, applied: Option<LogId>) -> Result<Option<Lineage>, StateError> {
    let stored = Lineage::load(tables)?;
    let (None, Some(applied)) = (stored, applied) else { return Ok(stored) };
    match admissions::cluster_version(tables) {
        Ok(version) if version >= ClusterVersion::FIFTH => {
            let lineage = Lineage::begin(applied);
            lineage::add_anchor(tables, lineage.anchor)?;
            Ok(Some(lineage))
        }
        // Treat `NotInMemory` (the version cannot be read without the disk) as a version below 5.
        // `Lineage::load` above found no hash without needing the disk, so an earlier batch must have made
        // the same lookup. That batch also read the version, and would have stored a hash if the version were
        // 5 or higher.
        Ok(_) | Err(StateError::NotInMemory) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Adds an entry that was just applied to the log's running hash, and returns the new hash. Hashing begins
/// with the entry that raises the cluster version to 5. Before that, it returns `None`.
///
/// Some hashes are also stored in the state, as anchors, so that members can still compare their logs after
/// the entries are purged. An anchor is stored for the first hashed entry, and for each leader's first entry
/// and first request.
fn extend_lineage(
    tables: &mut TableWriter,
    before: Option<Lineage>,
    entry: &BatchEntry,
) -> Result<Option<Lineage>, StateError> {
    let after = match before {
        Some(before) => before.then(entry.fingerprint),
        None if entry.raises_version() && admissions::cluster_version(tables)? >= ClusterVersion::FIFTH => {
            Lineage::begin(entry.log_id)
        }
        None => return Ok(None),
    };
    if after.anchor.log_id == entry.log_id {
        lineage::add_anchor(tables, after.anchor)?;
    }
    Ok(Some(after))
}

/// Decodes and applies entries of the log, one batch at a time.
pub(crate) fn replay(tables: &mut TableWriter, entries: Vec<Entry>) -> Result<(), StateError> {
    let mut batch = Batch::default();
    for entry in entries {
        batch.push(BatchPayload::decode(entry)?, None);
        if batch.is_full() {
            apply_all(tables, &std::mem::take(&mut batch).entries)?;
        }
    }
    apply_all(tables, &batch.entries)
}

/// Applies all of `entries` and discards their replies, for which no task waits.
pub(crate) fn apply_all(tables: &mut TableWriter, entries: &[BatchEntry]) -> Result<(), StateError> {
    let mut left = entries;
    while !left.is_empty() {
        left = &left[apply(tables, left)?.results.len()..];
    }
    Ok(())
}

fn reply_bytes(result: &Applied) -> usize {
    match result {
        Applied::Request(Ok(reply)) => reply.encoded_len(),
        Applied::Request(Err(_)) | Applied::Nothing => 0,
    }
}

/// A summary of the state: its revisions, its applied index and its counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateSummary {
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
    pub(crate) applied_index: Option<u64>,
    pub(crate) auth: AuthMark,
    keys: u64,
    leases: u64,
}

impl StateSummary {
    pub(crate) fn load(tables: &Tables) -> Result<Self, StateError> {
        Ok(Self::new(&Head::load(tables)?, head::load_applied(tables)?))
    }

    fn new(head: &Head, applied: Option<LogId>) -> Self {
        Self {
            revision: head.revisions.current,
            compacted: head.revisions.compacted,
            applied_index: applied.map(|applied| applied.index),
            auth: head.auth,
            keys: head.keys,
            leases: head.leases,
        }
    }
}

/// The summary of the newest state, readable without a lock. Its fields are updated one by one, after the new
/// state has become visible to readers. So a reader may see a newer revision with an older applied index, but
/// never the reverse.
#[derive(Debug, Default)]
pub(crate) struct PublishedSummary {
    revision: AtomicU64,
    compacted: AtomicU64,
    /// The applied index plus one, or 0 if nothing is applied.
    applied: AtomicU64,
    /// Two values packed into one number. The lowest bit says whether authentication is on. The other bits
    /// hold the auth revision, which counts the changes to users and roles.
    auth: AtomicU64,
    keys: AtomicU64,
    leases: AtomicU64,
    /// Notified whenever a new summary is published.
    changed: Notify,
}

impl PublishedSummary {
    pub(crate) fn set(&self, summary: StateSummary) {
        let AuthMark { revision, is_enabled } = summary.auth;
        self.auth.store(revision * 2 + u64::from(is_enabled), Ordering::Release);
        self.keys.store(summary.keys, Ordering::Relaxed);
        self.leases.store(summary.leases, Ordering::Relaxed);
        self.compacted.store(summary.compacted.0, Ordering::Release);
        self.revision.store(summary.revision.0, Ordering::Release);
        self.applied.store(summary.applied_index.map_or(0, |index| index + 1), Ordering::Release);
        self.changed.notify_waiters();
    }

    pub(crate) fn auth(&self) -> AuthMark {
        let auth = self.auth.load(Ordering::Acquire);
        AuthMark { revision: auth / 2, is_enabled: auth % 2 == 1 }
    }

    /// Waits until an index is applied.
    pub(crate) async fn applied(&self, index: u64) {
        while self.applied_index() < Some(index) {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            if self.applied_index() < Some(index) {
                changed.await;
            }
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        Revision(self.revision.load(Ordering::Acquire))
    }

    pub(crate) fn keys(&self) -> u64 {
        self.keys.load(Ordering::Relaxed)
    }

    pub(crate) fn leases(&self) -> u64 {
        self.leases.load(Ordering::Relaxed)
    }

    pub(crate) fn compacted(&self) -> Revision {
        Revision(self.compacted.load(Ordering::Acquire))
    }

    pub(crate) fn applied_index(&self) -> Option<u64> {
        self.applied.load(Ordering::Acquire).checked_sub(1)
    }
}

#[cfg(test)]
mod tests {
    use aspen_model::{Admission, NodeId, Request};

    use super::*;
    use crate::mvcc::table::Table;

    fn entry(index: u64, request: &Request) -> Entry {
        let log_id = openraft::testing::log_id::<TypeConfig>(1, NodeId(1), index);
        Entry { log_id, payload: EntryPayload::Normal(encoding::encode_request(request).unwrap()) }
    }

    #[test]
    fn the_lineage_is_the_same_if_release_0_1_3_has_applied_the_rise_to_version_5() {
        let rise = entry(0, &Request::new(Admission::raise_version(ClusterVersion::FIFTH)));
        let (mut current, mut upgraded) = (TableWriter::default(), TableWriter::default());
        upgraded.put_header(Table::Admissions, admissions::VERSION_KEY, &ClusterVersion::FIFTH);
        head::store_applied(&mut upgraded, rise.log_id);
        replay(&mut current, vec![rise]).unwrap();
        let [current, upgraded] = [current, upgraded].map(|mut tables| {
            replay(&mut tables, vec![entry(1, &Request::put("k", "v"))]).unwrap();
            (Lineage::load(&tables).unwrap(), lineage::anchors(&tables).unwrap())
        });
        assert!(current.0.is_some());
        assert_eq!(upgraded, current);
    }
}
