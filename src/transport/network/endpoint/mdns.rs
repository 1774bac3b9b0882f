//! Finding nodes on the local network by multicast DNS, where an operator wants that.
//!
//! A node announces its public key and its addresses to everybody on the network, and hears what others
//! announce. It only ever learns where a node is that it knows already: who is let in is decided elsewhere,
//! and an announcement by somebody else leads to an address where the handshake fails.
//!
//! # Invariants
//! - What is announced is never written to disk, and never a reason to let anybody in.
//! - It is hearsay like that of members, within the same bounds.

use std::net::SocketAddr;

use futures::StreamExt;
use iroh::address_lookup::{AddressLookup, EndpointData};
use iroh::{EndpointId, TransportAddr};
use iroh_mdns_address_lookup::{DiscoveryEvent, MdnsAddressLookup};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::network::address_book::AddressBook;
use crate::ticket::node::public_key;

/// Aspen's own, so that other programs with iroh are not asked. It must stay stable.
const SERVICE: &str = "aspen";

/// Announces this node, and notes in the book where others are. It ends with the handle.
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
            // Anew after each move: the multicast group is joined on an interface, and left with its address.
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

/// Notes where others are, for as long as the search runs.
async fn listen(lookup: &MdnsAddressLookup, book: &AddressBook) {
    let mut events = lookup.subscribe().await;
    while let Some(event) = events.next().await {
        if let DiscoveryEvent::Discovered { endpoint_info, .. } = event {
            let key = public_key(&endpoint_info.endpoint_id);
            book.told_of(&key, endpoint_info.ip_addrs().copied());
        }
    }
}
