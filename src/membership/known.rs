//! Tracks the other nodes that this node knows, and decides by their public keys which of them may connect.
//!
//! A node may connect (is admitted) if an operator declared it as a peer (`--peer`, `POST /peers`), or if it
//! is a member. This node learns the members from three sources:
//!
//! - The member list in its own Raft log.
//! - A newer member list that another member has reported.
//! - A member list that this node once signed for a peer as proof of membership, but that is missing from its
//!   log, for example after a rollback.
//!
//! At startup, a process calls [`KnownNodes::restore`]. It applies the setting `peers` with
//! [`KnownNodes::apply_list`], at startup and at each reload. While running, it passes in the members from
//! its log with [`KnownNodes::set_members`], and the removed members from its replicated state with
//! [`KnownNodes::set_former_members`].
//!
//! # Invariants
//! - A public key that is neither declared nor a member's is never admitted.
//! - Removing a member also drops its declaration as a peer. It stays refused even by a node that restarts or
//!   joins later with that peer in its settings, because the replicated state records who was removed. Only a
//!   declaration at runtime admits it again, until the declaring node's next start.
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

/// The other nodes that this node knows and allows to connect: the members, and the peers that an operator
/// has declared.
#[derive(Clone, Debug)]
pub struct KnownNodes {
    own: (NodeId, PublicKey),
    declared: BTreeMap<NodeId, NodeInfo>,
    /// The keys of the peers that were declared in the setting `peers`, as opposed to those declared at
    /// runtime.
    configured: BTreeSet<PublicKey>,
    /// The public keys that the settings declare as members. A machine with such a key may ask the cluster
    /// for a node ID, regardless of the ID in its `peers` entry.
    listed: BTreeSet<PublicKey>,
    /// The membership in this node's log.
    members: Members,
    /// The membership that another member has reported, if it is newer than the one in this node's log.
    vouched: Members,
    /// A member list that this node once signed for a peer as proof of membership, but that is missing from
    /// its own log, for example after its data directory was rolled back. It is replaced if a node on that
    /// list reports a newer one.
    lost: Members,
    /// The public keys of nodes that the next `set_members` will return for disconnecting. Each was admitted
    /// only because a peer reported it as a member, and that report has since been replaced or dropped.
    lapsed: BTreeSet<PublicKey>,
    /// The keys of all nodes that this node has known as members, kept so that a removed member is not
    /// admitted again. They are ordered by when they left, earliest first.
    past_members: Vec<PublicKey>,
    /// The keys of removed members, as last read from the replicated state. It is `None` until the state has
    /// a cluster.
    former: Option<BTreeSet<PublicKey>>,
    /// Whether `former` is up to date: it was read after the replicated state had applied the membership in
    /// `members`.
    is_former_current: bool,
}

/// What a membership change has invalidated: the public keys to disconnect, and the outdated entries in the
/// setting `peers`.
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
    /// Creates an empty set of known nodes. `node_id` and `public_key` are this node's own.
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

    /// Admits `peer`, a node that an operator has declared at runtime. Its addresses replace those of an
    /// earlier declaration.
    ///
    /// # Errors
    ///
    /// [`DeclareError`] if the peer's ID or key conflicts with this node's or with a known node's.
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

    /// Checks whether `peer` could be declared, without declaring it.
    ///
    /// # Errors
    ///
    /// [`DeclareError`] if the peer's ID or key conflicts with this node's or with a known node's.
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

    /// Returns the public key of the declared peer `node_id`, if that peer is neither a member nor in the
    /// setting `peers`. Only such a peer can be removed permanently with [`Self::forget`].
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

    /// Replaces the known members with `members`, the membership in this node's log. Returns the public keys
    /// that must now be disconnected, and the entries in the setting `peers` that are now outdated.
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
        debug_assert!(
            before.iter().all(|key| self.is_member(key) || self.admitted(key).is_none()),
            "a removed member is no longer admitted"
        );
        debug_assert!(self.past_members.len() <= PEERS_MAX_COUNT, "past members are forgotten");
        // Declared peers that contradict the membership are dropped only if the membership includes this
        // node. A new node first replays older memberships, which must not override its more recent
        // declarations.
        if is_member {
            self.undeclare_contradictions(&mut dismissed);
        }
        dismissed
    }

    /// Records `former`, the keys of the removed members in the replicated state (oldest removal first), and
    /// drops the peer declarations of those keys. Call this once the state has applied the membership that
    /// was last passed to [`Self::set_members`].
    ///
    /// After a snapshot, `former` may have keys that this node never knew as members. Keys that were also in
    /// the previous call are skipped, so a removed node that an operator has declared again stays admitted.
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

    /// Adopts `members`, a membership that the member `by` has reported, if it is newer than both the one in
    /// this node's log and the last adopted report. Returns whether it was adopted. A node that knows no
    /// membership yet also accepts reports from its declared peers, because it has no other source.
    ///
    /// Otherwise, the report may still replace `lost`, the member list that this node once signed but that
    /// its log lacks. For that, `by` must be on that list, and the report must be newer than that list.
    pub fn vouched(&mut self, by: NodeId, members: Members) -> bool {
        self.info(by).map(|info| info.public_key).is_some_and(|key| self.vouched_by_key(&key, members))
    }

    /// Whether this node would adopt a membership with the log ID `log_id`, if the node with the public key
    /// `key` reported it. The membership must be newer than the known one, and come from a node that this
    /// node trusts to report it.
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
        debug_assert!(members.log_id > self.members.log_id, "only a newer membership is adopted");
        self.vouched = members;
        let mut lapsed = &before - &self.keys_of_members();
        self.lapsed.append(&mut lapsed);
        true
    }

    /// Handles evidence that the node with the public key `key` still runs as `node_id`. Drops the membership
    /// that a peer has reported, if that report gives the key another ID while this node's log confirms
    /// `node_id`.
    ///
    /// Such a report may come from nodes that run on copied data directories, as in a restore test. It would
    /// keep the real member out permanently. Dropping a true report does no harm, because the report arrives
    /// again: a node that is refused presents the member lists that members have signed for it.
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
        // A key can join again under another ID, so the order matters. A membership that a peer has reported
        // comes first, because it is newer than this node's log.
        id_among([&self.vouched.nodes, &self.members.nodes, &self.lost.nodes, &self.declared], key)
    }

    /// Returns the key and the addresses of the known node `node_id`, as a membership or a peer declaration
    /// lists them.
    pub fn info(&self, node_id: NodeId) -> Option<&NodeInfo> {
        self.recorded_info(node_id).or_else(|| self.lost.nodes.get(&node_id))
    }

    /// Returns the key and the addresses of every declared peer, every member in this node's log, and every
    /// member that a peer has reported. A node may occur several times.
    pub fn infos(&self) -> impl Iterator<Item = &NodeInfo> {
        self.declared.values().chain(self.members.nodes.values()).chain(self.vouched.nodes.values())
    }

    /// The key and the addresses with which a node was declared as a peer.
    pub fn declaration(&self, node_id: NodeId) -> Option<&NodeInfo> {
        self.declared.get(&node_id)
    }

    /// The IDs of all other nodes that this node knows, both members and declared peers.
    pub fn ids(&self) -> BTreeSet<NodeId> {
        self.members().into_iter().chain(self.declared.keys().copied()).collect()
    }

    /// The IDs of the other members. They come from this node's log, from a membership that a peer has
    /// reported, and from one that this node once signed but that its log lacks.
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

    /// Whether the key belongs to a member. A node that is only declared as a peer does not count.
    pub fn is_member(&self, key: &PublicKey) -> bool {
        self.members.has_key(key) || self.vouched.has_key(key) || self.lost.has_key(key)
    }

    /// Whether the key is or was a member's.
    pub fn was_member(&self, key: &PublicKey) -> bool {
        self.past_members.contains(key)
    }

    /// Whether this node is its cluster's only member, knows no other node, and does not remember `key` as a
    /// past member's.
    pub fn is_alone_and_never_knew(&self, key: &PublicKey) -> bool {
        self.members.log_id.is_some() && self.ids().is_empty() && !self.was_member(key)
    }

    /// Like [`Self::admitted`], but ignores `lost`, a member list that this node once signed for a peer but
    /// that is missing from its log. That list may never have been committed.
    fn recorded_id(&self, key: &PublicKey) -> Option<NodeId> {
        id_among([&self.vouched.nodes, &self.members.nodes, &self.declared], key)
    }

    /// Like [`Self::info`], but ignores `lost`, the membership that this node once signed but that its log
    /// lacks.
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

    /// Appends `keys` to `past_members` as its newest entries, and evicts the oldest entries beyond
    /// `PEERS_MAX_COUNT`. If the log does not list such a key as a member's, the next [`Self::set_members`]
    /// drops its peer declaration.
    pub fn remember_members(&mut self, keys: &[PublicKey]) {
        self.past_members.retain(|known| !keys.contains(known));
        self.past_members.extend(keys);
        let excess = self.past_members.len().saturating_sub(PEERS_MAX_COUNT);
        self.past_members.drain(..excess);
    }

    /// Removes the peer declarations of `keys`, which belong to removed members. Returns those keys, to be
    /// disconnected, and the entries of `peers` that the operator must correct.
    fn undeclare(&mut self, keys: Vec<PublicKey>) -> Dismissed {
        let removed = self.declared.extract_if(.., |_, info| keys.contains(&info.public_key));
        let mut removed_entries: Vec<_> = removed.map(|(node_id, info)| (node_id, info.public_key)).collect();
        removed_entries.retain(|(_, key)| self.is_fixed_entry(key));
        Dismissed { keys, removed_entries, ignored: Vec::new() }
    }

    /// Removes the peer declarations whose ID or public key contradicts the membership. Adds to `dismissed`
    /// the keys to disconnect, and the entries in the setting `peers` that the operator must correct.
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

    /// Whether the setting `peers` lists this key as a plain peer, whose node ID is fixed. The operator must
    /// correct such an entry if it becomes outdated. False for a key that is declared as a member, because
    /// its ID may change.
    fn is_fixed_entry(&self, key: &PublicKey) -> bool {
        self.configured.contains(key) && !self.listed.contains(key)
    }
}

/// Returns the node ID for `key` from the first of `sources` that contains the key.
fn id_among<const N: usize>(sources: [&BTreeMap<NodeId, NodeInfo>; N], key: &PublicKey) -> Option<NodeId> {
    sources.into_iter().flatten().find(|(_, info)| info.public_key == *key).map(|(node_id, _)| *node_id)
}
