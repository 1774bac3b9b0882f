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
    /// The keys of the peers that were declared in the setting `peers`, as opposed to those declared at runtime.
    configured: BTreeSet<PublicKey>,
    /// The keys that the settings declare as members. Their machines may ask the cluster for a node ID, whatever ID their
    /// entries in `peers` name.
    listed: BTreeSet<PublicKey>,
    /// The membership in this node's log.
    members: Members,
    /// The membership that another member has reported, if it is newer than the one in this node's log.
    vouched: Members,
    /// A membership that this node once signed for a peer, but that its own log lacks, for example after its data directory was
    /// rolled back. It is replaced if one of its members reports a newer membership.
    lost: Members,
    /// Keys that wait to be disconnected by the next `set_members`. Each was admitted only through a membership that a peer
    /// reported, and a newer report omits it.
    lapsed: BTreeSet<PublicKey>,
    /// The keys of all nodes that this node has known as members, kept so that a removed member is not admitted again. They are
    /// ordered by when they left, earliest first.
    past_members: Vec<PublicKey>,
    /// The keys of removed members, as last read from the replicated state. It is `None` until the state has a cluster.
    former: Option<BTreeSet<PublicKey>>,
    /// Whether `former` is up to date: it was read after the replicated state had applied the membership in `members`.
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

    /// Admits `peer`, a node that an operator has declared at runtime. Its addresses replace those of an earlier declaration.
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

    /// Returns the key of the declared node `node_id`, if that node is neither a member nor in the setting `peers`. Only for
    /// such a node does [`Self::forget`] end its admission.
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
        // Declared peers that contradict the membership are dropped only if the membership includes this node. A new node first
        // replays older memberships, which must not override its more recent declarations.
        if is_member {
            self.undeclare_contradictions(&mut dismissed);
        }
        dismissed
    }

    /// Records `former`, the keys of the removed members in the replicated state (oldest removal first), and drops the peer
    /// declarations of those keys. Call this once the state has applied the membership that was last passed to
    /// [`Self::set_members`].
    ///
    /// After a snapshot, `former` may have keys that this node never knew as members. Keys that were also in the previous call
    /// are skipped, so a removed node that an operator has declared again stays admitted.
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

    /// Adopts `members`, a membership that the member `by` has reported, if it is newer than all known memberships. Returns
    /// whether it was adopted. A node that knows no membership yet also accepts reports from its declared peers, because it has
    /// no other source.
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

    /// Notes that the node with `key` still runs as `node_id`. If this node's log agrees, but a membership that a peer has
    /// reported gives the key another ID, that report is dropped.
    ///
    /// Such a report may come from nodes that run on copied data directories, as in a restore test. It would keep the real
    /// member out permanently. Dropping a true report does no harm: a refused node presents the memberships that members have
    /// signed for it, so the report arrives again.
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
        // A key can join again under another ID, so the order matters. A membership that a peer has reported comes first,
        // because it is newer than this node's log.
        id_among([&self.vouched.nodes, &self.members.nodes, &self.lost.nodes, &self.declared], key)
    }

    /// Returns the key and the addresses of the known node `node_id`, as a membership or a peer declaration lists them.
    pub fn info(&self, node_id: NodeId) -> Option<&NodeInfo> {
        self.recorded_info(node_id).or_else(|| self.lost.nodes.get(&node_id))
    }

    /// Returns the key and the addresses of every declared peer, every member in this node's log, and every member that a peer
    /// has reported. A node may occur several times.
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

    /// Whether the key belongs to a member. A node that is only declared as a peer does not count.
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

    /// Like [`Self::admitted`], but ignores `lost`, the membership that this node once signed but that its log lacks. That
    /// membership may never have been committed.
    fn recorded_id(&self, key: &PublicKey) -> Option<NodeId> {
        id_among([&self.vouched.nodes, &self.members.nodes, &self.declared], key)
    }

    /// Like [`Self::info`], but ignores `lost`, the membership that this node once signed but that its log lacks.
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

    /// Appends `keys` to `past_members` as its newest entries, and evicts the oldest entries beyond `PEERS_MAX_COUNT`. If such a
    /// key is no member in the log, the next [`Self::set_members`] drops its peer declaration.
    pub fn remember_members(&mut self, keys: &[PublicKey]) {
        self.past_members.retain(|known| !keys.contains(known));
        self.past_members.extend(keys);
        let excess = self.past_members.len().saturating_sub(PEERS_MAX_COUNT);
        self.past_members.drain(..excess);
    }

    /// Removes the peer declarations of `keys`, which belong to removed members. Returns those keys, to be disconnected, and the
    /// entries of `peers` that the operator must correct.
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

    /// Whether the setting `peers` lists this key as a plain peer, whose node ID is fixed. The operator must correct such an
    /// entry if it becomes outdated. False for a key that is declared as a member, because its ID may change.
    fn is_fixed_entry(&self, key: &PublicKey) -> bool {
        self.configured.contains(key) && !self.listed.contains(key)
    }
}

/// Returns the node ID for `key` from the first of `sources` that contains the key.
fn id_among<const N: usize>(sources: [&BTreeMap<NodeId, NodeInfo>; N], key: &PublicKey) -> Option<NodeId> {
    sources.into_iter().flatten().find(|(_, info)| info.public_key == *key).map(|(node_id, _)| *node_id)
}
