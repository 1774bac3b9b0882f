//! What the setting `peers` means for the address book, the node's ID and the initial members.

use aspen_model::{Founders, NodeId, Peer, PublicKey};
use aspen_store::metadata::{Metadata, MetadataError};
use aspen_transport::address_book::configured::{AppliedPeers, IgnoredPeer};
use aspen_transport::address_book::{AddressBook, DeclareError};

use crate::bootstrap::by_name::member::declare_initial_members;
use crate::config::{Bootstrap, Config};
use crate::error::NodeError;

/// The peers that the configuration names, and those that were known at the last stop. Also returns the entries to report.
pub(crate) fn book(
    config: &Config,
    metadata: &Metadata,
) -> Result<(AddressBook, Vec<IgnoredPeer>), NodeError> {
    let book = AddressBook::new(metadata.node_id(), metadata.public_key());
    for peer in metadata.peers() {
        if let Err(error) = book.declare(peer) {
            tracing::warn!("ignoring a peer stored by the previous run: {error}");
        }
    }
    declare_initial_members(&book, metadata)?;
    book.recall_members(&metadata.once_members());
    let ignored = apply_peers(config, &book, Some(metadata))?.ignored;
    if metadata.cluster_id().is_none() && metadata.once_members().is_empty() {
        refuse_contradictions(&ignored)?;
    }
    Ok((book, ignored))
}

/// Puts the setting `peers` into the address book.
pub(crate) fn apply_peers(
    config: &Config,
    book: &AddressBook,
    stored: Option<&Metadata>,
) -> Result<AppliedPeers, NodeError> {
    let mut peers = config.listed_peers()?;
    for (peer, setting) in peers.iter().zip(&config.peers) {
        book.set_host_names(peer.info.public_key, setting.host_names());
    }
    book.set_listed(
        peers.iter().map(|peer| peer.info.public_key).filter(|_| config.declares_members()).collect(),
    );
    if let Some(stored) = stored.filter(|stored| stored.cluster_id().is_some()) {
        book.renumber(&mut peers, stored.came_in());
    }
    Ok(book.configure(peers))
}

/// Refuses the list of a node that is in no cluster, because no membership decides which entry is right.
pub(crate) fn refuse_contradictions(ignored: &[IgnoredPeer]) -> Result<(), DeclareError> {
    // A key may be added again under another ID than the list has for it.
    let contradiction = ignored.iter().find(|entry| !matches!(entry.reason, DeclareError::EntryOwnKey(_)));
    contradiction.map_or(Ok(()), |entry| Err(entry.reason.clone()))
}

/// The ID that `peers` lists for a key.
pub(crate) fn listed_id(config: &Config, key: PublicKey) -> Result<Option<NodeId>, NodeError> {
    let peers = config.listed_peers()?;
    let listed = peers.iter().find(|peer| peer.info.public_key == key);
    // The default ID would be stored, although it is another node's.
    if listed.is_none() && peers.iter().any(|peer| peer.node_id == NodeId(1)) {
        return Err(NodeError::KeyNotListed { key });
    }
    Ok(listed.map(|peer| peer.node_id))
}

/// Refuses a `node_id` that is not the stored one. It has no say once a cluster has assigned an ID, which is also the case
/// after a recovery if it is the ID of this key's entry.
pub(crate) fn check_id(config: &Config, stored: &Metadata) -> Result<(), NodeError> {
    let Some(given) = config.node_id.filter(|given| *given != stored.node_id()) else { return Ok(()) };
    let is_own_entry = |peer: &Peer| (peer.node_id, peer.info.public_key) == (given, stored.public_key());
    if stored.came_in() || stored.cluster_id().is_some() && config.listed_peers()?.iter().any(is_own_entry) {
        return Ok(());
    }
    Err(MetadataError::OtherNode { stored: stored.node_id(), given }.into())
}

/// The nodes that this one is to found a cluster with: those that the configuration names, or those that it found by name.
pub(super) fn founders(config: &Config, metadata: &Metadata) -> Result<Option<Founders>, NodeError> {
    if config.bootstrap != Bootstrap::Static || metadata.came_in() {
        return Ok(metadata.roster().founders());
    }
    let own = (metadata.node_id(), metadata.public_key());
    let named = config.listed_peers()?.into_iter().map(|peer| (peer.node_id, peer.info.public_key));
    Ok(Some(Founders::new(own, named)))
}
