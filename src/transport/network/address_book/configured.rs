//! Applies the setting `peers` to the address book. [`KnownNodes`](aspen_membership::known::KnownNodes)
//! decides which of the listed nodes are admitted.

use aspen_membership::known::{AppliedPeers, Origin, PeerList};
use aspen_model::{Peer, PublicKey};

use super::AddressBook;

impl AddressBook {
    /// Applies the setting `peers`, at a start or a reload. See
    /// [`KnownNodes::apply_list`](aspen_membership::known::KnownNodes::apply_list).
    pub fn apply_list(&self, list: PeerList, origin: Origin) -> AppliedPeers {
        let mut state = self.lock();
        let applied = state.known.apply_list(list, origin);
        state.forget_addresses_of_unknown_nodes();
        drop(state);
        for entry in &applied.ignored {
            // An ignored entry's addresses can still be useful: its key may be admitted under another ID, and
            // that node may be at these addresses.
            self.note_unverified(&entry.peer.info.public_key, entry.peer.info.addresses.iter().copied());
        }
        self.notify();
        applied
    }

    pub(crate) fn is_listed(&self, key: &PublicKey) -> bool {
        self.lock().known.is_listed(key)
    }

    /// Forgets each operator-declared node that conflicts with `peer`: it has the same ID but another public
    /// key, or the same key but another ID. Returns the keys of the forgotten nodes. See
    /// [`KnownNodes::forget_conflicting`](aspen_membership::known::KnownNodes::forget_conflicting).
    pub(crate) fn forget_conflicting(&self, peer: &Peer) -> Vec<PublicKey> {
        let mut state = self.lock();
        let keys = state.known.forget_conflicting(peer);
        state.forget_addresses_of_unknown_nodes();
        keys
    }
}
