//! Maps each host name in `initial_cluster` to a member's public key. Also decides how a running node answers
//! other nodes that dial its host name.
//!
//! # Invariants
//!
//! - While `initial_cluster` lists a member's host name, a poll takes that name from the member only in
//!   exchange for another one. Stale DNS therefore leaves no member without a name.
//! - Knowing the cluster secret does not admit a key that an operator has removed.

use std::collections::BTreeSet;

use aspen_model::{ClusterError, ClusterId, KvError, Member, NodeId, PublicKey, Role};

use super::facts::{Directory, Keys, Settings};
use crate::bootstrap::by_name::{Affiliation, Reached};

/// A member counts as unresponsive once the leader has not heard from it for this long, which is several
/// heartbeats. Only then may another node take over its host name.
const UNRESPONSIVE_AFTER_MS: u64 = 3_000;

/// Why this node refuses a poll or a ticket request from a caller that has dialed its host name. The messages
/// contain no times, so a repeated refusal has the same text, and the caller logs it only once.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameRefusal {
    /// `aspen-node recover` has replaced this node's cluster with a new one. The caller must neither join the
    /// old cluster nor bootstrap one with this node.
    #[error("it has stopped serving, because `aspen-node recover` replaced its cluster")]
    Replaced,
    /// This node's Raft stopped before the node belonged to a cluster.
    #[error("it is stopping")]
    Stopping,
    /// The caller's host name is not in this node's `initial_cluster`.
    #[error("its initial_cluster does not list {0}. Give it the new list, and reload it")]
    NotListed(String),
    /// An operator has removed the caller's key.
    #[error(
        "an operator has removed the key {0}. Start the node with a ticket from `aspen ticket new`, or on an empty data directory with a new key"
    )]
    Barred(PublicKey),
    /// The caller's host name belongs to a member that still runs.
    #[error(
        "{0} is the name of node {1}, which has responded within the last seconds. If that node still runs, stop it, or give the new one its own name"
    )]
    Taken(String, NodeId),
    /// The cluster has no quorum, so no leader can issue a ticket.
    #[error(
        "the cluster has no quorum. Start the members that still have their data. If a majority has lost it, stop one of the remaining members and run `aspen-node recover` on it"
    )]
    NoQuorum,
    /// A cluster operation or a disk access has failed with this error message.
    #[error("{0}")]
    Failed(String),
}

impl From<ClusterError> for NameRefusal {
    fn from(error: ClusterError) -> Self {
        match error {
            ClusterError::Kv(KvError::NoQuorum { .. }) => Self::NoQuorum,
            other => Self::Failed(other.to_string()),
        }
    }
}

/// Returns what a running node answers to a poll of its host name: that it is a member, is ready to
/// bootstrap, or neither.
///
/// # Errors
///
/// `NameRefusal::Stopping` if the node is not new, but lacks a cluster ID or a node ID.
pub fn affiliation(
    settings: &Settings,
    directory: Directory,
    has_log: bool,
) -> Result<Affiliation, NameRefusal> {
    match (directory.cluster_id, directory.node_id) {
        _ if directory.is_new(has_log) => Ok(match directory.initial.filter(|_| settings.may_bootstrap) {
            Some(founders) => Affiliation::New { names: settings.names.clone(), founders: Some(founders) },
            None => Affiliation::Manual,
        }),
        (Some(cluster_id), Some(node_id)) => {
            Ok(Affiliation::Member { cluster_id, node_id, keys: directory.keys })
        }
        _ => Err(NameRefusal::Stopping),
    }
}

/// The request for a join ticket from a node that has proved that it knows the cluster secret.
pub struct Claim<'a> {
    /// The public key of the node that asks for the ticket.
    pub key: PublicKey,
    /// The caller's host name in `initial_cluster`.
    pub name: &'a str,
    /// The keys that any member, or the replicated state, has recorded for the host name `name`.
    pub holders: &'a [PublicKey],
    /// Whether an operator has removed the requesting node's key from the cluster.
    pub is_barred: bool,
}

/// Checks that this member (`own_id`) may issue a join ticket to a caller that claims a host name from
/// `initial_cluster`.
///
/// # Errors
/// The reason for refusing the ticket.
pub fn ensure_may_issue(claim: &Claim<'_>, own_id: NodeId, members: &[Member]) -> Result<(), NameRefusal> {
    if claim.is_barred {
        return Err(NameRefusal::Barred(claim.key));
    }
    let has_name =
        |it: &&Member| it.public_key.is_some_and(|key| key != claim.key && claim.holders.contains(&key));
    for old in members.iter().filter(has_name) {
        let responds = old.role == Role::Leader
            || old.node_id == own_id
            || old.last_heard_ms.is_some_and(|ago_ms| ago_ms < UNRESPONSIVE_AFTER_MS);
        if responds {
            return Err(NameRefusal::Taken(claim.name.to_owned(), old.node_id));
        }
    }
    Ok(())
}

/// Returns the key of the node that answered at the host name `name`, if exactly one node answered and it
/// belongs to this cluster.
///
/// If that node has recorded a different host name for itself, the result is `None` unless `is_taken` is
/// true. `is_taken` means that a member already holds `name`, so the two members may have swapped their
/// names.
pub(crate) fn member_at(
    settings: &Settings,
    cluster: Option<ClusterId>,
    (name, is_taken): (&str, bool),
    reached: &[Reached],
) -> Option<PublicKey> {
    match reached {
        [Reached::Own] => Some(settings.key),
        [Reached::Other(info, Affiliation::Member { cluster_id, keys, .. })]
            if Some(*cluster_id) == cluster =>
        {
            let is_elsewhere = keys.iter().any(|(other, key)| {
                *key == info.public_key && other != name && settings.names.contains(other)
            });
            (is_taken || !is_elsewhere).then_some(info.public_key)
        }
        _ => None,
    }
}

/// Updates `keys`, the recorded public key for each host name, from `leads`, the key that answered at each
/// name in a poll. Drops host names that are not in `names`. A name that is recorded for a current member
/// gets another key only if members have swapped their names.
pub fn assign(keys: &mut Keys, names: &[String], members: &[PublicKey], leads: &Keys) {
    keys.retain(|name, _| names.contains(name));
    let is_moved = |(name, key): &(&String, &PublicKey)| {
        members.contains(key)
            && keys.get(*name).is_some_and(|holder| holder != *key && members.contains(holder))
    };
    let moved: Keys = leads.iter().filter(is_moved).map(|(name, key)| (name.clone(), *key)).collect();
    if moved.keys().map(|name| &keys[name]).collect::<BTreeSet<_>>() == moved.values().collect() {
        keys.extend(moved);
    }
    for (name, key) in leads {
        let is_taken = keys.get(name).is_some_and(|holder| members.contains(holder));
        if names.contains(name) && !is_taken && !keys.values().any(|known| known == key) {
            keys.insert(name.clone(), *key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(pairs: &[(&str, u8)]) -> Keys {
        pairs.iter().map(|(name, key)| ((*name).to_owned(), PublicKey([*key; 32]))).collect()
    }

    /// What becomes of the names a, b and c of the keys 1, 2 and 3.
    fn assigned(members: &[u8], leads: &[(&str, u8)]) -> Vec<u8> {
        let mut recorded = keys(&[("a", 1), ("b", 2), ("c", 3)]);
        let members: Vec<PublicKey> = members.iter().map(|key| PublicKey([*key; 32])).collect();
        assign(&mut recorded, &["a", "b", "c"].map(String::from), &members, &keys(leads));
        recorded.values().map(|key| key.0[0]).collect()
    }

    #[test]
    fn a_name_gets_a_new_key_only_after_its_member_was_removed() {
        assert_eq!(assigned(&[1, 2, 3], &[("a", 4)]), [1, 2, 3]);
        assert_eq!(assigned(&[2, 3], &[("a", 2), ("unlisted", 4)]), [1, 2, 3]);
        assert_eq!(assigned(&[2, 3], &[("a", 4)]), [4, 2, 3]);
    }

    #[test]
    fn members_exchange_names_only_if_each_keeps_one() {
        assert_eq!(assigned(&[1, 2, 3], &[("b", 3), ("c", 2)]), [1, 3, 2]);
        assert_eq!(assigned(&[1, 2, 3], &[("a", 2), ("b", 3), ("c", 1)]), [2, 3, 1]);
        assert_eq!(assigned(&[1, 2, 3], &[("b", 3), ("c", 3)]), [1, 2, 3]);
        assert_eq!(assigned(&[1, 2, 3], &[("a", 2), ("b", 3), ("c", 2)]), [1, 2, 3]);
    }

    #[test]
    fn no_ticket_is_issued_for_a_barred_key_or_the_name_of_a_member_that_responds() {
        let (key, old) = (PublicKey([9; 32]), PublicKey([2; 32]));
        let member = |last_heard_ms| {
            let mut member = Member::default();
            member.node_id = NodeId(2);
            member.role = Role::Follower;
            member.public_key = Some(old);
            member.last_heard_ms = Some(last_heard_ms);
            member
        };
        let issue = |is_barred, last_heard_ms| {
            let claim = Claim { key, name: "b", holders: &[old], is_barred };
            ensure_may_issue(&claim, NodeId(1), &[member(last_heard_ms)])
        };
        assert_eq!(issue(false, UNRESPONSIVE_AFTER_MS), Ok(()));
        assert_eq!(issue(false, 0), Err(NameRefusal::Taken("b".to_owned(), NodeId(2))));
        assert_eq!(issue(true, UNRESPONSIVE_AFTER_MS), Err(NameRefusal::Barred(key)));
    }
}
