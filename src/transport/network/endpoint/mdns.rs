//! Finds nodes on the local network by multicast DNS, if the operator has enabled that.
//!
//! A node announces its public key and its addresses to the whole network, and receives the announcements of
//! others. It learns only the addresses of nodes that it already knows, because admission is decided
//! elsewhere. A forged announcement leads to an address at which the handshake fails.
//!
//! # Invariants
//! - An announcement is never written to disk, and never causes a key to be admitted.
//! - Announced addresses are unverified, like those from gossip, and have the same limits.

use std::net::SocketAddr;

use futures::StreamExt;
use iroh::address_lookup::{AddressLookup, EndpointData};
use iroh::{EndpointId, TransportAddr};
use iroh_mdns_address_lookup::{DiscoveryEvent, MdnsAddressLookup};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::network::address_book::AddressBook;
use crate::ticket::node::public_key;

/// The mDNS service name. Aspen has its own, so that other applications of iroh are not queried. It must stay
/// stable.
const SERVICE: &str = "aspen";

/// Starts a task that announces this node, and records the addresses of others in the address book. Dropping
/// the handle stops it.
pub(crate) fn start(
    id: EndpointId,
    book: AddressBook,
    addresses: watch::Receiver<Vec<SocketAddr>>,
) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(announce(id, book, addresses)))
}

async fn announce(id: EndpointId, book: AddressBook, mut addresses: watch::Receiver<Vec<SocketAddr>>) {
    loop {
        let own = addresses.borrow_and_update().clone();
        if !own.is_empty() {
            let data = EndpointData::new(own.into_iter().map(TransportAddr::Ip).collect());
            // The mDNS lookup is rebuilt after each change of this node's addresses, because an interface
            // leaves the multicast group when it loses its address.
            match MdnsAddressLookup::builder().service_name(SERVICE).build(id) {
                Ok(lookup) => {
                    lookup.publish(&data);
                    tokio::select! {
                        () = listen(&lookup, &book) => {
                            tracing::warn!("mDNS discovery has stopped: this node is not announced on the local network until its addresses change or it is restarted");
                        }
                        changed = addresses.changed() => match changed {
                            Ok(()) => continue,
                            Err(_) => return,
                        },
                    }
                }
                Err(error) => tracing::warn!(
                    "mDNS discovery could not start, so this node is not announced on the local network until its addresses change or it is restarted: {error:#}"
                ),
            }
        }
        if addresses.changed().await.is_err() {
            return;
        }
    }
}

/// Records the addresses that other nodes announce, until the lookup ends.
async fn listen(lookup: &MdnsAddressLookup, book: &AddressBook) {
    let mut events = lookup.subscribe().await;
    while let Some(event) = events.next().await {
        if let DiscoveryEvent::Discovered { endpoint_info, .. } = event {
            let key = public_key(&endpoint_info.endpoint_id);
            book.note_unverified(&key, endpoint_info.ip_addrs().copied());
        }
    }
}
