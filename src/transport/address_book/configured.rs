//! Applies the setting `peers` to the address book.
//!
//! # Invariants
//! - The membership overrides the list. An entry that contradicts it is reported and admits no key, whichever came first.
//! - The list overrides earlier declarations of nodes that are not members, so a wrong entry can be corrected.
//! - No entry takes away the address at which a member was last reached.

use std::collections::{BTreeMap, BTreeSet};

use aspen_model::{NodeId, NodeInfo, Peer, PublicKey};
use aspen_store::metadata::PEERS_MAX_COUNT;

use super::{AddressBook, DeclareError, State};

/// Known nodes up to which the list adds more. The rest of what can be stored is left to members.
const CONFIGURED_MAX_COUNT: usize = PEERS_MAX_COUNT / 2;

/// An entry of `peers` that was not applied.
#[derive(Debug, thiserror::Error)]
#[error("ignoring node {node_id} in `peers`: {reason}. Compare the entry with `aspen member list`")]
pub struct IgnoredPeer {
    /// The ID in the entry.
    pub node_id: NodeId,
    /// What it contradicts.
    pub reason: DeclareError,
}

/// The result of applying the list.
#[derive(Debug)]
pub struct AppliedPeers {
    /// The entries to report.
    pub ignored: Vec<IgnoredPeer>,
    /// The keys that have lost their IDs, and must be disconnected.
    pub replaced: Vec<PublicKey>,
}

impl AddressBook {
    /// Declares the nodes that `peers` lists. Of two entries that contradict only each other, the first counts.
    pub fn configure(&self, peers: Vec<Peer>) -> AppliedPeers {
        let before = self.all();
        self.lock().configured.clear();
        let mut ignored = Vec::new();
        // One list for all nodes names this one as well.
        for peer in peers.into_iter().filter(|peer| (peer.node_id, peer.info.public_key) != self.0.own) {
            if let Err(reason) = self.declare_configured(peer.clone()) {
                // A known key may well be at these addresses, under its right ID.
                self.told_of(&peer.info.public_key, peer.info.addresses);
                ignored.push(IgnoredPeer { node_id: peer.node_id, reason });
            }
        }
        let state = self.lock();
        let is_replaced =
            |peer: &&Peer| state.info(peer.node_id).is_none_or(|now| now.public_key != peer.info.public_key);
        let replaced = before.iter().filter(is_replaced).map(|peer| peer.info.public_key).collect();
        AppliedPeers { ignored, replaced }
    }

    /// Sets the keys that the settings declare as members. A key that leaves the list without having joined is forgotten.
    pub fn set_listed(&self, keys: BTreeSet<PublicKey>) {
        let mut state = self.lock();
        let mut declared = std::mem::take(&mut state.declared);
        declared.retain(|id, info| {
            keys.contains(&info.public_key) || !state.is_only_listed(*id, &info.public_key)
        });
        (state.declared, state.listed) = (declared, keys);
        drop(state);
        self.notify();
    }

    pub(crate) fn is_listed(&self, key: &PublicKey) -> bool {
        self.lock().listed.contains(key)
    }

    /// Gives the entries of members their current IDs, because a machine that has healed keeps its entry. It drops the
    /// listed keys that cannot have the ID of their entry, and must apply for one. A node that `came_in` and has no log yet
    /// takes its stored peers for the members.
    pub fn renumber(&self, peers: &mut Vec<Peer>, came_in: bool) {
        let state = self.lock();
        let was_member =
            |key: &PublicKey| state.once_members.contains(key) || came_in && state.once_members.is_empty();
        peers.retain_mut(|Peer { node_id, info }| {
            let key = info.public_key;
            let own = (key == self.0.own.1).then_some(self.0.own.0);
            if let Some(current) = own.or(state.node_of(&key).filter(|_| was_member(&key))) {
                *node_id = current;
                return true;
            }
            let is_taken =
                *node_id == self.0.own.0 || state.info(*node_id).is_some_and(|it| was_member(&it.public_key));
            !(state.listed.contains(&key) && (is_taken || state.once_members.contains(&key)))
        });
    }

    /// Removes the declarations that have only the ID or only the key of a node, and returns their keys.
    pub(crate) fn make_way_for(&self, peer: &Peer) -> Vec<PublicKey> {
        let mut state = self.lock();
        let is_in_the_way = |id: &NodeId, info: &mut NodeInfo| {
            (*id == peer.node_id) != (info.public_key == peer.info.public_key)
        };
        let keys = state.declared.extract_if(.., is_in_the_way).map(|(_, info)| info.public_key).collect();
        state.forget_what_strangers_said();
        keys
    }

    pub(super) fn declare_configured(&self, mut peer: Peer) -> Result<(), DeclareError> {
        let mut state = self.lock();
        let (node_id, key) = (peer.node_id, peer.info.public_key);
        let was_member = state.once_members.contains(&key);
        if was_member && state.members.log_id.is_some() && !state.keys_of_members().contains(&key) {
            return Err(DeclareError::Removed(node_id, key));
        }
        if state.info(node_id).is_none() && state.ids().len() >= CONFIGURED_MAX_COUNT {
            return Err(DeclareError::TooMany(CONFIGURED_MAX_COUNT));
        }
        let overridden = state.take_overridden(node_id, key);
        if let Err(error) = state.check(self.0.own, &peer) {
            state.declared.extend(overridden);
            return Err(match error {
                DeclareError::Own(id) => DeclareError::EntryOwnKey(id),
                DeclareError::OwnId(id) => DeclareError::EntryOwnId(id),
                other => other,
            });
        }
        // The stored addresses begin with the one that last worked.
        if was_member
            && let Some(stored) = state.declared.get(&node_id).and_then(|info| info.addresses.first())
        {
            peer.info.addresses.insert(0, *stored);
        }
        state.declared.insert(node_id, peer.info);
        state.configured.insert(key);
        state.forget_what_strangers_said();
        state.publish(node_id);
        drop(state);
        self.notify();
        Ok(())
    }
}

impl State {
    /// Whether a node is known by the list of members alone, although the membership is known.
    pub(super) fn is_only_listed(&self, node_id: NodeId, key: &PublicKey) -> bool {
        self.members.log_id.is_some() && self.listed.contains(key) && !self.belongs(node_id)
    }

    /// Removes the declarations of an ID or a key that are neither a member's nor from the current list.
    fn take_overridden(&mut self, node_id: NodeId, key: PublicKey) -> BTreeMap<NodeId, NodeInfo> {
        // Until the log is open, `once_members` shows which of the stored peers are members.
        let (overridden, kept) = std::mem::take(&mut self.declared).into_iter().partition(|(id, info)| {
            (*id == node_id || info.public_key == key)
                && !self.once_members.contains(&info.public_key)
                && !self.configured.contains(&info.public_key)
        });
        self.declared = kept;
        overridden
    }

    /// Removes the declarations that contradict the membership, and returns the keys that must be disconnected.
    pub(super) fn undeclare_contradictions(&mut self) -> Vec<PublicKey> {
        let mut keys = Vec::new();
        for (node_id, info) in std::mem::take(&mut self.declared) {
            let key = info.public_key;
            let Err(reason) = self.check_others(node_id, key) else {
                self.declared.insert(node_id, info);
                continue;
            };
            if self.configured.contains(&key) && !self.listed.contains(&key) {
                tracing::warn!("{}", IgnoredPeer { node_id, reason });
            }
            if self.node_of(&key).is_none() {
                keys.push(key);
            }
        }
        self.forget_what_strangers_said();
        keys
    }
}
