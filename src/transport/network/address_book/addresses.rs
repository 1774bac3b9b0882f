//! Merges another node's addresses from all sources: its hello, the membership, the operator's declaration of
//! the node, DNS and gossip.
//!
//! # Invariants
//!
//! - A dial tries the addresses of all sources, so a wrong source cannot displace a right one.
//! - An address list that is stored or passed on has at most [`PEER_ADDRESSES_MAX_COUNT`] addresses. It
//!   begins with the address that last worked, followed by the first address of each source.

use std::net::SocketAddr;

use aspen_model::{NodeId, NodeInfo, Peer, PublicKey};

use super::{AddressBook, State};
use crate::wire::messages::PEER_ADDRESSES_MAX_COUNT;

impl AddressBook {
    /// Records that the node with this key was reached at `addr` over a direct (not relayed) path.
    pub(crate) fn reached_at(&self, key: PublicKey, addr: SocketAddr) {
        let mut state = self.lock();
        if state.known.admitted(&key).is_some() && state.working.insert(key, addr) != Some(addr) {
            drop(state);
            self.notify();
        }
    }

    /// Returns a known node with its addresses, best first. They are cut to `PEER_ADDRESSES_MAX_COUNT`, the
    /// most that fit into a ticket.
    pub fn lookup(&self, node_id: NodeId) -> Option<Peer> {
        self.lock().merged(node_id).map(|info| limited(node_id, info))
    }

    /// Returns a known node with all of its addresses, for a dial.
    pub(crate) fn to_dial(&self, node_id: NodeId) -> Option<Peer> {
        self.lock().merged(node_id).map(|info| Peer { node_id, info })
    }

    /// All known nodes.
    pub fn all(&self) -> Vec<Peer> {
        let state = self.lock();
        state.known.ids().into_iter().filter_map(|id| Some(limited(id, state.merged(id)?))).collect()
    }

    /// Returns the known nodes that the caller should store on disk. Addresses from gossip, mDNS and DNS are
    /// left out, except for the one at which a node was last reached.
    pub fn to_keep(&self) -> Vec<Peer> {
        let state = self.lock();
        let ids = state.known.to_store().into_iter().map(|peer| peer.node_id);
        ids.filter_map(|id| Some(limited(id, state.joined(id, &[])?))).collect()
    }
}

fn limited(node_id: NodeId, mut info: NodeInfo) -> Peer {
    info.addresses.truncate(PEER_ADDRESSES_MAX_COUNT);
    Peer { node_id, info }
}

impl State {
    /// Returns the `NodeInfo` of a known node, with its addresses from all sources merged, including DNS and
    /// gossip.
    pub(super) fn merged(&self, node_id: NodeId) -> Option<NodeInfo> {
        let resolved: Vec<SocketAddr> =
            self.resolved(&self.known.info(node_id)?.public_key).copied().collect();
        let gossip = self.unverified.get(&node_id).map(|info| info.addresses.as_slice());
        self.joined(node_id, &[&resolved, gossip.unwrap_or_default()])
    }

    fn joined(&self, node_id: NodeId, unverified: &[&[SocketAddr]]) -> Option<NodeInfo> {
        let mut info = self.known.info(node_id)?.clone();
        let known = [self.heard.get(&node_id), self.known.declaration(node_id), self.known.info(node_id)];
        let known = known.into_iter().flatten().map(|known| known.addresses.as_slice());
        let sources = unverified.iter().copied().chain(known);
        let firsts = sources.clone().filter_map(<[_]>::first);
        info.addresses.clear();
        for addr in self.working.get(&info.public_key).into_iter().chain(firsts).chain(sources.flatten()) {
            if !info.addresses.contains(addr) {
                info.addresses.push(*addr);
            }
        }
        if let Some(heard) = self.heard.get(&node_id) {
            info.http_addr = heard.http_addr.or(info.http_addr);
            info.relay_url = heard.relay_url.clone().or(info.relay_url);
        }
        Some(info)
    }
}
