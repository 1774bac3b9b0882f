//! Receives the cluster's changes from a watch, and buffers them until they are stored.
//!
//! # Invariants
//!
//! - The buffer holds only complete revisions, in order. It exceeds `PENDING_MAX_BYTES` by at most one
//!   revision.
//! - Every wait can be cancelled without losing a change.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use aspen_client::{Changes, ClientError, KvClient, Watch};
use aspen_model::{Event, KeyRange, Revision};
use tokio::time::{Instant, timeout_at};

/// Maximum size of the buffered changes that are not stored yet. At this size, a change file is written
/// early. Until that file is stored, no more changes are read from the watch, and new changes wait in the
/// cluster's history.
const PENDING_MAX_BYTES: usize = 8 * 1024 * 1024;

/// The initial stall timeout: how long to wait for the watch to deliver changes that the cluster is known to
/// have. If nothing arrives, the member that serves the watch is probably cut off from the cluster. The watch
/// is then reopened on the member that last answered a request.
const STALL_MIN_MS: u64 = 1_000;

/// The longest stall timeout. The timeout doubles each time that the watch delivers nothing, because one
/// revision can delete a million keys, and then takes long to arrive.
const STALL_MAX_MS: u64 = 512_000;

pub(super) struct Pending {
    pub(super) changes: Changes,
    pub(super) received: Instant,
    pub(super) bytes: usize,
}

pub(super) struct Feed {
    client: KvClient,
    watch: Option<Watch>,
    /// All changes up to this revision have arrived.
    seen: Revision,
    pending: VecDeque<Pending>,
    bytes: usize,
    stall_ms: u64,
    /// The error that ended the watch. Changes that arrived before the error must still be stored.
    pub(super) failure: Option<ClientError>,
}

impl Feed {
    pub(super) fn after(client: &KvClient, seen: Revision) -> Self {
        let client = client.clone();
        let pending = VecDeque::new();
        Self { client, watch: None, seen, pending, bytes: 0, stall_ms: STALL_MIN_MS, failure: None }
    }

    pub(super) fn seen(&self) -> Revision {
        self.seen
    }

    fn accepts(&self) -> bool {
        self.failure.is_none() && self.bytes < PENDING_MAX_BYTES
    }

    /// Receives changes until the deadline. Returns earlier if the buffer of pending changes is full, or the
    /// watch has failed.
    pub(super) async fn gather(&mut self, deadline: Instant) {
        self.receive(Revision(u64::MAX), deadline).await;
    }

    /// Runs `work`, and keeps receiving changes meanwhile. The time at which a change is received then stays
    /// close to the time at which it was written.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        tokio::select! {
            done = &mut work => done,
            () = self.gather(Instant::now() + Duration::from_millis(STALL_MAX_MS)) => work.await,
        }
    }

    /// Receives changes up to `revision`, which the cluster is known to have. Returns earlier if the stall
    /// timeout expires, the buffer is full, or the watch fails. If the watch has delivered nothing by the
    /// timeout, it is closed so that it will be reopened, and the timeout doubles.
    pub(super) async fn reach(&mut self, revision: Revision) {
        let before = self.seen;
        self.receive(revision, Instant::now() + Duration::from_millis(self.stall_ms)).await;
        if self.seen == before && self.seen < revision && self.accepts() {
            (self.watch, self.stall_ms) = (None, STALL_MAX_MS.min(2 * self.stall_ms));
        }
    }

    async fn receive(&mut self, revision: Revision, deadline: Instant) {
        while self.seen < revision && self.accepts() && Instant::now() < deadline {
            let watch = self.watch.get_or_insert_with(|| {
                self.client.watch(&KeyRange::all(), Some(self.seen.next())).expect("all keys can be watched")
            });
            let next = timeout_at(deadline, watch.next()).await;
            if let Some(seen) = watch.revision().filter(|seen| *seen > self.seen) {
                (self.seen, self.stall_ms) = (seen, STALL_MIN_MS);
            }
            match next {
                Ok(Ok(changes)) => self.push(changes),
                Ok(Err(error)) => (self.watch, self.failure) = (None, Some(error)),
                Err(_) => {}
            }
        }
    }

    fn push(&mut self, changes: Changes) {
        let kvs = changes.events.iter().filter_map(|event| event.kv.as_ref());
        let bytes = kvs.map(|kv| size_of::<Event>() + kv.key.len() + kv.value.len()).sum();
        self.bytes += bytes;
        self.pending.push_back(Pending { changes, received: Instant::now(), bytes });
    }

    pub(super) fn pending(&self) -> &VecDeque<Pending> {
        &self.pending
    }

    /// Drops the pending changes up to and including `revision`, because they have been stored.
    pub(super) fn release(&mut self, revision: Revision) {
        let count = self.pending.partition_point(|pending| pending.changes.revision <= revision);
        self.bytes -= self.pending.drain(..count).map(|pending| pending.bytes).sum::<usize>();
    }
}
