//! The address book: the nodes that this node knows, and their addresses.
//!
//! [`KnownNodes`] decides by their public keys which nodes may connect. The address book wraps it so that
//! tasks can share it, and also tracks each node's addresses. A node sends its current addresses in its
//! hello, the first message of a connection. Addresses that a third node reports for it are unverified: they
//! are dialed too, but are forgotten at the node's next hello.
//!
//! # Invariants
//!
//! At most [`PEER_ADDRESSES_MAX_COUNT`] addresses of a node are kept from each source. An unverified address
//! is not written to disk, unless the node has been reached at it.

mod addresses;
mod configured;
pub mod host_names;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use aspen_membership::known::{DeclareError, Dismissed, KnownNodes};
use aspen_membership::members::Members;
use aspen_model::{NodeId, NodeInfo, Peer, PublicKey};
use aspen_store::mutex::lock;
use tokio::sync::{Notify, watch};

use self::host_names::HostName;
use crate::wire::messages::PEER_ADDRESSES_MAX_COUNT;

/// The other nodes that this node knows, with their keys and addresses. Clones share the same data.
#[derive(Clone, Debug)]
pub struct AddressBook(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    state: Mutex<State>,
    changed: watch::Sender<()>,
    question: Notify,
}

#[derive(Debug)]
struct State {
    known: KnownNodes,
    /// The addresses that each node sent in its last hello.
    heard: BTreeMap<NodeId, NodeInfo>,
    /// For each node's public key, the node's address on the last direct (not relayed) path to it.
    working: BTreeMap<PublicKey, SocketAddr>,
    /// The unverified addresses of each node: the last list that a third party has reported since that node's
    /// last hello.
    unverified: BTreeMap<NodeId, NodeInfo>,
    /// For each node's key, the host names that the settings give for the node, and the addresses that each
    /// name last resolved to.
    host_names: BTreeMap<PublicKey, BTreeMap<HostName, Vec<SocketAddr>>>,
}

impl From<KnownNodes> for AddressBook {
    fn from(known: KnownNodes) -> Self {
        let (changed, _) = watch::channel(());
        Self(Arc::new(Inner { state: Mutex::new(State::new(known)), changed, question: Notify::new() }))
    }
}

impl AddressBook {
    /// Creates an empty address book for the node with this ID and key.
    pub fn new(node_id: NodeId, public_key: PublicKey) -> Self {
        Self::from(KnownNodes::new(node_id, public_key))
    }

    /// Adds a node that an operator has specified, which is called declaring it. The node may then connect
    /// even if it is not a member, and the addresses in `peer` replace older ones.
    ///
    /// # Errors
    ///
    /// [`DeclareError`] if `peer` contradicts what is known about the nodes.
    pub fn declare(&self, peer: Peer) -> Result<(), DeclareError> {
        let mut state = self.lock();
        let node_id = peer.node_id;
        state.known.declare(peer)?;
        state.heard.remove(&node_id);
        state.unverified.remove(&node_id);
        drop(state);
        self.notify();
        Ok(())
    }

    /// Checks whether `declare` would accept `peer`, and changes nothing.
    ///
    /// # Errors
    /// [`DeclareError`] if `peer` contradicts what is known about the nodes.
    pub fn check(&self, peer: &Peer) -> Result<(), DeclareError> {
        self.lock().known.check(peer)
    }

    /// Forgets a node that was added with `declare`. If the node is a member, it stays known.
    pub fn forget(&self, node_id: NodeId) {
        let mut state = self.lock();
        state.known.forget(node_id);
        if state.known.info(node_id).is_none() {
            state.heard.remove(&node_id);
            state.unverified.remove(&node_id);
        }
        drop(state);
        self.notify();
    }

    /// Forgets a node that an operator has added with `declare`, unless it is a member or is listed in the
    /// settings ([`KnownNodes::removable`]). If the node was forgotten, returns its public key, and the
    /// caller must close its connections.
    pub fn remove(&self, node_id: NodeId) -> Option<PublicKey> {
        let key = self.lock().known.removable(node_id)?;
        self.forget(node_id);
        Some(key)
    }

    /// Returns the keys of all past members, so that the caller can store them. The keys are ordered by the
    /// age of their membership, oldest first.
    pub fn once_members(&self) -> Vec<PublicKey> {
        self.lock().known.past_members().to_vec()
    }

    /// Updates the address book to `members`, the membership in this node's log. Returns the keys that are no
    /// longer admitted as a result.
    pub fn set_members(&self, members: Members) -> Vec<PublicKey> {
        let mut state = self.lock();
        let dismissed = state.known.set_members(members);
        let keys = state.dismiss(dismissed);
        drop(state);
        self.notify();
        keys
    }

    /// Tells the address book which members were removed from the cluster. `former` has their public keys, as
    /// this node's replicated state lists them. Returns the keys that are no longer admitted as a result.
    pub fn set_former_members(&self, former: &[PublicKey]) -> Vec<PublicKey> {
        let mut state = self.lock();
        let dismissed = state.known.set_former_members(former);
        let keys = state.dismiss(dismissed);
        drop(state);
        self.notify();
        keys
    }

    /// Adopts the membership that the node `by` has reported, if [`KnownNodes::vouched`] accepts it. The
    /// report must be newer than every membership that this node knows.
    pub fn vouched(&self, by: NodeId, members: Members) {
        self.apply_membership_reports(|known| Vec::from_iter(known.vouched(by, members).then_some(by)));
    }

    /// Updates the address book with memberships that other nodes have reported. The closure `reports`
    /// applies them to `KnownNodes`, and returns the IDs of the nodes whose reports it accepted. If it
    /// accepted any, this method notifies the address book's subscribers.
    pub(crate) fn apply_membership_reports(&self, reports: impl FnOnce(&mut KnownNodes) -> Vec<NodeId>) {
        let mut state = self.lock();
        let believed = reports(&mut state.known);
        if believed.is_empty() {
            return;
        }
        for by in believed {
            if by == state.known.own().0 {
                tracing::warn!(
                    "this node has signed a membership that its log lacks, and now admits those members: either its data directory was rolled back, or the change was never committed"
                );
            } else {
                tracing::info!(peer = %by, "node {by} reported a newer membership than this node's log has");
            }
        }
        state.forget_addresses_of_unknown_nodes();
        drop(state);
        self.notify();
    }

    /// Records that a node with this public key is running, and has introduced itself as `node_id`. This
    /// node's log may list that node as a member, while a membership that a peer reported omits it. In that
    /// case the peer's report is discarded. See [`KnownNodes::note_running`].
    pub(crate) fn note_running(&self, node_id: NodeId, key: &PublicKey) {
        self.lock().known.note_running(node_id, key);
    }

    /// The members, as far as they are known.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.lock().known.members()
    }

    /// The membership in this node's log, without this node.
    pub(crate) fn logged_members(&self) -> Members {
        self.lock().known.logged_members().clone()
    }

    /// Whether the key belongs to a member of the cluster. It is false for a node that an operator has only
    /// declared as a peer.
    pub(crate) fn is_members(&self, key: &PublicKey) -> bool {
        self.lock().known.is_member(key)
    }

    /// Whether all of these hold:
    ///
    /// - This node is its cluster's only member.
    /// - It knows no other node.
    /// - `key` is not the public key of a past member.
    ///
    /// If a caller with that key is a member of some cluster, it must then know this node from a different
    /// cluster.
    pub(crate) fn is_alone_and_never_knew(&self, key: &PublicKey) -> bool {
        self.lock().known.is_alone_and_never_knew(key)
    }

    /// Whether the key belongs to a past member of the cluster.
    pub(crate) fn was_member(&self, key: &PublicKey) -> bool {
        self.lock().known.was_member(key)
    }

    /// Wakes the gossip task, which asks the members for their membership and addresses. Call it if an
    /// unknown node has tried to connect or must be dialed, or if a node does not answer at its known
    /// addresses.
    pub(crate) fn have_members_asked(&self) {
        self.0.question.notify_one();
    }

    /// Waits until a task has called `have_members_asked`.
    pub(crate) async fn members_are_to_be_asked(&self) {
        self.0.question.notified().await;
    }

    /// Records the addresses in a node's hello. Returns the addresses that were in its previous hello and are
    /// not in this one.
    pub fn heard_from(&self, node_id: NodeId, mut info: NodeInfo) -> Vec<SocketAddr> {
        let mut state = self.lock();
        let known = state.known.info(node_id).is_some_and(|known| known.public_key == info.public_key);
        if !known {
            return Vec::new();
        }
        info.addresses.truncate(PEER_ADDRESSES_MAX_COUNT);
        let had_unverified = state.unverified.remove(&node_id).is_some();
        let before = state.heard.insert(node_id, info.clone());
        if before.as_ref() == Some(&info) && !had_unverified {
            return Vec::new();
        }
        drop(state);
        self.notify();
        let mut left = before.map_or_else(Vec::new, |before| before.addresses);
        left.retain(|addr| !info.addresses.contains(addr));
        left
    }

    /// Records addresses that a third party, such as gossip or mDNS, has reported for the node with this key.
    /// Does nothing if the key is not admitted, or if all of the addresses are already known. The addresses
    /// are forgotten at the node's next hello.
    pub(crate) fn note_unverified(&self, key: &PublicKey, addresses: impl IntoIterator<Item = SocketAddr>) {
        let mut state = self.lock();
        let Some(node_id) = state.known.admitted(key) else { return };
        let Some(known) = state.merged(node_id) else { return };
        let addresses: Vec<SocketAddr> = addresses.into_iter().take(PEER_ADDRESSES_MAX_COUNT).collect();
        if addresses.iter().all(|addr| known.addresses.contains(addr)) {
            return;
        }
        state.unverified.insert(node_id, NodeInfo { public_key: *key, addresses, ..NodeInfo::default() });
        drop(state);
        self.notify();
    }

    /// Returns the ID of the node with this key, if the key is admitted.
    pub fn admitted(&self, key: &PublicKey) -> Option<NodeId> {
        self.lock().known.admitted(key)
    }

    /// Whether `addr` belongs to any known node. It searches the addresses from the membership, from
    /// operators' declarations, from each node's last hello and host names, and from its last direct path.
    pub(crate) fn is_known_address(&self, addr: &SocketAddr) -> bool {
        let state = self.lock();
        let mut infos = state.known.infos().chain(state.heard.values());
        infos.any(|info| {
            info.addresses.contains(addr)
                || state.resolved(&info.public_key).any(|it| it == addr)
                || state.working.get(&info.public_key) == Some(addr)
        })
    }

    /// Returns the addresses in a node's last hello, if it has sent one since this process started.
    pub fn heard_of(&self, node_id: NodeId) -> Option<NodeInfo> {
        self.lock().heard.get(&node_id).cloned()
    }

    /// Returns a receiver that is notified when the known nodes or their addresses are updated.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.changed.subscribe()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.0.state)
    }

    fn notify(&self) {
        self.0.changed.send_replace(());
    }
}

impl State {
    fn new(known: KnownNodes) -> Self {
        Self {
            known,
            heard: BTreeMap::new(),
            working: BTreeMap::new(),
            unverified: BTreeMap::new(),
            host_names: BTreeMap::new(),
        }
    }

    /// Cleans up after a membership change that removed nodes. Logs a warning for each entry of the setting
    /// `peers` that is now outdated, and forgets the removed nodes' addresses. Returns the keys that are no
    /// longer admitted.
    fn dismiss(&mut self, dismissed: Dismissed) -> Vec<PublicKey> {
        let Dismissed { keys: removed, removed_entries, ignored } = dismissed;
        for (node_id, key) in removed_entries {
            let why = DeclareError::Removed(node_id, key);
            tracing::warn!(peer = %node_id, "a peer is no longer admitted: {why}");
        }
        ignored.iter().for_each(|entry| tracing::warn!("{entry}"));
        self.forget_addresses_of_unknown_nodes();
        removed
    }

    /// Forgets the addresses of nodes that are no longer known. That includes a node whose ID now has another
    /// key, because the ID then belongs to a different node.
    fn forget_addresses_of_unknown_nodes(&mut self) {
        let (mut heard, mut unverified) =
            (std::mem::take(&mut self.heard), std::mem::take(&mut self.unverified));
        for infos in [&mut heard, &mut unverified] {
            infos.retain(|node_id, info| {
                self.known.info(*node_id).is_some_and(|known| known.public_key == info.public_key)
            });
        }
        (self.heard, self.unverified) = (heard, unverified);
        let mut working = std::mem::take(&mut self.working);
        working.retain(|key, _| self.known.admitted(key).is_some());
        self.working = working;
    }
}

#[cfg(test)]
mod tests;
