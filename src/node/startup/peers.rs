//! Uses the `peers` setting at startup. It fills the address book (the known nodes with their public keys and
//! addresses), and determines this node's ID and the cluster's initial members.

use aspen_membership::known::{AppliedPeers, IgnoredPeer, KnownNodes, Origin, PeerList, Stored};
use aspen_model::{Founders, NodeId, Peer, PublicKey};
use aspen_store::metadata::{Metadata, MetadataError};
use aspen_transport::network::address_book::AddressBook;

use crate::config::{Bootstrap, Config};
use crate::error::NodeError;

/// Builds the address book, the table of known nodes, from the `peers` setting and from the peers that the
/// last run stored. Also returns the entries of `peers` that were ignored.
pub(crate) fn book(
    config: &Config,
    metadata: &Metadata,
) -> Result<(AddressBook, Vec<IgnoredPeer>), NodeError> {
    let stored = Stored {
        peers: metadata.peers(),
        past_members: metadata.once_members(),
        initial_members: metadata.roster().initial,
        origin: origin(metadata),
    };
    let (known, left_out) = KnownNodes::restore(metadata.node_id(), metadata.public_key(), &stored)?;
    for error in left_out {
        tracing::warn!("ignoring a peer stored by the previous run: {error}");
    }
    let book = AddressBook::from(known);
    let ignored = apply_peers(config, &book, Some(metadata))?.ignored;
    stored.check_list(&ignored)?;
    Ok((book, ignored))
}

/// Updates the address book, the table of known nodes, from the `peers` setting. The result lists the entries
/// that were ignored, and the public keys that were replaced.
pub(crate) fn apply_peers(
    config: &Config,
    book: &AddressBook,
    stored: Option<&Metadata>,
) -> Result<AppliedPeers, NodeError> {
    let peers = config.listed_peers()?;
    for (peer, setting) in peers.iter().zip(&config.peers) {
        book.set_host_names(peer.info.public_key, setting.host_names());
    }
    let list = PeerList { peers, declares_members: config.declares_members() };
    Ok(book.apply_list(list, stored.map_or(Origin::NoCluster, origin)))
}

fn origin(metadata: &Metadata) -> Origin {
    Origin::of(metadata.cluster_id(), metadata.id_was_assigned())
}

/// Returns the node ID that the `peers` setting lists for the public key `key`, or `None` if the key is not
/// listed. Fails if the key is not listed and `peers` gives ID 1 to another node.
pub(crate) fn listed_id(config: &Config, key: PublicKey) -> Result<Option<NodeId>, NodeError> {
    let peers = config.listed_peers()?;
    let listed = peers.iter().find(|peer| peer.info.public_key == key);
    // Refuse an unlisted key if `peers` gives ID 1 to another node. This node would otherwise store 1, the
    // default ID, as its own.
    if listed.is_none() && peers.iter().any(|peer| peer.node_id == NodeId(1)) {
        return Err(NodeError::KeyNotListed { key });
    }
    Ok(listed.map(|peer| peer.node_id))
}

/// Fails if the `node_id` setting differs from the ID stored in the data directory. In two cases the setting
/// is ignored instead, and the stored ID is used:
///
/// - A cluster has assigned the stored ID.
/// - The node is in a cluster, and `peers` lists its key under the configured `node_id`. This happens after a
///   recovery.
pub(crate) fn check_id(config: &Config, stored: &Metadata) -> Result<(), NodeError> {
    let Some(given) = config.node_id.filter(|given| *given != stored.node_id()) else { return Ok(()) };
    let is_own_entry = |peer: &Peer| (peer.node_id, peer.info.public_key) == (given, stored.public_key());
    if stored.id_was_assigned()
        || stored.cluster_id().is_some() && config.listed_peers()?.iter().any(is_own_entry)
    {
        return Ok(());
    }
    Err(MetadataError::OtherNode { stored: stored.node_id(), given }.into())
}

/// Returns the initial members with which this node bootstraps a cluster: those in `peers`, or those that it
/// found earlier by host name. Returns `None` if there are no such members.
pub(super) fn founders(config: &Config, metadata: &Metadata) -> Result<Option<Founders>, NodeError> {
    if config.bootstrap != Bootstrap::Static || metadata.id_was_assigned() {
        return Ok(metadata.roster().founders());
    }
    let own = (metadata.node_id(), metadata.public_key());
    let named = config.listed_peers()?.into_iter().map(|peer| (peer.node_id, peer.info.public_key));
    Ok(Some(Founders::new(own, named)))
}
