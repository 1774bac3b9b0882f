//! Hashes a chunk of consecutive keys and their values at one revision, so that members can compare their
//! data.
//!
//! # Invariants
//!
//! A chunk's hash and its end depend only on the keys and values, never on how they are stored or read.
//! Members of different versions compare both, so both must stay stable.

use aspen_model::response_op::Response;
use aspen_model::{KeyRange, KeyValue, KvError, NodeId, RangeRequest, Revision};
use aspen_store::state::StateReader;
use aspen_store::state::query::Query;
use crc32c::crc32c_append;
use serde::{Deserialize, Serialize};

/// Size at which a chunk of keys ends, counted in hashed bytes. Members read chunks at the rate of the scrub
/// (the periodic check of the disk). At that rate, a chunk of this size takes longer than the round trip that
/// requests it, even between continents.
pub(crate) const CHUNK_BYTES: usize = 1024 * 1024;

/// Maximum bytes of keys and values that are read into memory at a time for hashing. A single key and value
/// may exceed it.
const STEP_MAX_BYTES: usize = 128 * 1024;

/// Maximum length of the key prefix that marks the start of a chunk. A prefix is used because a complete key
/// may be too long to send in a message.
const START_MAX_BYTES: usize = 4 * 1024;

/// A request to hash one chunk of consecutive keys at a revision.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Chunk {
    pub(crate) caller: NodeId,
    /// The chunk starts at the first key that is greater than or equal to this value.
    pub(crate) from: Vec<u8>,
    pub(crate) revision: Revision,
    /// The log index that the member must have applied before it hashes the chunk.
    pub(crate) index: u64,
}

/// A member's result for a chunk.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Hashed {
    /// The chunk's hash, and where the chunk ends. It is `None` if the member's state lacks the requested
    /// revision, which also counts as a difference between members.
    pub(crate) digest: Option<Digest>,
    /// The log index that the member had applied when it finished hashing.
    pub(crate) index: u64,
    /// Whether an earlier comparison has proved the member's state wrong.
    pub(crate) is_outvoted: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest {
    pub hash: u32,
    /// The start of the next chunk, if there is one.
    pub next: Option<Vec<u8>>,
}

impl Chunk {
    /// Waits until this node has applied the log up to `index`, and then hashes the chunk. The wait has no
    /// limit, so the caller must apply a timeout.
    pub(super) async fn hash(&self, reader: &StateReader) -> Result<Hashed, KvError> {
        reader.applied(self.index).await;
        let digest = match self.digest(reader).await {
            Err(KvError::FutureRevision { .. }) => None,
            digest => Some(digest?),
        };
        Ok(Hashed { digest, index: reader.applied_index().unwrap_or(0), is_outvoted: reader.is_outvoted() })
    }

    async fn digest(&self, reader: &StateReader) -> Result<Digest, KvError> {
        let range = RangeRequest::from(KeyRange::starting_at(&self.from)).at(self.revision);
        let (mut found, view) = reader.find(Query::Range(range)).await?;
        let Response::ResponseRange(first) = found.response else {
            panic!("a range has the response of another kind")
        };
        let mut hasher = Hasher::default().update(&first.kvs);
        if let Some(((_, mut listing), view)) = found.missing.pop().zip(view) {
            while !listing.is_done() && hasher.digest.next.is_none() {
                let max_bytes = listing.needs_bytes().unwrap_or(0).max(STEP_MAX_BYTES);
                (listing, hasher) =
                    reader.step(view.clone(), listing, max_bytes, move |kvs| hasher.update(&kvs)).await?;
            }
        }
        Ok(hasher.digest)
    }
}

#[derive(Default)]
struct Hasher {
    digest: Digest,
    bytes: usize,
    /// The first bytes of the last hashed key, up to `START_MAX_BYTES`.
    last: Vec<u8>,
}

impl Hasher {
    fn update(mut self, kvs: &[KeyValue]) -> Self {
        for kv in kvs {
            let start = &kv.key[..kv.key.len().min(START_MAX_BYTES)];
            if self.bytes >= CHUNK_BYTES && start != self.last {
                self.digest.next = Some(start.to_vec());
                break;
            }
            start.clone_into(&mut self.last);
            let lengths = [kv.key.len() as u64, kv.value.len() as u64].map(u64::to_le_bytes);
            let numbers = [kv.create_revision, kv.mod_revision, kv.version, kv.lease].map(i64::to_le_bytes);
            for part in [lengths.as_flattened(), numbers.as_flattened(), &kv.key[..], &kv.value[..]] {
                self.digest.hash = crc32c_append(self.digest.hash, part);
                self.bytes += part.len();
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_keeps_its_input() {
        let kv = KeyValue {
            key: "k".into(),
            value: "vv".into(),
            create_revision: 3,
            mod_revision: 4,
            version: 5,
            lease: 6,
        };
        let input: Vec<u8> = (1..=6_u64).flat_map(u64::to_le_bytes).chain(*b"kvv").collect();
        assert_eq!(
            Hasher::default().update(&[kv]).digest,
            Digest { hash: crc32c::crc32c(&input), next: None }
        );
    }

    #[test]
    fn a_chunk_ends_where_a_short_start_separates_two_keys_whatever_the_steps() {
        let kvs = [(b'a', 0), (b'a', 1), (b'b', 0)].map(|(byte, more)| KeyValue {
            key: vec![byte; CHUNK_BYTES + more].into(),
            ..KeyValue::default()
        });
        let digest = Hasher::default().update(&kvs).digest;
        assert_eq!(digest.next, Some(vec![b'b'; START_MAX_BYTES]));
        assert_eq!(kvs.chunks(1).fold(Hasher::default(), Hasher::update).digest, digest);
    }
}
