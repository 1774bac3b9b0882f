//! A running hash of the log, called the lineage. It distinguishes two histories whose entries have the same log IDs, and is
//! stored in the table `meta` (ADR 0064).
//!
//! A leader whose disk was rolled back can write different entries under log IDs that it has used before. To detect that, the
//! state keeps a running hash of all applied entries. The hash is a sum over the entries, so its value at another index can be
//! computed by adding or subtracting the entries in between. That is impossible for purged entries, so the state also keeps
//! anchors. An anchor is the hash at a leader's first entry, or at that leader's first request, which carries a random number.
//!
//! ```text
//! "lineage"   Lineage { hash: 0x91c4.., anchor: (T3-N1.42, 0x07be..), has_request: true }
//! "anchors"   [(T2-N2.17, 0x5d10..), (T3-N1.41, 0xe2a9..), (T3-N1.42, 0x07be..)]
//! ```
//!
//! # Invariants
//! - There are no rows below cluster version 5. They begin with the entry that raises the version.
//! - The types and the hash are on disk, and must stay stable.

use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

use super::error::StateError;
use super::head;
use super::table::Table;
use super::tables::{TableWriter, Tables};
use crate::types::{Entry, LogId};

// The keys must stay stable.
const LINEAGE: &[u8] = b"lineage";
const ANCHORS: &[u8] = b"anchors";

/// The most anchors (log IDs with their running hashes) that are kept, up to two for each leader. Purged entries before the oldest anchor
/// can be compared only by the order of their log IDs.
const ANCHORS_MAX_COUNT: usize = 1_024;

/// An entry with the running hash up to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anchor {
    /// The ID of the last log entry that the hash covers.
    pub log_id: LogId,
    /// The running hash of the log up to and including that entry.
    pub hash: u64,
}

/// What one entry adds to the running hash.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fingerprint {
    pub(crate) log_id: LogId,
    pub(crate) hash: u64,
    is_request: bool,
}

impl Fingerprint {
    pub(crate) fn of(entry: &Entry) -> Self {
        let checksum = match &entry.payload {
            EntryPayload::Blank => 0,
            EntryPayload::Normal(proposal) => crc32c::crc32c(&proposal.0),
            EntryPayload::Membership(membership) => {
                crc32c::crc32c(&postcard::to_stdvec(membership).expect("the log encodes memberships alike"))
            }
        };
        let hash = hash_of(entry.log_id, checksum);
        Self { log_id: entry.log_id, hash, is_request: matches!(entry.payload, EntryPayload::Normal(_)) }
    }
}

fn hash_of(LogId { leader_id, index }: LogId, checksum: u32) -> u64 {
    let words = [leader_id.term, leader_id.node_id.0, index, checksum.into()];
    words.into_iter().fold(0, |hash, word| mix(hash ^ word))
}

/// Scrambles a word with one step of SplitMix64. The running hash is a sum, and in a sum of plain checksums the differences of
/// two entries could cancel out.
fn mix(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

/// The running hash of the log at one entry, with the last anchor: the hash at a leader's first entry or first request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lineage {
    pub(crate) hash: u64,
    pub(crate) anchor: Anchor,
    /// Whether the leader that wrote the entry `anchor` has logged a request yet.
    has_request: bool,
}

impl Lineage {
    /// Starts the running hash at the entry `log_id`. Only the ID is hashed, not the content: if an earlier release of Aspen
    /// applied the entry, the state knows only its ID.
    pub(crate) fn begin(log_id: LogId) -> Self {
        let hash = hash_of(log_id, 0);
        Self { hash, anchor: Anchor { log_id, hash }, has_request: false }
    }

    /// Adds the next log entry to the running hash. A leader's first entry or first request becomes the new anchor.
    pub(crate) fn then(self, Fingerprint { log_id, hash, is_request }: Fingerprint) -> Self {
        let hash = self.hash.wrapping_add(hash);
        if log_id.leader_id != self.anchor.log_id.leader_id || is_request && !self.has_request {
            return Self { hash, anchor: Anchor { log_id, hash }, has_request: is_request };
        }
        Self { hash, ..self }
    }

    /// Loads the running hash of the log at the last applied entry. There is none below cluster version 5.
    pub(crate) fn load(tables: &Tables) -> Result<Option<Self>, StateError> {
        head::load(tables, LINEAGE)
    }

    /// Stores the running hash. For `None`, the row is removed. That records its absence in memory, so the next batch need not
    /// look for the row on disk.
    pub(crate) fn store(lineage: Option<Self>, tables: &mut TableWriter) {
        match lineage {
            Some(_) => tables.put_header(Table::Meta, LINEAGE, &lineage),
            None => tables.remove(Table::Meta, LINEAGE),
        }
    }
}

/// The last applied entry, with the log's running hash up to it.
pub(crate) struct Applied {
    pub(crate) last: Option<LogId>,
    pub(crate) lineage: Option<Lineage>,
    pub(crate) anchors: Vec<Anchor>,
}

/// The stored running hashes at each leader's first entry and first request, the oldest first.
pub(crate) fn anchors(tables: &Tables) -> Result<Vec<Anchor>, StateError> {
    head::load(tables, ANCHORS)
}

/// Stores an entry's running hash, and drops the oldest stored one beyond the limit.
pub(crate) fn add_anchor(tables: &mut TableWriter, anchor: Anchor) -> Result<(), StateError> {
    let mut anchors = anchors(tables)?;
    assert!(anchors.last().is_none_or(|last| last.log_id < anchor.log_id), "anchors follow the log's order");
    anchors.push(anchor);
    anchors.drain(..anchors.len().saturating_sub(ANCHORS_MAX_COUNT));
    tables.put_header(Table::Meta, ANCHORS, &anchors);
    Ok(())
}
