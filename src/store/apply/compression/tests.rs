//! Compression changes what is logged and stored, and nothing that a client sees.

use aspen_model::compare::TargetUnion;
use aspen_model::{
    BackupOrigin, ClusterVersion, KeyRange, LeaseGrantRequest, NodeId, PutRequest, RangeRequest, Reply,
    RestoreId, Revision,
};
use proptest::prelude::*;

use super::*;
use crate::apply::tests::{apply, apply_logged, txns};
use crate::copies::backup::{self, ChunkSteps};
use crate::mvcc::check::check_row;
use crate::mvcc::encoding::decode_request;
use crate::mvcc::head::Head;
use crate::mvcc::table::Table;
use crate::mvcc::tables::TableWriter;
use crate::mvcc::value::{encode_change_row, original_row_bytes};
use crate::mvcc::{encoding, listing, read};

fn logged(request: &Request) -> LoggedRequest {
    decode_request(&encode_compressed(request).unwrap()).unwrap()
}

/// A state that gets compressed requests, and one that gets their originals.
#[derive(Default)]
struct Twins {
    compressed: TableWriter,
    plain: TableWriter,
}

impl Twins {
    fn apply(&mut self, request: &Request) -> Result<Reply, KvError> {
        let logged = logged(request);
        assert_eq!(expand(logged.clone()).unwrap(), request.clone().into());
        let reply = apply_logged(&mut self.compressed, &logged);
        assert_eq!(reply, apply(&mut self.plain, request));
        reply
    }

    fn assert_same(&self) {
        let origin = BackupOrigin { cluster_id: None, node_id: NodeId(1), created_ms: 0 };
        let [compressed, plain] = [&self.compressed, &self.plain].map(|tables| {
            let mut backup = Vec::new();
            backup::write(tables, origin, &mut backup).unwrap();
            let rows = tables.all_rows(Table::Changes).unwrap();
            let lengths: Vec<_> = rows.map(|row| original_row_bytes(&row.unwrap().1)).collect();
            (backup, lengths, listing::read(tables, &KeyRange::all().into()).unwrap())
        });
        assert!(compressed == plain);
    }

    fn stored_bytes(&self) -> usize {
        self.compressed.all_rows(Table::Changes).unwrap().map(|row| row.unwrap().1.len()).sum()
    }
}

/// Makes most values and operands long enough to be compressed.
fn lengthen(txn: &mut TxnRequest) {
    let long = |value: &mut Bytes| {
        if !value.starts_with(b"b") {
            *value = value.repeat(COMPRESSED_MIN_BYTES).into();
        }
    };
    visit_txn(txn, &mut |value| long(value));
    for compare in &mut txn.compare {
        if let Some(TargetUnion::Value(operand)) = &mut compare.target_union {
            long(operand);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn transactions_have_the_same_effect(txns in prop::collection::vec((txns(), any::<bool>()), 1..30)) {
        let mut twins = Twins::default();
        twins.apply(&Request::new(LeaseGrantRequest { ttl: 60, id: 1 })).unwrap();
        for (mut txn, may_defer_keys) in txns {
            lengthen(&mut txn);
            twins.apply(&Request { follows_version_2: true, may_defer_keys, ..Request::new(txn) }).ok();
        }
        twins.assert_same();
    }
}

#[test]
fn kept_value_stays_compressed_and_a_page_ends_by_original_lengths() {
    let mut twins = Twins::default();
    for key in 1..7_u8 {
        twins.apply(&Request::put(vec![key], vec![key; 1_000_000])).unwrap();
    }
    twins.apply(&Request::new(PutRequest { ignore_value: true, ..PutRequest::new(vec![1], "") })).unwrap();
    assert!(twins.stored_bytes() < 50_000);
    let (_, page) = listing::read(&twins.compressed, &KeyRange::all().into()).unwrap().unwrap();
    assert_eq!((page.kvs.len(), page.more), (4, true));
    twins.assert_same();
}

#[test]
fn restore_stores_compressed_values_and_checks_the_original_rows() {
    let (mut twins, id, revision) = (Twins::default(), RestoreId(uuid::Uuid::from_u128(1)), Revision(2));
    twins.apply(&Request::new(RestoreStep::begin(id, revision, true))).unwrap();
    let mut steps = ChunkSteps::new(id, revision);
    for (key, bytes) in [(b"a", 3), (b"b", 9_000), (b"c", 0), (b"d", 9_000)] {
        let (value, create_revision, mod_revision) = (&vec![1; bytes], revision, revision);
        let row =
            BackupRow { key, create_revision, mod_revision, version: 1, lease: 0, lease_ttl_s: 0, value };
        assert_eq!(steps.push(&row).unwrap(), None);
    }
    let (chunk, commit) = steps.finish();
    let chunk = Request::new(chunk.unwrap());
    // One byte is added after the rows, or replaces the last byte of a value.
    for cut in [0, 1] {
        let mut wrong = chunk.clone();
        visit(&mut wrong, &mut |rows| *rows = [&rows[..rows.len() - cut], b"x"].concat().into());
        assert!(twins.apply(&wrong).unwrap_err().to_string().contains("fails its checksum"));
    }
    twins.apply(&chunk).unwrap();
    twins.apply(&Request::new(commit)).unwrap();
    assert!((1..1_000).contains(&twins.stored_bytes()));
    twins.assert_same();
}

#[test]
fn request_is_left_unchanged_and_its_logged_form_needs_version_4() {
    let original = LoggedRequest::from(Request::put("k", vec![7; 5_000]));
    let mut logged = original.clone();
    let proposal = Values::of(&mut logged.request).unwrap().compress().unwrap().encode(&mut logged).unwrap();
    assert!(logged == original && proposal.0.len() < 100);
    assert_eq!(original_bytes(&proposal), original.request.encoded_len());
    assert_eq!(decode_request(&proposal).unwrap().needs(), ClusterVersion::FOURTH);
}

#[test]
fn other_fields_of_the_trailer_survive_compression() {
    let trailer = Trailer { proposed_at_ms: 7, salt: 9, ..Trailer::default() };
    let mut logged = LoggedRequest { request: Request::put("k", vec![7; 5_000]), trailer };
    let proposal = Values::of(&mut logged.request).unwrap().compress().unwrap().encode(&mut logged).unwrap();
    assert!(proposal.0.len() < 100);
    assert_eq!(decode_request(&proposal).and_then(expand), Ok(logged));
}

#[test]
fn limits_apply_to_the_original_request() {
    let half = PutRequest::new("k", vec![0; limits::REQUEST_CEILING_BYTES / 2]);
    let refused = encode_compressed(&Request::all(vec![half.clone().into(); 3]));
    assert!(matches!(refused, Err(KvError::RequestTooLarge { .. })));

    let packed = PutRequest::new("k", packed::compress(&half.value).unwrap());
    for (count, original_bytes) in [(1, 100), (1, 6_000_000), (10_000, u64::MAX)] {
        let request = Request::all(vec![packed.clone().into(); count]);
        let trailer = Trailer { original_bytes, ..Trailer::default() };
        assert!(
            expand(LoggedRequest { request, trailer }).is_err(),
            "{count} values in {original_bytes} bytes"
        );
    }
}

#[test]
fn value_that_does_not_expand_is_corruption_although_its_checksum_holds() {
    let (mut tables, value) = (TableWriter::default(), vec![7; 5_000]);
    apply_logged(&mut tables, &logged(&Request::put("k", value.clone()))).unwrap();
    let (live, packed) = (read::live(&tables, b"k").unwrap().unwrap(), packed::compress(&value).unwrap());
    let cut = Value::Compressed(value.len(), &packed[..packed.len() - 1]);
    let (key, row) = (live.changed.to_key(), encode_change_row(b"k", live, encoding::Previous::None, cut));
    tables.put(Table::Changes, &key, row.clone());
    let scrubbed = check_row(&tables, &Head::load(&tables).unwrap(), Table::Changes, &key, &row).unwrap_err();
    for error in [scrubbed, listing::read(&tables, &RangeRequest::get("k")).unwrap_err()] {
        assert!(error.to_string().contains("does not expand"), "{error}");
        assert!(error.damage_in("state.redb".as_ref()).is_some());
    }
}

#[test]
fn row_of_a_compressed_value_is_stable_and_earlier_releases_do_not_take_it_for_a_value() {
    let changed = encoding::ChangeId { revision: Revision(5), sub: 0 };
    let live = encoding::KeyMeta { create_revision: Revision(4), changed, version: 3, lease: 0 };
    for (value, effect) in [(Value::Plain(b"v"), 1), (Value::Compressed(512, b"v"), 2)] {
        let row = encode_change_row(b"k", live, encoding::Previous::None, value);
        assert_eq!(row[4..], [1, b'k', effect, 4, 5, 0, 3, 0, 0, b'v']);
        let earlier = postcard::from_bytes::<(&[u8], Option<encoding::KeyMeta>)>(&row[4..]);
        assert_eq!(earlier.is_ok(), effect == 1);
    }
}
