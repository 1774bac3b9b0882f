//! How requests and stored values are encoded.
//!
//! The log holds a request as its protobuf message. Except in `Table::SessionOrder`, a stored value begins
//! with a checksum over its table, its key and its content, so that a corrupt or misplaced value causes an
//! error. The content is a postcard header followed by raw bytes, so large values need neither encoding nor
//! copying.
//!
//! # Invariants
//!
//! These structures are stored, so they must never change. A new layout needs a new version.

use std::sync::LazyLock;

use aspen_model::{KvError, Request, Revision, limits};
use bytes::Bytes;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key};
use serde::{Deserialize, Serialize, Serializer};

use super::error::{DecodeRequestError, StateError};
use super::logged::{LoggedRequest, Operation, TRAILER_FIELDS, Trailer};
use super::table::Table;
use super::tight::Tight;
use crate::files::format::undecodable;
use crate::types::Proposal;

/// Length of the checksum at the start of a row.
pub(super) const CHECKSUM_BYTES: usize = size_of::<u32>();

const ENCODES: &str = "a header has only types that postcard can encode";

/// Encodes a request for the log.
///
/// # Errors
/// [`KvError::RequestTooLarge`].
pub fn encode_request(request: &Request) -> Result<Proposal, KvError> {
    encode_with(request, &Trailer::default())
}

/// Encodes a request for the log, followed by its trailer: the fields that members add, such as the leader's
/// time.
///
/// # Errors
/// [`KvError::RequestTooLarge`].
pub fn encode_with(request: &Request, trailer: &Trailer) -> Result<Proposal, KvError> {
    let (bytes, max_bytes) = (request.encoded_len() + trailer.encoded_len(), limits::ENTRY_MAX_BYTES);
    if bytes > max_bytes {
        return Err(KvError::RequestTooLarge { bytes, max_bytes });
    }
    let mut encoded = Vec::with_capacity(bytes);
    request.encode(&mut encoded).and_then(|()| trailer.encode(&mut encoded)).expect("a vector grows");
    Ok(Proposal(encoded.into()))
}

/// Decodes a request that is in the Raft log or is being proposed for it.
///
/// # Errors
///
/// If the request is malformed, or has fields or values that this build does not know. Unknown fields cannot
/// be ignored, because newer members would apply them, and the replicas would diverge.
pub fn decode_request(proposal: &Proposal) -> Result<LoggedRequest, DecodeRequestError> {
    let bytes = proposal.0.len();
    let malformed = |error: prost::DecodeError| DecodeRequestError { bytes, reason: error.to_string() };
    let mut request = Tight(Request::default());
    let mut trailer = Trailer::default();
    let mut rest = proposal.0.clone();
    while !rest.is_empty() {
        let (number, wire) = decode_key(&mut rest).map_err(malformed)?;
        if TRAILER_FIELDS.contains(&number) {
            trailer.merge_field(number, wire, &mut rest, DecodeContext::default()).map_err(malformed)?;
        } else {
            request.merge_field(number, wire, &mut rest, DecodeContext::default()).map_err(malformed)?;
        }
    }
    let has_known_fields = request.encoded_len() + trailer.encoded_len() == bytes;
    let logged = LoggedRequest { request: request.0, trailer };
    let is_known = match logged.known_operation() {
        Some(Operation::Released(_)) => logged.request.is_known(),
        Some(Operation::RotateToken(_) | Operation::ChangeRights(_)) => true,
        None => false,
    };
    if !has_known_fields || !is_known {
        return Err(DecodeRequestError {
            bytes,
            reason: "it has fields or values that this version does not support".to_owned(),
        });
    }
    Ok(logged)
}

/// Identifies one change of a key by its revision, and by its number among the changes of that revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ChangeId {
    pub(crate) revision: Revision,
    pub(crate) sub: u32,
}

impl ChangeId {
    /// The length of a `ChangeId` that is encoded as a row key.
    pub(crate) const KEY_BYTES: usize = 12;

    /// Returns the ID of the first change in the revision that follows `revision`.
    pub(crate) fn after(revision: Revision) -> Self {
        Self { revision: revision.next(), sub: 0 }
    }

    /// Encodes this ID as a row key of [`Table::Changes`]. The keys sort in the order in which the changes
    /// were made.
    pub(crate) fn to_key(self) -> [u8; Self::KEY_BYTES] {
        let mut key = [0; Self::KEY_BYTES];
        key[..8].copy_from_slice(&self.revision.0.to_be_bytes());
        key[8..].copy_from_slice(&self.sub.to_be_bytes());
        key
    }

    pub(crate) fn from_key(key: &[u8]) -> Result<Self, StateError> {
        let malformed = || StateError::malformed(Table::Changes, key, "the row key is not 12 bytes long");
        let (revision, sub) = key.split_first_chunk().ok_or_else(malformed)?;
        let sub = sub.try_into().map_err(|_| malformed())?;
        Ok(Self { revision: Revision(u64::from_be_bytes(*revision)), sub: u32::from_be_bytes(sub) })
    }
}

/// Values of at least this length count as large. A large value's length may also be stored in its key's row,
/// so that a reader can learn the length without reading the page that holds the value.
pub(crate) const LARGE_VALUE_MIN_BYTES: usize = if cfg!(test) { 16 } else { 2_048 };

/// The metadata in a live key's row. The key's value is not here, but in the `Table::Changes` row that
/// `changed` identifies.
///
/// From cluster version 2 on, a put of a large value also stores the value's length after this metadata, as a
/// postcard `u64`. That lets a reader compute a reply's size without reading the values. The length is
/// optional, so any row may lack it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyMeta {
    pub(crate) create_revision: Revision,
    pub(crate) changed: ChangeId,
    pub(crate) version: u64,
    pub(crate) lease: u64,
}

/// The header of a row in `Table::Changes`, which describes one put or deletion of a key. The key's new value
/// follows the header, and is read through [`super::value`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredChangeHeader<'k>", into = "StoredChangeHeader<'k>")]
pub(crate) struct ChangeHeader<'k> {
    pub(crate) key: &'k [u8],
    /// The key's metadata after the change, or `None` if the change deleted the key.
    pub(crate) live: Option<KeyMeta>,
    pub(crate) is_compressed: bool,
    pub(crate) previous: Previous,
}

#[derive(Serialize, Deserialize)]
struct StoredChangeHeader<'k> {
    #[serde(borrow, serialize_with = "as_bytes")]
    key: &'k [u8],
    effect: Effect,
    previous: Previous,
}

/// Whether a change deleted its key, or stored a plain or a compressed value. The order of the variants must
/// stay stable. Older builds without compression decode this enum as an `Option`, which matches the first two
/// variants. So they fail on `PutCompressed` instead of serving compressed bytes.
#[derive(Serialize, Deserialize)]
enum Effect {
    Deleted,
    Put(KeyMeta),
    PutCompressed(KeyMeta),
}

impl<'k> From<StoredChangeHeader<'k>> for ChangeHeader<'k> {
    fn from(StoredChangeHeader { key, effect, previous }: StoredChangeHeader<'k>) -> Self {
        let (live, is_compressed) = match effect {
            Effect::Deleted => (None, false),
            Effect::Put(live) => (Some(live), false),
            Effect::PutCompressed(live) => (Some(live), true),
        };
        Self { key, live, is_compressed, previous }
    }
}

impl<'k> From<ChangeHeader<'k>> for StoredChangeHeader<'k> {
    fn from(ChangeHeader { key, live, is_compressed, previous }: ChangeHeader<'k>) -> Self {
        let effect = match live {
            None => Effect::Deleted,
            Some(live) if is_compressed => Effect::PutCompressed(live),
            Some(live) => Effect::Put(live),
        };
        Self { key, effect, previous }
    }
}

pub(crate) fn as_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// The previous change of the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Previous {
    /// There was no previous change, or it was a deletion that is compacted.
    None,
    /// The previous change set the key.
    Put(ChangeId),
    /// The previous change deleted the key.
    Deleted(ChangeId),
}

/// Encodes a row's value as a checksum, the header and the raw bytes of `tail`. The checksum also covers the
/// table and the key.
pub(crate) fn encode_checksummed<H: Serialize>(table: Table, key: &[u8], header: &H, tail: &[u8]) -> Vec<u8> {
    let header_bytes = postcard::serialized_size(header).expect(ENCODES);
    let sealed = Vec::with_capacity(CHECKSUM_BYTES + header_bytes + tail.len());
    encode_checksummed_in(sealed, table, key, header, tail)
}

/// Like [`encode_checksummed`], but reuses the buffer `sealed` instead of allocating one.
pub(crate) fn encode_checksummed_in<H: Serialize>(
    mut sealed: Vec<u8>,
    table: Table,
    key: &[u8],
    header: &H,
    tail: &[u8],
) -> Vec<u8> {
    sealed.clear();
    sealed.extend_from_slice(&[0; CHECKSUM_BYTES]);
    postcard::serialize_with_flavor(header, &mut sealed).expect(ENCODES);
    sealed.extend_from_slice(tail);
    let checksum = checksum(table, key, &sealed[CHECKSUM_BYTES..]);
    sealed[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());
    sealed
}

/// Verifies a stored value's checksum, and decodes the protobuf message after it.
pub(crate) fn verify_and_decode_message<M: Message + Default>(
    table: Table,
    key: &[u8],
    sealed: &[u8],
) -> Result<M, StateError> {
    M::decode(verify(table, key, sealed)?)
        .map_err(|error| StateError::malformed(table, key, error.to_string()))
}

/// Verifies a stored value's checksum, and returns the content after it: the header and the raw bytes.
pub(crate) fn verify<'a>(table: Table, key: &[u8], sealed: &'a [u8]) -> Result<&'a [u8], StateError> {
    match sealed.split_first_chunk() {
        Some((stored, content)) if u32::from_le_bytes(*stored) == checksum(table, key, content) => {
            Ok(content)
        }
        _ => Err(StateError::Checksum { table, key: Bytes::copy_from_slice(key) }),
    }
}

/// Verifies a row's checksum. Rows of `Table::SessionOrder` always pass, because they are the only rows
/// without a checksum.
pub(crate) fn check_row(table: Table, key: &[u8], value: &[u8]) -> Result<(), StateError> {
    match table {
        Table::SessionOrder => Ok(()),
        _ => verify(table.sealed_for(), key, value).map(drop),
    }
}

/// Splits `content`, a stored value without its checksum, into its decoded header and the raw bytes after it.
/// The caller must have verified the checksum.
pub(crate) fn open<'a, H: Deserialize<'a>>(
    table: Table,
    key: &[u8],
    content: &'a [u8],
) -> Result<(H, &'a [u8]), StateError> {
    postcard::take_from_bytes(content)
        .map_err(|error| StateError::malformed(table, key, undecodable::reason(&error)))
}

/// Verifies a stored value's checksum, and returns its decoded header and the raw bytes after that.
pub(crate) fn verify_and_decode<'a, H: Deserialize<'a>>(
    table: Table,
    key: &[u8],
    sealed: &'a [u8],
) -> Result<(H, &'a [u8]), StateError> {
    open(table, key, verify(table, key, sealed)?)
}

fn checksum(table: Table, key: &[u8], content: &[u8]) -> u32 {
    static OF_TABLE: LazyLock<[u32; Table::COUNT]> =
        LazyLock::new(|| Table::ALL.map(|table| crc32c::crc32c(&[table.id()])));
    let checksum = crc32c::crc32c_append(OF_TABLE[table.index()], key);
    crc32c::crc32c_append(checksum, content)
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use aspen_model::{
        Admitted, BackupTotals, ClusterVersion, DeleteRangeResponse, NodeId, PublicKey, PutRequest, Reply,
        RequestOp, RestoreId, SecretHash, reply,
    };
    use proptest::prelude::*;
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::apply::tests::requests;
    use crate::mvcc::admissions::{self, Departure, FormerMember, IssuedTicket};
    use crate::mvcc::head::{Restored, Restoring, SessionTotals};
    use crate::mvcc::sessions::{Answer, SessionRow};

    #[test]
    fn request_comes_back_and_its_form_is_stable() {
        let request = Request::put("k", "v");
        let encoded = encode_request(&request).unwrap();
        // Field 3, 6 bytes: field 1 with "k", field 2 with "v".
        assert_eq!(&encoded.0[..], [0x1a, 6, 0x0a, 1, b'k', 0x12, 1, b'v']);
        assert_eq!(decode_request(&encoded).unwrap(), request.into());
    }

    #[test]
    fn trailer_is_stable_and_has_its_fields_in_any_order_but_only_once() {
        let (request, trailer) = (
            Request::put("k", "v"),
            Trailer { proposed_at_ms: 7, original_bytes: 9, salt: 11, ..Trailer::default() },
        );
        let (plain, time, length) = (encode_request(&request).unwrap().0, [0x80, 2, 7], [0x88, 2, 9]);
        let salt = [0x91, 2, 11, 0, 0, 0, 0, 0, 0, 0];
        let with =
            |first: [u8; 3], second: [u8; 3]| Proposal([&plain[..], &first, &second, &salt].concat().into());
        assert_eq!(encode_with(&request, &trailer).unwrap().0, with(time, length).0);
        assert_eq!(decode_request(&with(length, time)), Ok(LoggedRequest { request, trailer }));
        assert!(decode_request(&with(time, time)).is_err());
    }

    #[test]
    fn request_over_the_limit_is_refused() {
        let half: RequestOp = PutRequest::new("k", vec![0; limits::REQUEST_CEILING_BYTES / 2]).into();
        assert!(encode_request(&Request::all(vec![half.clone(), half.clone()])).is_ok());
        let error = encode_request(&Request::all(vec![half.clone(), half.clone(), half])).unwrap_err();
        assert!(matches!(error, KvError::RequestTooLarge { bytes, .. } if bytes > limits::ENTRY_MAX_BYTES));
    }

    #[test]
    fn request_of_a_newer_version_or_garbage_is_refused_and_never_applied_in_part() {
        let mut newer = encode_request(&Request::put("k", "v")).unwrap().0.to_vec();
        // Field 99, a number.
        newer.extend([0x98, 6, 1]);
        let only_new = vec![0x98, 6, 1];
        let mut inside = encode_request(&Request::put("k", "v")).unwrap().0.to_vec();
        inside[1] += 3;
        inside.extend([0x98, 6, 1]);
        for unknown in [newer, only_new, inside, vec![], vec![1, 9, 9, 9]] {
            let error = decode_request(&Proposal(unknown.clone().into())).unwrap_err();
            assert!(error.to_string().contains("a newer node wrote it"), "{unknown:?}: {error}");
        }
    }

    #[test]
    fn changes_sort_as_their_keys() {
        let low = ChangeId { revision: Revision(1), sub: u32::MAX };
        let high = ChangeId { revision: Revision(2), sub: 0 };
        assert!(low.to_key() < high.to_key());
        assert_eq!(ChangeId::from_key(&high.to_key()).unwrap(), high);
        assert!(ChangeId::from_key(b"short").is_err());
    }

    /// Whether a header comes back as it was sealed, with what stands behind it.
    fn comes_back<H>(table: Table, key: &[u8], header: &H, tail: &[u8]) -> Result<(), TestCaseError>
    where
        H: Serialize + DeserializeOwned + PartialEq + Debug,
    {
        let sealed = encode_checksummed(table, key, header, tail);
        let (opened, rest): (H, _) = verify_and_decode(table, key, &sealed).unwrap();
        prop_assert_eq!(&opened, header);
        prop_assert_eq!(rest, tail);
        Ok(())
    }

    fn any_answer() -> impl Strategy<Value = Answer> {
        let done = (0..i64::MAX, any::<bool>(), 0..i64::MAX).prop_map(|(revision, replayed, deleted)| {
            let deleted = DeleteRangeResponse { deleted, ..DeleteRangeResponse::default() };
            Ok(Reply { revision, replayed, outcome: Some(reply::Outcome::DeleteRange(deleted)) })
        });
        let refused = any::<(usize, usize)>()
            .prop_map(|(bytes, max_bytes)| Err(KvError::KeyTooLarge { bytes, max_bytes }));
        let forgotten =
            any::<u64>().prop_map(|revision| Err(KvError::SessionExpired { forgotten: Revision(revision) }));
        prop_oneof![done, refused, forgotten, Just(Err(KvError::EmptyKey))]
    }

    proptest! {
        #[test]
        fn any_request_comes_back(requests in requests()) {
            for request in requests {
                prop_assert_eq!(decode_request(&encode_request(&request).unwrap()).unwrap(), request.into());
            }
        }

        /// Releases write the bytes of the public `Request`, and then the trailer's fields that are not zero.
        #[test]
        fn logged_request_has_the_bytes_that_releases_write(
            requests in requests(),
            numbers in prop::array::uniform3(prop_oneof![Just(0), any::<u64>()]),
        ) {
            let [proposed_at_ms, original_bytes, salt] = numbers;
            for request in requests {
                let mut released = request.encode_to_vec();
                for (key, number) in [([0x80, 2], proposed_at_ms), ([0x88, 2], original_bytes)] {
                    if number != 0 {
                        released.extend(key);
                        prost::encoding::encode_varint(number, &mut released);
                    }
                }
                if salt != 0 {
                    released.extend([0x91, 2].into_iter().chain(salt.to_le_bytes()));
                }
                let trailer = Trailer { proposed_at_ms, original_bytes, salt, ..Trailer::default() };
                let logged = LoggedRequest { request, trailer };
                prop_assert_eq!(&encode_with(&logged.request, &logged.trailer).unwrap().0, &released);
                prop_assert_eq!(decode_request(&Proposal(released.into())).unwrap(), logged);
            }
        }

        #[test]
        fn headers_of_records_round_trip(
            created: u64, changed: (u64, u32), version: u64, lease: u64, key: Vec<u8>, value: Vec<u8>, kind in 0..3_usize,
        ) {
            let changed = ChangeId { revision: Revision(changed.0), sub: changed.1 };
            prop_assert_eq!(ChangeId::from_key(&changed.to_key()).unwrap(), changed);
            let live = KeyMeta { create_revision: Revision(created), changed, version, lease };
            comes_back(Table::Keys, &key, &live, &[])?;
            comes_back(Table::Tombstones, &key, &changed, &[])?;
            let previous = [Previous::None, Previous::Put(changed), Previous::Deleted(changed)][kind];
            let header = ChangeHeader { key: &key, live: (kind > 0).then_some(live), is_compressed: kind > 1, previous };
            let sealed = encode_checksummed(Table::Changes, &changed.to_key(), &header, &value);
            let opened: (ChangeHeader<'_>, _) = verify_and_decode(Table::Changes, &changed.to_key(), &sealed).unwrap();
            prop_assert_eq!(opened, (header, &value[..]));
        }

        #[test]
        fn sessions_and_their_replies_round_trip(
            id: u128, sequence: u64, stamp: u64, before: u64, reply in any_answer(), totals: (u64, u64, u64, u64, u64),
        ) {
            let session = SessionRow { sequence, stamp, revision_before: Revision(before) };
            let key = id.to_be_bytes();
            let encoded = postcard::to_vec(&reply).unwrap();
            comes_back(Table::Sessions, &key, &session, &encoded)?;
            prop_assert_eq!(open::<Answer>(Table::Sessions, &key, &encoded).unwrap(), (reply, &[][..]));
            let (count, reply_bytes, forgotten, next_stamp, first_stamp) = totals;
            let forgotten = Revision(forgotten);
            let totals = SessionTotals { count, reply_bytes, forgotten, next_stamp, first_stamp };
            comes_back(Table::Meta, b"sessions", &totals, &[])?;
        }

        #[test]
        fn facts_of_restores_round_trip(
            id: u128, revisions: (u64, u64), replace: bool, staged: (u64, u32, u32), last_key: Vec<u8>,
        ) {
            let id = RestoreId(uuid::Uuid::from_u128(id));
            let (keys, chunks, checksum) = staged;
            let restoring = Restoring {
                id,
                backup_revision: Revision(revisions.0),
                revision: Revision(revisions.1),
                replace,
                staged: BackupTotals { keys, chunks: chunks.into(), checksum },
                staged_leases: keys,
                last_key: last_key.into(),
            };
            comes_back(Table::Meta, b"restoring", &Some(restoring), &[])?;
            comes_back(Table::Meta, b"restored", &Some(Restored { id, revision: Revision(revisions.1) }), &[])?;
        }

        #[test]
        fn rows_of_admissions_round_trip(
            hash: [u8; 32], key: [u8; 32], numbers: (u64, u32, u64, u64), wants_vote: bool, is_member: bool,
            has_ticket: bool,
        ) {
            let (hash, public_key) = (SecretHash(hash), PublicKey(key));
            let (at_ms, uses_left, node_id, incarnation) = numbers;
            let ticket = IssuedTicket { expires_at_ms: at_ms, uses_left };
            comes_back(Table::Admissions, &admissions::ticket_key(&hash), &ticket, &[])?;
            let ticket = has_ticket.then_some(hash);
            let supports = ClusterVersion(uses_left);
            let node = Admitted {
                public_key,
                incarnation,
                starts: at_ms,
                supports,
                wants_vote,
                is_member,
                ticket,
                since_ms: at_ms,
            };
            comes_back(Table::Admissions, &admissions::node_key(NodeId(node_id)), &node, &[])?;
            let former = FormerMember { node_id: NodeId(node_id), removed_at: at_ms };
            comes_back(Table::Admissions, &admissions::former_key(&public_key), &former, &[])?;
            comes_back(Table::Admissions, admissions::VERSION_KEY, &supports, &[])?;
            let departure = Departure { successor: wants_vote.then_some(NodeId(incarnation)) };
            comes_back(Table::Admissions, &admissions::departure_key(NodeId(node_id)), &departure, &[])?;
        }

        #[test]
        fn sealed_values_round_trip_and_refuse_every_bit_flip(
            key: Vec<u8>, tail: Vec<u8>, revision: u64, bit: prop::sample::Index,
        ) {
            let header = ChangeId { revision: Revision(revision), sub: 7 };
            let mut sealed = encode_checksummed(Table::Keys, &key, &header, &tail);
            let (opened, rest): (ChangeId, _) = verify_and_decode(Table::Keys, &key, &sealed).unwrap();
            prop_assert_eq!(opened, header);
            prop_assert_eq!(rest, &tail[..]);
            prop_assert!(verify(Table::Changes, &key, &sealed).is_err(), "another table");
            let bit = bit.index(sealed.len() * 8);
            sealed[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(verify(Table::Keys, &key, &sealed).is_err());
        }
    }
}
