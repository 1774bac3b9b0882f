//! The nodes that this one knows, and where they are.
//!
//! [`KnownNodes`] decides which keys are admitted. The book shares it between tasks, and adds the addresses. Newer
//! addresses come from the nodes themselves, when they say hello. What others say of a node's addresses is unverified: it
//! is tried, and forgotten once the node has spoken.
//!
//! # Invariants
//! Each source gives at most [`PEER_ADDRESSES_MAX_COUNT`] addresses of a node. Unverified addresses are never written
//! to disk, nor passed on.

mod addresses;
mod configured;
pub mod host_names;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use aspen_membership::known::{DeclareError, Dismissed, KnownNodes};
use aspen_membership::members::Members;
use aspen_model::{NodeId, NodeInfo, Peer, PublicKey};
use iroh::address_lookup::MemoryLookup;
use tokio::sync::{Notify, watch};

use self::host_names::HostName;
use super::interfaces::networks::Networks;
use crate::ticket::node::endpoint_addr;
use crate::wire::messages::PEER_ADDRESSES_MAX_COUNT;

/// The nodes that this one knows. Clones share it.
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
    /// What a node said last about its own addresses.
    heard: BTreeMap<NodeId, NodeInfo>,
    /// The address on the last direct path to the owner of each key.
    working: BTreeMap<PublicKey, SocketAddr>,
    /// What others said since about a node's addresses.
    hearsay: BTreeMap<NodeId, NodeInfo>,
    /// The host names in the settings, each with the addresses that it last resolved to.
    host_names: BTreeMap<PublicKey, BTreeMap<HostName, Vec<SocketAddr>>>,
    lookup: Option<MemoryLookup>,
    /// The relay that iroh is given in place of any node's own.
    loopback_relay: Option<String>,
    /// With the endpoint's sockets, they limit the addresses that iroh is given.
    networks: Networks,
    bound: Vec<SocketAddr>,
}

impl From<KnownNodes> for AddressBook {
    fn from(known: KnownNodes) -> Self {
        let (changed, _) = watch::channel(());
        Self(Arc::new(Inner { state: Mutex::new(State::new(known)), changed, question: Notify::new() }))
    }
}

impl AddressBook {
    /// An empty book of the node with this id and key.
    pub fn new(node_id: NodeId, public_key: PublicKey) -> Self {
        Self::from(KnownNodes::new(node_id, public_key))
    }

    /// Takes a node that an operator names now: it is let in, and its addresses replace older ones.
    ///
    /// # Errors
    /// [`DeclareError`] if the ticket contradicts what is known.
    pub fn declare(&self, peer: Peer) -> Result<(), DeclareError> {
        let (mut state, node_id) = (self.lock(), peer.node_id);
        state.known.declare(peer)?;
        state.heard.remove(&node_id);
        state.hearsay.remove(&node_id);
        state.publish(node_id);
        drop(state);
        self.notify();
        Ok(())
    }

    /// Whether a node could be declared.
    ///
    /// # Errors
    /// [`DeclareError`] if the ticket contradicts what is known.
    pub fn check(&self, peer: &Peer) -> Result<(), DeclareError> {
        self.lock().known.check(peer)
    }

    /// Forgets a declared node, unless it is a member.
    pub fn forget(&self, node_id: NodeId) {
        let mut state = self.lock();
        state.known.forget(node_id);
        if state.known.info(node_id).is_none() {
            state.heard.remove(&node_id);
            state.hearsay.remove(&node_id);
        }
        drop(state);
        self.notify();
    }

    /// Forgets a node that is [`KnownNodes::removable`], and returns its key, which must be disconnected.
    pub fn remove(&self, node_id: NodeId) -> Option<PublicKey> {
        let key = self.lock().known.removable(node_id)?;
        self.forget(node_id);
        Some(key)
    }

    /// All who were members at some time, to be kept; who was it longest ago comes first.
    pub fn once_members(&self) -> Vec<PublicKey> {
        self.lock().known.past_members().to_vec()
    }

    /// Takes over the membership in the own log, and returns the keys of those who are no longer let in.
    pub fn set_members(&self, members: Members) -> Vec<PublicKey> {
        let mut state = self.lock();
        let dismissed = state.known.set_members(members);
        let keys = state.dismiss(dismissed);
        state.publish_members();
        drop(state);
        self.notify();
        keys
    }

    /// Takes over the removed members in the own state, and returns the keys that are no longer admitted.
    pub fn set_former_members(&self, told: &[PublicKey]) -> Vec<PublicKey> {
        let mut state = self.lock();
        let dismissed = state.known.set_former_members(told);
        let keys = state.dismiss(dismissed);
        drop(state);
        self.notify();
        keys
    }

    /// Takes the membership that another node has reported, if [`KnownNodes::vouched`] believes it.
    pub fn vouched(&self, by: NodeId, members: Members) {
        self.apply_membership_reports(|known| Vec::from_iter(known.vouched(by, members).then_some(by)));
    }

    /// Takes reports of the membership. `reports` returns the nodes whose reports counted.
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
        state.forget_what_strangers_said();
        state.publish_members();
        drop(state);
        self.notify();
    }

    /// Notes the ID under which the owner of a key says hello ([`KnownNodes::note_running`]).
    pub(crate) fn note_running(&self, node_id: NodeId, key: &PublicKey) {
        self.lock().known.note_running(node_id, key);
    }

    /// The members, as far as they are known.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.lock().known.members()
    }

    /// The membership in the own log, without this node.
    pub(crate) fn logged_members(&self) -> Members {
        self.lock().known.logged_members().clone()
    }

    /// Whether the key is a member's, rather than one that was only declared.
    pub(crate) fn is_members(&self, key: &PublicKey) -> bool {
        self.lock().known.is_member(key)
    }

    /// Whether this node is alone in its cluster, and the key is not that of a former member: its owner knows
    /// this node from elsewhere.
    pub(crate) fn is_alone_and_never_knew(&self, key: &PublicKey) -> bool {
        self.lock().known.is_alone_and_never_knew(key)
    }

    /// Whether the key was a member's.
    pub(crate) fn was_member(&self, key: &PublicKey) -> bool {
        self.lock().known.was_member(key)
    }

    /// The members should be asked: somebody unknown has called or is to be called, or a node does not
    /// answer where it was.
    pub(crate) fn have_members_asked(&self) {
        self.0.question.notify_one();
    }

    /// Waits for a reason to ask the members.
    pub(crate) async fn members_are_to_be_asked(&self) {
        self.0.question.notified().await;
    }

    /// A node said where it is now. Returns the addresses that it named the last time and names no more.
    pub fn heard_from(&self, node_id: NodeId, mut info: NodeInfo) -> Vec<SocketAddr> {
        let mut state = self.lock();
        let known = state.known.info(node_id).is_some_and(|known| known.public_key == info.public_key);
        if !known {
            return Vec::new();
        }
        info.addresses.truncate(PEER_ADDRESSES_MAX_COUNT);
        let was_told = state.hearsay.remove(&node_id).is_some();
        let before = state.heard.insert(node_id, info.clone());
        if before.as_ref() == Some(&info) && !was_told {
            return Vec::new();
        }
        state.publish(node_id);
        drop(state);
        self.notify();
        let mut left = before.map_or_else(Vec::new, |before| before.addresses);
        left.retain(|addr| !info.addresses.contains(addr));
        left
    }

    /// Somebody else says where the owner of a key is. It counts only if it says something new, and only
    /// until the node says hello.
    pub(crate) fn told_of(&self, key: &PublicKey, addresses: impl IntoIterator<Item = SocketAddr>) {
        let mut state = self.lock();
        let Some(node_id) = state.known.admitted(key) else { return };
        let Some(known) = state.merged(node_id) else { return };
        let addresses: Vec<SocketAddr> = addresses.into_iter().take(PEER_ADDRESSES_MAX_COUNT).collect();
        if addresses.iter().all(|addr| known.addresses.contains(addr)) {
            return;
        }
        state.hearsay.insert(node_id, NodeInfo { public_key: *key, addresses, ..NodeInfo::default() });
        state.publish(node_id);
        drop(state);
        self.notify();
    }

    /// The id of the node with this key, if it is let in.
    pub fn admitted(&self, key: &PublicKey) -> Option<NodeId> {
        self.lock().known.admitted(key)
    }

    /// Whether a known node has this address, by anybody's word.
    pub(crate) fn is_known_address(&self, addr: &SocketAddr) -> bool {
        let state = self.lock();
        let mut infos = state.known.infos().chain(state.heard.values());
        infos.any(|info| {
            info.addresses.contains(addr)
                || state.resolved(&info.public_key).any(|it| it == addr)
                || state.working.get(&info.public_key) == Some(addr)
        })
    }

    /// What a node has said about itself since this process started.
    pub fn heard_of(&self, node_id: NodeId) -> Option<NodeInfo> {
        self.lock().heard.get(&node_id).cloned()
    }

    /// Tells of every change to the book.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.changed.subscribe()
    }

    /// From now on, addresses go to where iroh looks them up.
    pub(crate) fn publish_to(
        &self,
        lookup: MemoryLookup,
        loopback_relay: Option<String>,
        networks: Networks,
        bound: Vec<SocketAddr>,
    ) {
        let mut state = self.lock();
        state.lookup = Some(lookup);
        state.loopback_relay = loopback_relay;
        (state.networks, state.bound) = (networks, bound);
        for node_id in state.known.ids() {
            state.publish(node_id);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().expect("no code panics while it holds this lock")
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
            hearsay: BTreeMap::new(),
            host_names: BTreeMap::new(),
            lookup: None,
            loopback_relay: None,
            networks: Networks::default(),
            bound: Vec::new(),
        }
    }

    /// Reports the outdated entries of `peers`, forgets the nodes that are no longer admitted, and returns their keys.
    fn dismiss(&mut self, dismissed: Dismissed) -> Vec<PublicKey> {
        let Dismissed { keys: removed, removed_entries, ignored } = dismissed;
        for (node_id, key) in removed_entries {
            let why = DeclareError::Removed(node_id, key);
            tracing::warn!(peer = %node_id, "a peer is no longer admitted: {why}");
        }
        ignored.iter().for_each(|entry| tracing::warn!("{entry}"));
        self.forget_what_strangers_said();
        removed
    }

    fn publish_members(&self) {
        for node_id in self.known.members() {
            self.publish(node_id);
        }
    }

    /// An id that comes back with another key is another node, somewhere else.
    fn forget_what_strangers_said(&mut self) {
        let (mut heard, mut hearsay) = (std::mem::take(&mut self.heard), std::mem::take(&mut self.hearsay));
        for said in [&mut heard, &mut hearsay] {
            said.retain(|node_id, said| {
                self.known.info(*node_id).is_some_and(|known| known.public_key == said.public_key)
            });
        }
        (self.heard, self.hearsay) = (heard, hearsay);
        let mut working = std::mem::take(&mut self.working);
        working.retain(|key, _| self.known.admitted(key).is_some());
        self.working = working;
    }

    fn publish(&self, node_id: NodeId) {
        let (Some(lookup), Some(mut info)) = (&self.lookup, self.merged(node_id)) else { return };
        info.relay_url = info.relay_url.map(|own| self.loopback_relay.clone().unwrap_or(own));
        self.networks.restrict(&mut info, &self.bound);
        if let Some(addr) = endpoint_addr(&info) {
            lookup.set_endpoint_info(addr);
        }
    }
}

#[cfg(test)]
mod tests;
