//! An in-memory key-value store, on which fuzz targets run their requests.

use std::ops::Bound;

use aspen_model::{
    BackupOrigin, KeyRange, KvError, NodeId, RangeRequest, RangeResponse, Reply, Request, Revision, Session,
};
use bytes::Bytes;
use uuid::Uuid;

use super::{a_cluster, log_id, put};
use crate::apply::batch::{self, BatchEntry, BatchPayload};
use crate::copies::backup;
use crate::copies::snapshot::format;
use crate::mvcc::check;
use crate::mvcc::encoding::{decode_request, encode_request};
use crate::mvcc::error::StateError;
use crate::mvcc::head::Head;
use crate::mvcc::logged::LoggedRequest;
use crate::mvcc::table::Table;
use crate::mvcc::tables::{TableWriter, Tables};
use crate::types::Applied;

pub(super) const UNBOUNDED: (Bound<&[u8]>, Bound<&[u8]>) = (Bound::Unbounded, Bound::Unbounded);

/// An in-memory key-value store for fuzz targets. It applies requests with the same code as a cluster member.
pub struct Store {
    pub(crate) tables: TableWriter,
    pub(super) index: u64,
}

impl Store {
    /// A store with some keys, a deleted key, a session and some history.
    pub fn seeded() -> Self {
        let mut store = Self { tables: TableWriter::default(), index: 0 };
        for (name, value) in [("a", "1"), ("app/a", "2"), ("app/b", "3"), ("a", "4"), ("\u{ff}", "")] {
            store.apply(put(name, value)).expect("there is room");
        }
        store.apply(Request::delete(KeyRange::prefix("app/b"))).expect("there is room");
        let session = Session::of(Uuid::from_u128(7), 1, Revision(3));
        store.apply(put("s", "5").within(session)).expect("there is room");
        store
    }

    /// Applies a request the way a cluster member would: encodes it as a log entry, decodes that entry, and
    /// applies it.
    pub fn apply(&mut self, request: Request) -> Result<Reply, KvError> {
        let proposal = encode_request(&request)?;
        let decoded = decode_request(&proposal).expect("what was encoded can be decoded");
        assert_eq!(decoded, request.into(), "a request changes on its way into the log");
        self.apply_logged(decoded)
    }

    pub(super) fn apply_logged(&mut self, decoded: LoggedRequest) -> Result<Reply, KvError> {
        let entry = BatchEntry::awaited(log_id(self.index), BatchPayload::Request(decoded));
        self.index += 1;
        let applied = batch::apply(&mut self.tables, &[entry]);
        let mut results = applied.expect("a request can be refused, and nothing else").results;
        match results.pop() {
            Some(Applied::Request(reply)) => reply,
            other => panic!("a request was answered with {other:?}"),
        }
    }

    /// Executes a range read against this store.
    pub fn read(&self, request: &RangeRequest) -> Result<(Revision, RangeResponse), KvError> {
        crate::mvcc::listing::read(&self.tables, request).expect("the state is whole")
    }

    /// Runs the background scrub's consistency check on every row, and panics if a row fails.
    pub fn check(&self) {
        check_rows(&self.tables).expect("requests leave the state whole");
    }

    pub(super) fn snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        format::write(&self.tables, &mut bytes).expect("the state is whole");
        bytes
    }

    pub(super) fn backup(&self) -> Vec<u8> {
        let origin =
            BackupOrigin { cluster_id: Some(a_cluster()), node_id: NodeId(1), created_ms: 1_700_000_000_000 };
        let mut bytes = Vec::new();
        backup::write(&self.tables, origin, &mut bytes).expect("the state is whole");
        bytes
    }

    pub(super) fn live(&self) -> Vec<(Bytes, Bytes)> {
        let (_, found) = self.read(&RangeRequest::from(KeyRange::all())).expect("all may be read");
        found.kvs.into_iter().map(|kv| (kv.key, kv.value)).collect()
    }
}

pub(super) fn check_rows(tables: &Tables) -> Result<(), StateError> {
    let head = Head::load(tables)?;
    for table in Table::ALL {
        for row in tables.rows(table, UNBOUNDED)? {
            let (key, value) = row?;
            check::check_row(tables, &head, table, &key, &value)?;
        }
    }
    Ok(())
}
