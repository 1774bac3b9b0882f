//! Applies the setting `peers` to the address book. [`KnownNodes`] decides what its entries admit.

use std::collections::BTreeSet;

use aspen_membership::known::{AppliedPeers, KnownNodes, Origin, PeerList};
use aspen_model::{Peer, PublicKey};

use super::AddressBook;

impl AddressBook {
    /// See [`KnownNodes::apply_list`].
    pub fn apply_list(&self, list: PeerList, origin: Origin) -> AppliedPeers {
        self.apply(|known| known.apply_list(list, origin))
    }

    /// See [`KnownNodes::configure`].
    pub fn configure(&self, peers: Vec<Peer>) -> AppliedPeers {
        self.apply(|known| known.configure(peers))
    }

    /// See [`KnownNodes::set_listed`].
    pub fn set_listed(&self, keys: BTreeSet<PublicKey>) {
        self.lock().known.set_listed(keys);
        self.notify();
    }

    /// See [`KnownNodes::renumber`].
    pub fn renumber(&self, peers: &mut Vec<Peer>, came_in: bool) {
        self.lock().known.renumber(peers, came_in);
    }

    pub(crate) fn is_listed(&self, key: &PublicKey) -> bool {
        self.lock().known.is_listed(key)
    }

    /// See [`KnownNodes::make_way_for`].
    pub(crate) fn make_way_for(&self, peer: &Peer) -> Vec<PublicKey> {
        let mut state = self.lock();
        let keys = state.known.make_way_for(peer);
        state.forget_what_strangers_said();
        keys
    }

    fn apply(&self, change: impl FnOnce(&mut KnownNodes) -> AppliedPeers) -> AppliedPeers {
        let mut state = self.lock();
        let applied = change(&mut state.known);
        state.forget_what_strangers_said();
        for node_id in state.known.ids() {
            state.publish(node_id);
        }
        drop(state);
        for entry in &applied.ignored {
            // A known key may well be at these addresses, under its right ID.
            self.told_of(&entry.peer.info.public_key, entry.peer.info.addresses.iter().copied());
        }
        self.notify();
        applied
    }
}
