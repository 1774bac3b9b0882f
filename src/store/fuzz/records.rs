//! The fuzz target for single records of the log, the metadata and the state.

use std::fmt::Debug;

use aspen_model::{
    Admitted, BackupTotals, ClusterId, ClusterVersion, DeleteRangeRequest, Founding, KeyRange, KvError,
    NodeId, NodeInfo, PublicKey, Request, RestoreId, Revision, Session,
};
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::store::Store;
use super::{Seeds, a_cluster, comes_back, decoded, log_id};
use crate::files::format::record;
use crate::mvcc::admissions::{Departure, FormerMember, IssuedTicket};
use crate::mvcc::encoding::{self, ChangeHeader, ChangeId, KeyMeta, decode_request, encode_request};
use crate::mvcc::head::{Restored, Restoring, Revisions, SessionTotals};
use crate::mvcc::sessions::{Answer, SessionRow};
use crate::mvcc::table::Table;
use crate::types::{Entry, LogId, Proposal, SnapshotMeta, StoredMembership, Vote};
use crate::wal;

/// Decodes a record of the log, the metadata or the state. The input's first byte selects the type.
///
/// Decoding must not panic, even with a correct checksum, and an accepted record must survive a round trip.
pub fn records(input: &[u8]) -> bool {
    let Some((&kind, record)) = input.split_first() else { return false };
    match kind {
        0 => sealed::<Entry>(record),
        1 => sealed::<Vote>(record),
        2 => sealed::<LogId>(record),
        3 => sealed::<NodeId>(record),
        4 => sealed::<PublicKey>(record),
        5 => sealed::<ClusterId>(record),
        6 => sealed::<Vec<(NodeId, NodeInfo)>>(record),
        7 => sealed::<Founding>(record),
        8 => in_state::<KeyMeta>(Table::Keys, record),
        9 => in_state::<ChangeId>(Table::Tombstones, record),
        10 => changed(record),
        11 => in_state::<SessionRow>(Table::Sessions, record),
        12 => in_state::<Answer>(Table::Sessions, record),
        13 => in_state::<IssuedTicket>(Table::Admissions, record),
        14 => in_state::<Admitted>(Table::Admissions, record),
        15 => in_state::<Option<Restoring>>(Table::Meta, record),
        16 => in_state::<Option<Restored>>(Table::Meta, record),
        17 => in_state::<Revisions>(Table::Meta, record),
        18 => in_state::<SessionTotals>(Table::Meta, record),
        19 => in_state::<StoredMembership>(Table::Meta, record),
        20 => in_state::<SnapshotMeta>(Table::Meta, record),
        21 => request(&Proposal(Bytes::copy_from_slice(record))),
        22 => in_state::<FormerMember>(Table::Admissions, record),
        23 => log_write(record),
        24 => in_state::<ClusterVersion>(Table::Admissions, record),
        25 => in_state::<Departure>(Table::Admissions, record),
        _ => false,
    }
}

/// Decodes the request in a log entry, and checks that it survives an encoding round trip and can be applied
/// without a panic. Returns whether it could be decoded.
pub fn request(proposal: &Proposal) -> bool {
    let Ok(logged) = decode_request(proposal) else { return false };
    match encoding::encode_with(&logged.request, &logged.trailer) {
        Ok(again) => assert_eq!(decode_request(&again).expect("it was encoded"), logged),
        // Refusing to encode an oversized request is not a bug, because such a request never reaches a Raft
        // log.
        Err(KvError::RequestTooLarge { .. }) => return true,
        Err(error) => panic!("a request that was decoded cannot be encoded: {error}"),
    }
    // Applying a valid logged request must not panic. An error is fine, because every member would refuse the
    // request in the same way.
    if crate::apply::compression::expand(logged.clone()).is_ok_and(|original| original.validate().is_ok()) {
        Store::seeded().apply_logged(logged).ok();
    }
    true
}

/// Decodes the input as one write to the Raft log's file, which holds several records, and checks that they
/// survive a round trip.
fn log_write(write: &[u8]) -> bool {
    for record in wal::write_for_fuzzing(write.to_vec(), true).unwrap_or_default() {
        match record {
            wal::Record::Entry(entry) => comes_back(&entry),
            wal::Record::Vote(vote) => comes_back(&vote),
            wal::Record::Purge(to) => comes_back(&to),
            wal::Record::Start(start) => comes_back(&start),
            wal::Record::Truncate(_) | wal::Record::Close => {}
        }
    }
    wal::write_for_fuzzing(write.to_vec(), false).is_some_and(|records| !records.is_empty())
}

fn sealed<T: Serialize + DeserializeOwned>(record: &[u8]) -> bool {
    const HEADER_BYTES: usize = 5;
    let taken = record::verify_and_decode::<T>("record", record);
    if let Ok(value) = &taken {
        record::verify_and_decode::<T>("record", &record::encode_checksummed(value))
            .expect("what was sealed can be opened");
        comes_back(value);
    }
    if let Some(payload) = record.get(HEADER_BYTES..) {
        decoded::<T>(payload);
    }
    taken.is_ok()
}

fn in_state<H: Serialize + DeserializeOwned>(table: Table, record: &[u8]) -> bool {
    const KEY: &[u8] = b"key";
    let mended = encoding::encode_checksummed(table, KEY, &(), record.get(4..).unwrap_or_default());
    for sealed in [record, &mended] {
        if let Ok((header, tail)) = encoding::verify_and_decode::<H>(table, KEY, sealed) {
            let again = encoding::encode_checksummed(table, KEY, &header, tail);
            let (_, tail_again) =
                encoding::verify_and_decode::<H>(table, KEY, &again).expect("it was sealed");
            assert_eq!(tail, tail_again, "a record changes on its way");
            comes_back(&header);
        }
    }
    encoding::verify_and_decode::<H>(table, KEY, record).is_ok()
}

/// Checks that a record of `Table::Changes` survives a round trip, after its checksum is corrected.
/// `in_state` does this for other tables, but cannot handle a decoded header that borrows from the record.
fn changed(record: &[u8]) -> bool {
    const TABLE: Table = Table::Changes;
    let key = ChangeId { revision: Revision(5), sub: 1 }.to_key();
    let mended = encoding::encode_checksummed(TABLE, &key, &(), record.get(4..).unwrap_or_default());
    let Ok((header, value)) = encoding::verify_and_decode::<ChangeHeader<'_>>(TABLE, &key, &mended) else {
        return false;
    };
    let again = encoding::encode_checksummed(TABLE, &key, &header, value);
    let again = encoding::verify_and_decode::<ChangeHeader<'_>>(TABLE, &key, &again).expect("it was sealed");
    assert_eq!(again, (header, value), "a record changes on its way");
    true
}

pub fn record_seeds() -> Seeds {
    fn sealed(kind: u8, value: &impl Serialize) -> Vec<u8> {
        [&[kind][..], &record::encode_checksummed(value)].concat()
    }
    fn in_state(kind: u8, table: Table, header: &(impl Serialize + Debug), tail: &[u8]) -> Vec<u8> {
        [&[kind][..], &encoding::encode_checksummed(table, b"key", header, tail)].concat()
    }
    let session = Session::of(Uuid::from_u128(7), 3, Revision(2));
    let change = ChangeId { revision: Revision(5), sub: 1 };
    let live = KeyMeta { create_revision: Revision(2), changed: change, version: 3, lease: 0 };
    let info = NodeInfo {
        public_key: PublicKey([3; 32]),
        addresses: vec!["192.0.2.1:4601".parse().expect("an address")],
        relay_url: Some("https://relay.example/".to_owned()),
        http_addr: None,
    };
    let membership = openraft::Membership::new(
        vec![[NodeId(1)].into()],
        std::collections::BTreeMap::from([(NodeId(1), info.clone())]),
    )
    .expect("the voter has a node");
    let request = Request {
        session: Some(session),
        ..Request::all(vec![DeleteRangeRequest::from(KeyRange::prefix("a")).into()])
    };
    let proposal = encode_request(&request).expect("a short request");
    let restoring = Restoring {
        id: RestoreId(Uuid::from_u128(9)),
        backup_revision: Revision(5),
        revision: Revision(1_000),
        replace: false,
        staged_leases: 0,
        staged: BackupTotals { keys: 1, chunks: 1, checksum: 7 },
        last_key: "k".into(),
    };
    let admitted = Admitted {
        public_key: PublicKey([3; 32]),
        incarnation: 9,
        starts: 3,
        supports: ClusterVersion(2),
        wants_vote: true,
        is_member: true,
        ticket: None,
        since_ms: 7,
    };
    let entry = Entry::new(log_id(7), EntryPayload::Normal(proposal.clone()));
    let log_write = wal::write_of(&entry, &Vote::new_committed(3, NodeId(2)), log_id(5));
    let changed = ChangeHeader {
        key: b"key",
        live: Some(live),
        is_compressed: false,
        previous: encoding::Previous::Put(change),
    };
    vec![
        ("entry", sealed(0, &entry)),
        ("entry-membership", sealed(0, &Entry::new(log_id(8), EntryPayload::Membership(membership.clone())))),
        ("vote", sealed(1, &Vote::new_committed(3, NodeId(2)))),
        ("log-id", sealed(2, &log_id(9))),
        ("node-id", sealed(3, &NodeId(5))),
        ("public-key", sealed(4, &PublicKey([3; 32]))),
        ("cluster-id", sealed(5, &a_cluster())),
        ("peers", sealed(6, &vec![(NodeId(2), info)])),
        ("live", in_state(8, Table::Keys, &live, b"")),
        ("tombstone", in_state(9, Table::Tombstones, &change, b"")),
        ("changed", in_state(10, Table::Changes, &changed, b"value")),
        ("ticket", in_state(13, Table::Admissions, &IssuedTicket { expires_at_ms: 9, uses_left: 2 }, b"")),
        ("admitted", in_state(14, Table::Admissions, &admitted, b"")),
        (
            "former-member",
            in_state(22, Table::Admissions, &FormerMember { node_id: NodeId(3), removed_at: 9 }, b""),
        ),
        ("cluster-version", in_state(24, Table::Admissions, &ClusterVersion(2), b"")),
        ("departure", in_state(25, Table::Admissions, &Departure { successor: Some(NodeId(4)) }, b"")),
        ("restoring", in_state(15, Table::Meta, &Some(restoring), b"")),
        (
            "revisions",
            in_state(17, Table::Meta, &Revisions { current: Revision(9), compacted: Revision(2) }, b""),
        ),
        ("membership", in_state(19, Table::Meta, &StoredMembership::new(Some(log_id(8)), membership), b"")),
        ("request", [&[21][..], &proposal.0].concat()),
        ("log-write", [&[23][..], &log_write].concat()),
    ]
}
