//! Detects that the source etcd was wiped, restored or replaced while the import was disconnected. The
//! source's changes then belong to a different history, and must not be mixed with the data that is already
//! copied.
//!
//! Comparing cluster IDs is not enough: etcd derives the ID from its command-line flags, so a wiped or
//! restored etcd usually has the same one.

use std::cell::{Cell, OnceCell, RefCell};

use aspen_model::{KeyRange, KeyValue, RangeRequest, RangeResponse};

use super::grpc::{Connection, Failure};

pub(super) const RANGE: &str = "KV/Range";

/// What the import has seen of the source etcd so far. After a reconnect, `verify` uses it to check that the
/// source was not replaced.
#[derive(Default)]
pub(super) struct History {
    cluster_id: OnceCell<u64>,
    /// The highest revision that was read.
    revision: Cell<i64>,
    /// The most recently written key that the import has seen, and a revision at which the key had that
    /// value. After a reconnect, reading the key at that revision must give the same result.
    newest: RefCell<Option<(KeyValue, i64)>>,
}

/// Builds a linearizable read at `revision` that returns no keys, only a count and the response header.
/// Revision 0 means the current revision.
pub(super) fn probe(revision: i64) -> RangeRequest {
    RangeRequest { revision, count_only: true, ..KeyRange::key(b"\0").into() }
}

impl History {
    /// Returns the source's cluster ID, or `None` if the source has never responded.
    pub(super) fn cluster_id(&self) -> Option<u64> {
        self.cluster_id.get().copied()
    }

    /// Records that `kv` was seen in the source at `revision`. Updates the highest revision seen, and keeps
    /// `kv` if it is the newest put so far. A deleted key, which has version 0, is not kept.
    pub(super) fn record(&self, kv: &KeyValue, revision: i64) {
        self.revision.set(self.revision.get().max(revision));
        let mut newest = self.newest.borrow_mut();
        if kv.version > 0 && newest.as_ref().is_none_or(|(known, _)| known.mod_revision <= kv.mod_revision) {
            *newest = Some((kv.clone(), revision));
        }
    }

    /// Checks that a new connection leads to the same etcd that was copied so far:
    ///
    /// - The cluster ID must be the same.
    /// - The revision must not have decreased.
    /// - The newest put that `record` has seen must still be readable at the recorded revision, unless that
    ///   revision was compacted.
    pub(super) async fn verify(&self, connection: &Connection) -> Result<(), Failure> {
        let seen = self.revision.get();
        let newest = self.newest.borrow().clone();
        let header = connection.call::<RangeResponse>(RANGE, &probe(0)).await?.header.unwrap_or_default();
        if *self.cluster_id.get_or_init(|| header.cluster_id) != header.cluster_id {
            return Err(Failure::Replaced("it has another cluster ID".to_owned()));
        }
        if header.revision < seen {
            return Err(Failure::Replaced(format!(
                "its revision went back from {seen} to {}",
                header.revision
            )));
        }
        let Some((kv, revision)) = newest else { return Ok(()) };
        let read = RangeRequest { revision, ..KeyRange::key(&kv.key).into() };
        match connection.call::<RangeResponse>(RANGE, &read).await {
            Ok(found) if found.kvs.first() != Some(&kv) => {
                Err(Failure::Replaced(format!("it has other keys at revision {revision}")))
            }
            Ok(_) | Err(Failure::Compacted) => Ok(()),
            Err(failure) => Err(failure),
        }
    }
}
