//! The nodes that this node knows, and which keys it admits.
//!
//! A node is admitted if an operator declared it (`--peer`, `POST /peers`) or if it is a member. The members come from three
//! sources: this node's log, a newer membership that a member has reported, and a membership that this node once signed but that
//! its log lacks.
//!
//! A process begins with [`KnownNodes::restore`], applies the setting `peers` with [`KnownNodes::apply_list`] at its start and
//! at each reload, and then follows its log with [`KnownNodes::set_members`] and its state with
//! [`KnownNodes::set_former_members`].
//!
//! # Invariants
//! - A key that is neither declared nor a member's is never admitted.
//! - A removed member is forgotten as a declared peer too. It stays out if it is in the settings of a node that restarts or
//!   joins later, because the replicated state records who was removed. Only a declaration at runtime admits it again, until the
//!   node's next start.
//! - At most `PEERS_MAX_COUNT` past members are remembered. The one that left first is forgotten first.

mod error;
mod list;
mod lost;
mod stored;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};

use aspen_model::{NodeId, NodeInfo, Peer, PublicKey};
use aspen_store::metadata::PEERS_MAX_COUNT;
use aspen_store::types::LogId;

pub use self::error::{DeclareError, IgnoredPeer};
pub use self::list::{AppliedPeers, Origin, PeerList, refuse_contradictions};
pub use self::stored::Stored;
use crate::members::Members;

/// The other nodes that this node knows.
#[derive(Clone, Debug)]
pub struct KnownNodes {
    own: (NodeId, PublicKey),
    declared: BTreeMap<NodeId, NodeInfo>,
    /// The keys that were declared in the setting `peers`, and not at runtime.
    configured: BTreeSet<PublicKey>,
    /// The keys that the settings declare as members. Their machines may ask the cluster for a node ID, whatever ID their
    /// entries in `peers` name.
    listed: BTreeSet<PublicKey>,
    /// The membership in this node's log.
    members: Members,
    /// The membership that another member has reported, if it is newer than the one in this node's log.
    vouched: Members,
    /// A membership that this node once signed but that its log lacks, as after a rollback. A newer membership that one of those
    /// members reports replaces it.
    lost: Members,
    /// Keys that were admitted only through a reported membership, and that a newer report omits. They are disconnected when the
    /// log's membership is next set.
    lapsed: BTreeSet<PublicKey>,
    /// All keys that this node has known as members, so that a removed one stays out. The one that left first comes first.
    past_members: Vec<PublicKey>,
    /// The keys of removed members, as last read from the replicated state. It is `None` until the state has a cluster.
    former: Option<BTreeSet<PublicKey>>,
    /// Whether the state had applied the membership in `members` when it reported the removed members in `former`.
    is_former_current: bool,
}

/// The keys and the entries of `peers` that a change of the membership has made invalid.
#[derive(Debug, Default)]
pub struct Dismissed {
    /// The keys that are no longer admitted, and must be disconnected.
    pub keys: Vec<PublicKey>,
    /// The entries of `peers` that name removed members, to be reported.
    pub removed_entries: Vec<(NodeId, PublicKey)>,
    /// The entries of `peers` that contradict the membership, to be reported.
    pub ignored: Vec<IgnoredPeer>,
}

impl KnownNodes {
    /// Begins without any known node. The ID and the key are this node's own.
    pub fn new(node_id: NodeId, public_key: PublicKey) -> Self {
        Self {
            own: (node_id, public_key),
            declared: BTreeMap::new(),
            configured: BTreeSet::new(),
            listed: BTreeSet::new(),
            members: Members::default(),
            vouched: Members::default(),
            lost: Members::default(),
            lapsed: BTreeSet::new(),
            past_members: Vec::new(),
            former: None,
            is_former_current: false,
        }
    }

    /// Admits a node that an operator names now. Its addresses replace those of an earlier declaration.
    ///
    /// # Errors
    /// [`DeclareError`] if the ticket contradicts what is known.
    pub fn declare(&mut self, peer: Peer) -> Result<(), DeclareError> {
        self.check(&peer)?;
        let Peer { node_id, info } = peer;
        if !self.keys_of_members().contains(&info.public_key) {
            self.past_members.retain(|key| *key != info.public_key);
        }
        self.lost.nodes.retain(|id, lost| *id == node_id || lost.public_key != info.public_key);
        self.declared.insert(node_id, info);
        Ok(())
    }

    /// Whether a node could be declared.
    ///
    /// # Errors
    /// [`DeclareError`] if the ticket contradicts what is known.
    pub fn check(&self, peer: &Peer) -> Result<(), DeclareError> {
        let (own_id, own_key) = self.own;
        let (node_id, given) = (peer.node_id, peer.info.public_key);
        if given == own_key {
            return Err(DeclareError::Own(own_id));
        }
        if node_id == own_id {
            return Err(DeclareError::OwnId(own_id));
        }
        self.check_others(node_id, given)
    }

    /// Removes the declaration of a node. A member stays admitted.
    pub fn forget(&mut self, node_id: NodeId) {
        self.declared.remove(&node_id);
    }

    /// Returns the key of a declared node if [`Self::forget`] would keep that node out, because it is neither a member nor in
    /// the settings.
    pub fn removable(&self, node_id: NodeId) -> Option<PublicKey> {
        let key = self.declared.get(&node_id)?.public_key;
        (!self.is_member(&key) && !self.configured.contains(&key)).then_some(key)
    }

    /// Removes the declarations that match `peer` in ID or in key but not in both, and returns their keys.
    pub fn forget_conflicting(&mut self, peer: &Peer) -> Vec<PublicKey> {
        let is_in_the_way = |id: &NodeId, info: &mut NodeInfo| {
            (*id == peer.node_id) != (info.public_key == peer.info.public_key)
        };
        self.declared.extract_if(.., is_in_the_way).map(|(_, info)| info.public_key).collect()
    }

    /// Updates the known members to the membership in this node's log. Returns the keys and the entries of `peers` that this
    /// makes invalid.
    pub fn set_members(&mut self, mut members: Members) -> Dismissed {
        let is_member = members.nodes.remove(&self.own.0).is_some_and(|own| own.public_key == self.own.1);
        let mut before = self.keys_of_members();
        before.append(&mut self.lapsed);
        if members.log_id.is_some() {
            let declared = self.declared.values().map(|info| info.public_key);
            before.extend(declared.filter(|key| self.past_members.contains(key)));
        }
        if members.log_id >= self.vouched.log_id {
            self.vouched = Members::default();
        }
        self.members = members;
        self.is_former_current = false;
        let after = self.keys_of_members();
        let mut dismissed = self.undeclare(before.difference(&after).copied().collect());
        self.remember_members(&Vec::from_iter(after));
        dismissed.keys.extend(self.replace_lost(Members::default()));
        // Only a membership that includes this node overrides declared peers. A new node first replays older memberships, and
        // its declarations are newer than those.
        if is_member {
            self.undeclare_contradictions(&mut dismissed);
        }
        dismissed
    }

    /// Takes the removed members' keys from the replicated state, oldest removal first, and drops their declarations as peers. Call it
    /// once the state has applied the membership of the last [`Self::set_members`].
    ///
    /// After a snapshot, `former` may have keys that this node never knew as members. Keys that were in the previous call are skipped,
    /// so a removed node that an operator has declared again stays admitted.
    pub fn set_former_members(&mut self, former: &[PublicKey]) -> Dismissed {
        let before = self.former.replace(former.iter().copied().collect()).unwrap_or_default();
        self.is_former_current = self.members.log_id.is_some();
        let members = self.keys_of_members();
        let is_new = |key: &&PublicKey| !before.contains(*key) && !members.contains(*key);
        let new: Vec<PublicKey> = former.iter().filter(is_new).copied().collect();
        self.remember_members(&new);
        // The current members move to the end of `past_members`, so that its size limit evicts them last.
        self.remember_members(&Vec::from_iter(members));
        let declared = self.declared.values().map(|info| info.public_key);
        self.undeclare(declared.filter(|key| new.contains(key)).collect())
    }

    /// Adopts the membership that the member `by` has reported, if it is newer than all known ones, and returns whether it did.
    /// A node that knows of no cluster also accepts reports from its declared peers, because it has no other source.
    pub fn vouched(&mut self, by: NodeId, members: Members) -> bool {
        self.info(by).map(|info| info.public_key).is_some_and(|key| self.vouched_by_key(&key, members))
    }

    /// Whether this node would consider a membership with this log ID, if the node with this key reported it.
    pub(crate) fn would_believe(&self, key: &PublicKey, log_id: Option<LogId>) -> bool {
        self.is_newer_report(key, log_id) || self.lost.has_key(key) && log_id > self.lost.log_id
    }

    fn is_newer_report(&self, key: &PublicKey, log_id: Option<LogId>) -> bool {
        let known = self.members.log_id.max(self.vouched.log_id);
        log_id > known && self.recorded_id(key).is_some_and(|by| self.belongs(by) || known.is_none())
    }

    pub(crate) fn vouched_by_key(&mut self, key: &PublicKey, mut members: Members) -> bool {
        if !self.is_newer_report(key, members.log_id) {
            return self.lost.has_key(key) && self.admit_lost(members);
        }
        members.nodes.remove(&self.own.0);
        let before = self.keys_of_members();
        self.vouched = members;
        let mut lapsed = &before - &self.keys_of_members();
        self.lapsed.append(&mut lapsed);
        true
    }

    /// Records that the node with `key` still runs as `node_id`. If this node's log agrees, a reported membership that gives the
    /// key another ID is dropped.
    ///
    /// Such a report may come from nodes on copied data directories, as in a test of a restore, and would keep an intact member
    /// out permanently. If the report was true, it arrives again, because a refused node presents the memberships that members
    /// have signed for it.
    pub fn note_running(&mut self, node_id: NodeId, key: &PublicKey) {
        if id_among([&self.members.nodes], key) == Some(node_id) && self.admitted(key) != Some(node_id) {
            self.lapsed.extend(std::mem::take(&mut self.vouched).keys());
        }
    }

    /// This node's ID and key.
    pub fn own(&self) -> (NodeId, PublicKey) {
        self.own
    }

    /// The ID of the node with this key, if it is admitted.
    pub fn admitted(&self, key: &PublicKey) -> Option<NodeId> {
        // A key can join again under another ID, and what a member has reported is newer than this node's log.
        id_among([&self.vouched.nodes, &self.members.nodes, &self.lost.nodes, &self.declared], key)
    }

    /// The key of a known node, with the addresses that came with it.
    pub fn info(&self, node_id: NodeId) -> Option<&NodeInfo> {
        self.recorded_info(node_id).or_else(|| self.lost.nodes.get(&node_id))
    }

    /// The key and the addresses of each node as declared, as logged and as reported by members. A node may occur several times.
    pub fn infos(&self) -> impl Iterator<Item = &NodeInfo> {
        self.declared.values().chain(self.members.nodes.values()).chain(self.vouched.nodes.values())
    }

    /// The key and the addresses with which a node was declared as a peer.
    pub fn declaration(&self, node_id: NodeId) -> Option<&NodeInfo> {
        self.declared.get(&node_id)
    }

    /// All known nodes.
    pub fn ids(&self) -> BTreeSet<NodeId> {
        self.members().into_iter().chain(self.declared.keys().copied()).collect()
    }

    /// The IDs of the other members, according to this node's log or to a membership that a peer has reported.
    pub fn members(&self) -> BTreeSet<NodeId> {
        [&self.members, &self.vouched, &self.lost]
            .into_iter()
            .flat_map(|it| it.nodes.keys())
            .copied()
            .collect()
    }

    /// The membership in this node's log, without this node.
    pub fn logged_members(&self) -> &Members {
        &self.members
    }

    /// Whether the key is a member's, and not only declared.
    pub fn is_member(&self, key: &PublicKey) -> bool {
        self.members.has_key(key) || self.vouched.has_key(key) || self.lost.has_key(key)
    }

    /// Whether the key is or was a member's.
    pub fn was_member(&self, key: &PublicKey) -> bool {
        self.past_members.contains(key)
    }

    /// Whether this node is its cluster's only member, knows no other node, and does not remember `key` as a past member's.
    pub fn is_alone_and_never_knew(&self, key: &PublicKey) -> bool {
        self.members.log_id.is_some() && self.ids().is_empty() && !self.was_member(key)
    }

    /// Like [`Self::admitted`], but ignores a membership that this node has signed and its log lacks. That may never have been committed.
    fn recorded_id(&self, key: &PublicKey) -> Option<NodeId> {
        id_among([&self.vouched.nodes, &self.members.nodes, &self.declared], key)
    }

    /// Like [`Self::info`], but ignores a membership that this node has signed and its log lacks.
    fn recorded_info(&self, node_id: NodeId) -> Option<&NodeInfo> {
        [&self.members.nodes, &self.vouched.nodes, &self.declared].into_iter().find_map(|it| it.get(&node_id))
    }

    fn belongs(&self, node_id: NodeId) -> bool {
        self.members.nodes.contains_key(&node_id) || self.vouched.nodes.contains_key(&node_id)
    }

    fn keys_of_members(&self) -> BTreeSet<PublicKey> {
        self.members.keys().chain(self.vouched.keys()).collect()
    }

    fn check_others(&self, node_id: NodeId, given: PublicKey) -> Result<(), DeclareError> {
        if let Some(known) = self.recorded_info(node_id).filter(|known| known.public_key != given) {
            return Err(DeclareError::OtherKey { node_id, known: known.public_key, given });
        }
        if let Some(known) = self.recorded_id(&given).filter(|known| *known != node_id) {
            return Err(DeclareError::OtherId { key: given, known, given: node_id });
        }
        Ok(())
    }

    /// Appends `keys` to `past_members` as its newest entries. A key that is not a member's in the log stops being a declared
    /// peer at the next [`Self::set_members`].
    pub fn remember_members(&mut self, keys: &[PublicKey]) {
        self.past_members.retain(|known| !keys.contains(known));
        self.past_members.extend(keys);
        let excess = self.past_members.len().saturating_sub(PEERS_MAX_COUNT);
        self.past_members.drain(..excess);
    }

    /// Removes the declarations of removed members.
    fn undeclare(&mut self, keys: Vec<PublicKey>) -> Dismissed {
        let removed = self.declared.extract_if(.., |_, info| keys.contains(&info.public_key));
        let mut removed_entries: Vec<_> = removed.map(|(node_id, info)| (node_id, info.public_key)).collect();
        removed_entries.retain(|(_, key)| self.is_fixed_entry(key));
        Dismissed { keys, removed_entries, ignored: Vec::new() }
    }

    /// Removes the declarations that contradict the membership.
    fn undeclare_contradictions(&mut self, dismissed: &mut Dismissed) {
        for (node_id, info) in std::mem::take(&mut self.declared) {
            let key = info.public_key;
            let Err(reason) = self.check_others(node_id, key) else {
                self.declared.insert(node_id, info);
                continue;
            };
            if self.is_fixed_entry(&key) {
                dismissed.ignored.push(IgnoredPeer { peer: Peer { node_id, info }, reason });
            }
            if self.admitted(&key).is_none() {
                dismissed.keys.push(key);
            }
        }
    }

    /// Whether `peers` has this key as a plain peer with a fixed node ID, and not as a declared member, whose ID may change. The
    /// operator must correct such an entry if it becomes outdated.
    fn is_fixed_entry(&self, key: &PublicKey) -> bool {
        self.configured.contains(key) && !self.listed.contains(key)
    }
}

/// The ID that the first of these sources has for a key.
fn id_among<const N: usize>(sources: [&BTreeMap<NodeId, NodeInfo>; N], key: &PublicKey) -> Option<NodeId> {
    sources.into_iter().flatten().find(|(_, info)| info.public_key == *key).map(|(node_id, _)| *node_id)
}
