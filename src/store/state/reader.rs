//! Read access to the replicated state, for all code other than openraft, which uses `StateMachine`.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aspen_model::json::CatalogForm;
use aspen_model::{
    Admitted, AuditRecord, ClusterVersion, KeyValue, KvError, NodeId, OutstandingTicket, PublicKey,
    RangeRequest, RangeResponse, Revision, SecretHash,
};
use bytes::Bytes;

use super::cluster_clock::ClusterClock;
use super::disk_space::Space;
use super::newer_auth::{AuthCopy, NewerAuth};
use super::query::{PartialResponse, Query};
use super::store::{DefragError, Defragmented, OpenStore, ReadPriority, View};
use super::watch::{WatchStream, WatchedState};
use crate::apply::awaited_writes::AwaitedWrites;
use crate::apply::batch::PublishedSummary;
use crate::apply::lease_clock::LeaseClock;
use crate::copies::backup::{BackupPlan, GrowingBackup};
use crate::copies::etcd_snapshot::Export;
use crate::mvcc::auth::{Access, AuthView};
use crate::mvcc::error::StateError;
use crate::mvcc::grants::Grants;
use crate::mvcc::head::{self, AuthMark, Revisions};
use crate::mvcc::lineage::{self, Lineage};
use crate::mvcc::listing::Listing;
use crate::mvcc::machine::Machine;
use crate::mvcc::release::{self, AutomaticRemoval};
use crate::mvcc::{admissions, audit, lease_keys};
use crate::runtime;

/// On a full disk, the state is defragmented only if that frees at least this many bytes. A smaller gain is
/// pointless, because even a new file has about this much unused space.
const RECLAIM_GAIN_MIN_BYTES: u64 = 1024 * 1024;

/// A handle for reading the replicated state. Clones share the same store, and keep it open.
#[derive(Clone)]
pub struct StateReader {
    pub(super) state: Arc<OpenStore>,
    pub(super) watched: Arc<WatchedState>,
    pub(super) space: Arc<Space>,
    pub(super) newer_auth: Arc<NewerAuth>,
    pub(super) awaited: Arc<AwaitedWrites>,
}

impl StateReader {
    /// The clock that gives the wall-clock time on which the members agree. Times in the state, such as the
    /// expiry of a join ticket, are compared with this clock.
    pub fn clock(&self) -> &ClusterClock {
        &self.state.clock
    }

    /// Whether a majority of the voters has proved that this state holds wrong keys or values. The node still
    /// applies its log, but must neither answer nor decide from this state, nor send it to another node.
    pub fn is_outvoted(&self) -> bool {
        self.state.is_outvoted.load(Ordering::Acquire)
    }

    /// Marks this state as [outvoted](Self::is_outvoted) for as long as it is open.
    pub fn mark_outvoted(&self) {
        self.state.is_outvoted.store(true, Ordering::Release);
    }

    /// Reads one page of a range from the newest applied state, and returns it with the state's revision. It
    /// blocks for as long as the disk takes, so async tasks use [`Self::find`] instead.
    ///
    /// # Errors
    /// [`KvError::Compacted`], [`KvError::FutureRevision`], or [`KvError::Storage`] if the state cannot be
    /// read.
    pub fn read(&self, request: &RangeRequest) -> Result<(Revision, RangeResponse), KvError> {
        self.state.read(request).map_err(|error| unreadable(&error))?
    }

    /// Begins to answer a query from the newest applied state, in one short step. If some keys do not fit
    /// into that step, also returns a `View` of the state. Pass that view to [`Self::step`] to read the
    /// remaining keys. The caller must set a timeout, because the disk may hang.
    ///
    /// # Errors
    ///
    /// Those of [`Self::read`].
    pub async fn find(
        &self,
        query: impl Borrow<Query> + Send + 'static,
    ) -> Result<(PartialResponse, Option<View>), KvError> {
        self.state.find(query).await.map_err(|error| unreadable(&error))?
    }

    /// Continues the range read `listing`: reads up to `max_bytes` of its next keys from `view`, and passes
    /// them to `map` on a thread that may block. Returns the listing and the result of `map`. The caller must
    /// set a timeout.
    ///
    /// # Errors
    ///
    /// [`KvError::Storage`] if the state cannot be read. [`KvError::RepliesFull`] if the listing's revision
    /// was compacted, and there was not enough memory to keep it readable.
    pub async fn step<T: Send + 'static>(
        &self,
        view: View,
        listing: Box<Listing>,
        max_bytes: usize,
        map: impl FnOnce(Vec<KeyValue>) -> T + Send + 'static,
    ) -> Result<(Box<Listing>, T), KvError> {
        let step = self.state.step(view, listing, max_bytes, |listing, source, allowance| {
            let mut kvs = Vec::new();
            listing.step(source, allowance, &mut kvs)?;
            Ok(map(kvs))
        });
        step.await.map_err(|error| unreadable(&error))?
    }

    /// Like [`Self::step`], but encodes the keys as the repeated protobuf field number `field`, which must be
    /// below 16.
    ///
    /// # Errors
    /// Those of [`Self::step`].
    pub async fn step_encoded(
        &self,
        view: View,
        listing: Box<Listing>,
        max_bytes: usize,
        field: u32,
    ) -> Result<(Box<Listing>, Vec<u8>), KvError> {
        let step = self.state.step(view, listing, max_bytes, move |listing, source, allowance| {
            listing.step_encoded(source, allowance, field)
        });
        step.await.map_err(|error| unreadable(&error))?
    }

    /// The nodes that were admitted to the cluster, as of the newest applied state.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn admitted(&self) -> Result<Vec<(NodeId, Admitted)>, StateError> {
        admissions::nodes(&self.state.admissions())
    }

    /// The members whose removal is pending, as of the newest applied state. Each maps to the member that
    /// succeeds it, if there is one. The call never waits for the disk.
    ///
    /// # Errors
    ///
    /// If a row is corrupt.
    pub fn departures(&self) -> Result<BTreeMap<NodeId, Option<NodeId>>, StateError> {
        admissions::departures(&self.state.admissions())
    }

    /// The cluster's version, as of the newest applied state.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn cluster_version(&self) -> Result<ClusterVersion, StateError> {
        self.state.cluster_version()
    }

    /// The public keys of removed members, in the order of their removal, as of the newest applied state.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn former_members(&self) -> Result<Vec<PublicKey>, StateError> {
        let former = admissions::former_members(&self.state.admissions())?;
        Ok(former.into_iter().map(|(key, _)| key).collect())
    }

    /// The last node ID of each removed member.
    ///
    /// # Errors
    /// If a row is corrupt.
    pub fn former_ids(&self) -> Result<BTreeMap<PublicKey, NodeId>, StateError> {
        let former = admissions::former_members(&self.state.admissions())?;
        Ok(former.into_iter().map(|(key, member)| (key, member.node_id)).collect())
    }

    /// The record of the current or former member with this public key, as of the newest applied state. Below
    /// cluster version 4, no such records are stored, so the result is built from the machine's
    /// [`AutomaticRemoval`], if it has one. The call never waits for the disk.
    ///
    /// # Errors
    ///
    /// If a row is corrupt.
    pub fn machine(&self, key: &PublicKey) -> Result<Option<Machine>, StateError> {
        let tables = self.state.admissions();
        release::machine(&tables, &release::all(&tables, self.clock().now_ms())?, key)
    }

    /// The unexpired records of node IDs that the leader has removed automatically, the oldest first. Such
    /// records are written only below cluster version 4.
    ///
    /// # Errors
    ///
    /// If a row is corrupt.
    pub fn releases(&self) -> Result<Vec<AutomaticRemoval>, StateError> {
        release::all(&self.state.admissions(), self.clock().now_ms())
    }

    /// The machines whose last node ID the leader has removed automatically, or has begun to remove.
    ///
    /// # Errors
    /// If a row is corrupt.
    pub fn released_machines(&self) -> Result<Vec<Machine>, StateError> {
        release::released_machines(&self.state.admissions(), self.clock().now_ms())
    }

    /// Whether the newest applied state has a join ticket whose secret has this hash. Expired tickets count
    /// too.
    ///
    /// # Errors
    ///
    /// If the state cannot be read.
    pub fn knows_ticket(&self, hash: &SecretHash) -> Result<bool, StateError> {
        Ok(admissions::ticket(&self.state.admissions(), hash)?.is_some())
    }

    /// The join tickets in the newest applied state with which a node can still join at `now_ms`, in
    /// milliseconds since the Unix epoch. This includes a used-up or expired ticket whose node has not
    /// completed its join.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn outstanding_tickets(&self, now_ms: u64) -> Result<Vec<OutstandingTicket>, StateError> {
        admissions::outstanding(&self.state.admissions(), now_ms)
    }

    /// The hashes of the secrets of all join tickets that have uses left, and have not expired at `now_ms`.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn open_secrets(&self, now_ms: u64) -> Result<Vec<SecretHash>, StateError> {
        admissions::open_secrets(&self.state.admissions(), now_ms)
    }

    /// The users and roles with which to authorize requests. They come from the newest applied state, unless
    /// a newer copy from another node was adopted with `adopt_auth`.
    pub fn auth(&self) -> AuthView {
        let newer = self.newer_auth.after(self.summary().auth());
        newer.map_or_else(|| self.state.auth(), |(_, view)| view)
    }

    /// Whether authentication is on, and the auth revision, which counts the changes to users and roles. Both
    /// describe the same data that [`Self::auth`] returns.
    pub fn auth_mark(&self) -> AuthMark {
        // Wait for a batch whose keys may be visible already.
        drop(self.state.auth_publication.read());
        let own = self.summary().auth();
        self.newer_auth.after(own).map_or(own, |(mark, _)| mark)
    }

    /// A copy of the applied users, roles and clients, if they have changed since the auth revision
    /// `revision`.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn auth_after(&self, revision: u64) -> Result<Option<AuthCopy>, StateError> {
        let mark = self.summary().auth();
        (mark.revision > revision).then(|| AuthCopy::of(mark, &self.state.admissions())).transpose()
    }

    /// Makes this node authorize requests with `copy`, another node's users, roles and clients, until its own
    /// applied state is at least as new.
    ///
    /// # Errors
    ///
    /// If a row is corrupt.
    pub fn adopt_auth(&self, copy: AuthCopy) -> Result<(), StateError> {
        self.newer_auth.adopt(copy, self.state.options.grant_cache_bytes())
    }

    /// The writes that this node has forwarded to the leader and still waits for. If this node applies such a
    /// write before the leader's reply arrives, it answers the client with its own result.
    pub fn awaited_writes(&self) -> &AwaitedWrites {
        &self.awaited
    }

    /// The timers that track each lease's remaining time. They are meaningful only while this node is the
    /// leader.
    pub fn leases(&self) -> &LeaseClock {
        self.state.leases()
    }

    /// The [encoded keys](lease_keys) of a lease in the newest applied state, or `None` if they exceed
    /// `max_bytes`. The caller must set a timeout.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn keys_of_lease(&self, id: i64, max_bytes: usize) -> Result<Option<Vec<u8>>, StateError> {
        let keys = self.state.read_on_pool(ReadPriority::Last, move |tables, _| {
            lease_keys::encode(tables, id.cast_unsigned(), max_bytes)
        });
        keys.await
    }

    /// Returns the first key of the lease `id` to which `grants` do not give `access`. The caller must set a
    /// timeout.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn denied_key_of_lease(
        &self,
        id: i64,
        grants: Grants,
        access: Access,
    ) -> Result<Option<Bytes>, StateError> {
        self.state
            .read_on_pool(ReadPriority::First, move |tables, _| {
                crate::mvcc::leases::first_denied_key(tables, id.cast_unsigned(), &grants, access)
            })
            .await
    }

    /// The newest `count` records of the audit log, in chronological order. The call blocks.
    ///
    /// # Errors
    ///
    /// If the state cannot be read.
    pub fn audit(&self, count: usize) -> Result<Vec<AuditRecord>, StateError> {
        self.state.read_tables(|tables| audit::newest(tables, count))
    }

    /// Finds the newest audit record for `action` whose time is within `times_ms`.
    ///
    /// # Errors
    ///
    /// If the state cannot be read.
    pub async fn last_audited(
        &self,
        action: &'static str,
        times_ms: std::ops::RangeInclusive<u64>,
    ) -> Result<Option<AuditRecord>, StateError> {
        let read = move |tables: &_, _: &dyn Fn() -> bool| audit::last_of_action(tables, action, times_ms);
        self.state.read_on_pool(ReadPriority::Last, read).await
    }

    /// Returns the data for checking whether this node and another have applied the same log entries:
    ///
    /// - The last applied log ID.
    /// - The running hash of all entries up to that ID.
    /// - The values that this hash had at each leader's first entry and first request.
    pub(crate) async fn lineage(&self) -> Result<lineage::Applied, StateError> {
        let read = self.state.read_on_pool(ReadPriority::First, |tables, _| {
            let (lineage, anchors) = (Lineage::load(tables)?, lineage::anchors(tables)?);
            Ok(lineage::Applied { last: head::load_applied(tables)?, lineage, anchors })
        });
        read.await
    }

    /// Returns the state's leases, users, roles and clients for a backup, with a checksum over them. If that
    /// checksum equals `known`, the caller already has the data, so only the checksum is returned. The caller
    /// must set a timeout.
    ///
    /// # Errors
    ///
    /// If the state cannot be read.
    pub async fn catalog(&self, known: Option<u32>) -> Result<CatalogForm, StateError> {
        self.state
            .read_on_pool(ReadPriority::Last, move |tables, _| {
                crate::copies::backup::catalog_form(tables, known)
            })
            .await
    }

    /// Opens a watch stream without any watches.
    pub fn watch(&self) -> WatchStream {
        WatchStream::new(self.watched.clone())
    }

    /// Whether any watch is waiting for memory to buffer its events, because other watches' unsent events
    /// have used up that memory.
    pub fn is_short_of_event_memory(&self) -> bool {
        self.watched.reservations.has_waiter()
    }

    /// The number of open watches on this node.
    pub fn watch_count(&self) -> u64 {
        self.watched.watch_count()
    }

    /// The number of live keys.
    pub fn key_count(&self) -> u64 {
        self.summary().keys()
    }

    /// The number of leases that have not ended.
    pub fn lease_count(&self) -> u64 {
        self.summary().leases()
    }

    /// The newest applied revision.
    pub fn revision(&self) -> Revision {
        self.summary().revision()
    }

    /// The oldest revision that can be read.
    pub fn compacted_revision(&self) -> Revision {
        self.summary().compacted()
    }

    /// The last applied log index.
    pub fn applied_index(&self) -> Option<u64> {
        self.summary().applied_index()
    }

    /// Waits until this node has applied the log entry at `index`.
    pub async fn applied(&self, index: u64) {
        self.summary().applied(index).await;
    }

    /// Bytes of requests applied since the state was opened.
    pub fn applied_bytes(&self) -> u64 {
        self.state.applied_bytes()
    }

    /// The size of the state's file at its last measurement. This call does not access the disk.
    pub fn last_file_bytes(&self) -> u64 {
        self.state.last_file_bytes()
    }

    /// Measures the disk space that the state's file takes. It blocks.
    ///
    /// # Errors
    /// If the operating system cannot report the size.
    pub fn file_bytes(&self) -> io::Result<u64> {
        self.state.file_bytes()
    }

    /// Begins a backup of the newest applied state, and returns a stream of its bytes. The backup is written
    /// to a temporary file in the background, until it is complete or the stream is dropped. If the revision
    /// to back up cannot be read, the stream returns an error.
    ///
    /// # Errors
    /// If the state cannot be read, or the temporary file cannot be created.
    pub async fn backup(&self, plan: BackupPlan) -> io::Result<GrowingBackup> {
        let state = self.state.clone();
        let space = self.space.clone();
        let (write, pieces) = runtime::blocking(move || state.begin_backup(space, plan)).await??;
        // The task is not awaited, because its result, including any error, reaches the caller through the
        // returned stream.
        tokio::spawn(runtime::blocking(write));
        Ok(pieces)
    }

    /// The length in bytes that a backup would have now. It blocks, and reads all of the state.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn measure_backup(&self, plan: BackupPlan) -> io::Result<u64> {
        self.state.measure_backup(plan)
    }

    /// Checks that `revision` can be read from the newest applied state: it must be neither compacted nor in
    /// the future.
    ///
    /// # Errors
    ///
    /// [`KvError::Compacted`] and [`KvError::FutureRevision`].
    pub fn ensure_readable(&self, revision: Revision) -> Result<(), KvError> {
        Revisions { current: self.revision(), compacted: self.compacted_revision() }.ensure_readable(revision)
    }

    /// [`Self::backup`] in the format of etcd's database.
    ///
    /// # Errors
    /// Those of [`Self::backup`].
    pub async fn export(&self, export: Export) -> io::Result<GrowingBackup> {
        let state = self.state.clone();
        let space = self.space.clone();
        let (write, pieces) = runtime::blocking(move || state.begin_export(space, export)).await??;
        tokio::spawn(runtime::blocking(write));
        Ok(pieces)
    }

    /// Like [`Self::measure_backup`], but for the format of etcd's database.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn measure_export(&self, export: &Export) -> io::Result<u64> {
        self.state.measure_export(export)
    }

    /// How much disk space can still be used before writes that add data are refused, as of the last
    /// measurement.
    pub fn spare_disk_bytes(&self) -> u64 {
        self.space.spare_bytes()
    }

    /// Writes a checkpoint, if the log is flushed up to the applied index. Returns whether the applied state
    /// is now on disk. It blocks.
    ///
    /// # Errors
    /// Those of the storage engine.
    pub fn checkpoint(&self) -> Result<bool, StateError> {
        self.state.checkpoint()
    }

    /// Defragments the state: copies it into a new file without free pages, which replaces the old file. The
    /// call blocks until that is done, but reads and writes continue meanwhile.
    ///
    /// # Errors
    ///
    /// [`DefragError`]. Its documentation says after which errors the node continues with the old file.
    pub fn defragment(&self) -> Result<Option<Defragmented>, DefragError> {
        self.state.defragment_within(&self.space, 0)
    }

    /// Like [`Self::defragment`], but returns `None` without copying if too little space would be freed. It
    /// is meant for a full disk.
    ///
    /// # Errors
    /// See [`Self::defragment`].
    pub fn defragment_if_worthwhile(&self) -> Result<Option<Defragmented>, DefragError> {
        self.state.defragment_within(&self.space, RECLAIM_GAIN_MIN_BYTES)
    }

    /// Computes a digest of the whole newest applied state.
    ///
    /// # Errors
    /// Those of the storage engine.
    #[cfg(any(test, feature = "simulated-disk"))]
    pub fn digest(&self) -> Result<crate::testing::digest::StateDigest, StateError> {
        self.state.digest()
    }

    pub(super) fn summary(&self) -> &PublishedSummary {
        self.state.summary()
    }
}

fn unreadable(error: &StateError) -> KvError {
    KvError::Storage { reason: error.to_string() }
}
