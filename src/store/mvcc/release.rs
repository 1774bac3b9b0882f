//! Records that the leader has removed a member automatically. These records are used below cluster version
//! 4, where machines have no rows of their own.
//!
//! A record is stored as a join ticket with no uses left. All versions of Aspen apply such a ticket alike,
//! and none lists or redeems it. A real ticket is identified by the hash of its secret. A record has these
//! bytes in place of that hash, and no known secret hashes to them:
//!
//! ```text
//! 00 00 00 00 00 00 00 03   the node ID. These bytes are the ticket's ID, so one revocation ends all its records
//! 72 65 6c 65 61 73 65      "release"
//! 76                        `v` if the machine returns to vote, `l` if as a learner, `-` if it has not asked to return
//! 00 00 01 a3 18 5c 50 00   the time, in milliseconds since 1970
//! 9f 41 0c 77 e2 05 b8 d3   the first bytes of its key
//! ```
//!
//! # Invariants
//! - These bytes are stored, and must stay stable.
//! - A machine's own row overrides these records, and a later record overrides an earlier one.

use aspen_model::{Admission, NodeId, PublicKey, SecretHash, TicketId};

use super::admissions;
use super::error::StateError;
use super::machine::Machine;
use super::tables::Tables;

const TAG: &[u8; 7] = b"release";

/// How long the cluster remembers that it removed a machine automatically. During this time the machine may
/// rejoin with its old public key. The time is long enough to repair a disk, and spans several downgrade
/// windows. (A downgrade window is the time after an upgrade in which the cluster keeps its old version.)
const RELEASE_KEPT_MS: u64 = 30 * 24 * 60 * 60 * 1_000;

/// The most records of automatic removals that are kept. Each record is stored as a join ticket, and the
/// cluster holds only a limited number of tickets. Without this limit, a machine that loses its key at each
/// boot would use them all up.
pub const RELEASES_MAX_COUNT: usize = 256;

/// The record that the leader has removed a node ID automatically. The machine may rejoin with the same
/// public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AutomaticRemoval {
    /// The removed ID.
    pub node_id: NodeId,
    /// Set if the machine asked to be removed so that it can rejoin, and `Some(true)` if it is to rejoin as a
    /// voter. See [`Machine::returns_to_vote`].
    pub returns_to_vote: Option<bool>,
    /// When the removal was recorded, in milliseconds since 1970 by the leader's clock.
    pub at_ms: u64,
    key_prefix: [u8; 8],
}

impl AutomaticRemoval {
    /// Creates the record that `machine`'s current node ID was removed automatically at `at_ms`.
    pub fn new(key: &PublicKey, machine: &Machine, at_ms: u64) -> Self {
        let key_prefix = *key.0.first_chunk().expect("a key has 32 bytes");
        Self { node_id: machine.node_id, returns_to_vote: machine.returns_to_vote, at_ms, key_prefix }
    }

    /// Whether the removed machine has the public key `key`. Only the first 8 bytes are stored and compared.
    pub fn is_of(&self, key: &PublicKey) -> bool {
        key.0.starts_with(&self.key_prefix)
    }

    /// The request that records this removal, as a join ticket with no uses.
    pub fn record(&self) -> Admission {
        Admission::issue(&self.encode(), self.at_ms.saturating_add(RELEASE_KEPT_MS), 0)
    }

    /// The request that deletes all records of automatic removals of this node ID.
    pub fn revoke(&self) -> Admission {
        Admission::revoke(TicketId::of(&self.encode()))
    }

    fn encode(&self) -> SecretHash {
        let kind = match self.returns_to_vote {
            Some(true) => b'v',
            Some(false) => b'l',
            None => b'-',
        };
        let (node_id, at_ms) = (self.node_id.0.to_be_bytes(), self.at_ms.to_be_bytes());
        SecretHash::of_message(&[&node_id[..], TAG, &[kind], &at_ms, &self.key_prefix].concat())
    }

    fn decode(hash: &SecretHash) -> Option<Self> {
        let (node_id, rest) = hash.0.split_first_chunk()?;
        let (kind, rest) = rest.strip_prefix(TAG)?.split_first()?;
        let (at_ms, key_prefix) = rest.split_first_chunk()?;
        let returns_to_vote = match kind {
            b'v' => Some(true),
            b'l' => Some(false),
            b'-' => None,
            _ => return None,
        };
        Some(Self {
            node_id: NodeId(u64::from_be_bytes(*node_id)),
            returns_to_vote,
            at_ms: u64::from_be_bytes(*at_ms),
            key_prefix: key_prefix.try_into().ok()?,
        })
    }

    fn machine(&self) -> Machine {
        let Self { node_id, returns_to_vote, at_ms, .. } = *self;
        let healed_at_ms = returns_to_vote.map(|_| at_ms).into_iter().collect();
        Machine { node_id, is_released: true, returns_to_vote, healed_at_ms, ..Machine::default() }
    }
}

/// The records of automatic removals that have not expired, the oldest first.
pub(crate) fn all(tables: &Tables, now_ms: u64) -> Result<Vec<AutomaticRemoval>, StateError> {
    let mut releases = Vec::new();
    for (key, ticket) in admissions::tickets(tables)? {
        if ticket.uses_left == 0 && ticket.expires_at_ms > now_ms {
            releases.extend(AutomaticRemoval::decode(&admissions::ticket_hash(&key)?));
        }
    }
    releases.sort_by_key(|release| release.at_ms);
    Ok(releases)
}

/// Looks up the machine with the public key `key`. If the machine has no row of its own, the result is built
/// from its last automatic removal in `releases`.
pub(crate) fn machine(
    tables: &Tables,
    releases: &[AutomaticRemoval],
    key: &PublicKey,
) -> Result<Option<Machine>, StateError> {
    let last = || releases.iter().rfind(|release| release.is_of(key));
    Ok(admissions::machine(tables, key)?.or_else(|| last().map(AutomaticRemoval::machine)))
}

/// Returns the machines whose last node ID the leader has removed automatically, or has begun to remove. Both
/// current and former members are considered.
pub(crate) fn released_machines(tables: &Tables, now_ms: u64) -> Result<Vec<Machine>, StateError> {
    let releases = all(tables, now_ms)?;
    let former = admissions::former_members(tables)?.into_iter().map(|(key, former)| (former.node_id, key));
    let admitted = admissions::nodes(tables)?.into_iter().map(|(node_id, node)| (node_id, node.public_key));
    let mut machines = Vec::new();
    for (node_id, key) in former.chain(admitted) {
        machines.extend(machine(tables, &releases, &key)?.filter(|machine| machine.has_released(node_id)));
    }
    Ok(machines)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: PublicKey = PublicKey([9; 32]);

    fn release(returns_to_vote: Option<bool>, at_ms: u64) -> AutomaticRemoval {
        AutomaticRemoval::new(
            &KEY,
            &Machine { node_id: NodeId(3), returns_to_vote, ..Machine::default() },
            at_ms,
        )
    }

    #[test]
    fn a_release_has_stable_bytes_and_a_hash_is_no_release() {
        let bytes = b"\0\0\0\0\0\0\0\x03releasev\0\0\0\0\0\0\0\x07\t\t\t\t\t\t\t\t";
        assert_eq!(&release(Some(true), 7).encode().0, bytes);
        for kind in [Some(true), Some(false), None] {
            assert_eq!(AutomaticRemoval::decode(&release(kind, 7).encode()), Some(release(kind, 7)));
            assert_eq!(release(kind, 8).revoke(), release(None, 7).revoke());
        }
        assert_eq!(AutomaticRemoval::decode(&SecretHash([b'v'; 32])), None);
    }

    #[test]
    fn the_last_release_of_a_key_counts() {
        let tables = Tables::from(&crate::mvcc::tables::TableWriter::default());
        let releases = [release(None, 1), release(Some(true), 2)];
        let found = machine(&tables, &releases, &KEY).unwrap().unwrap();
        assert!(found.has_released(NodeId(3)));
        assert_eq!((found.returns_to_vote, found.healed_at_ms), (Some(true), vec![2]));
        assert_eq!(machine(&tables, &releases, &PublicKey([8; 32])).unwrap(), None);
    }
}
