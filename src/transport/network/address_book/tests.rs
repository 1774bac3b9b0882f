use aspen_membership::known::{Origin, PeerList, Stored};
use aspen_store::types::{LogId, TypeConfig};
use openraft::alias::LeaderIdOf;

use super::*;

fn peer(node_id: u64, key: u8, port: u16) -> Peer {
    let addresses = vec![SocketAddr::from(([127, 0, 0, 1], port))];
    let info = NodeInfo { public_key: PublicKey([key; 32]), addresses, ..NodeInfo::default() };
    Peer { node_id: NodeId(node_id), info }
}

fn members<const N: usize>(index: u64, peers: [Peer; N]) -> Members {
    let leader_id = LeaderIdOf::<TypeConfig> { term: 1, node_id: NodeId(2) };
    let nodes = peers.into_iter().map(|peer| (peer.node_id, peer.info)).collect();
    Members { log_id: Some(LogId { leader_id, index }), nodes }
}

fn book() -> AddressBook {
    AddressBook::new(NodeId(1), PublicKey([1; 32]))
}

fn list(peers: Vec<Peer>) -> PeerList {
    PeerList { peers, declares_members: false }
}

fn ports(book: &AddressBook) -> Vec<u16> {
    let addresses = book.lookup(NodeId(2)).unwrap().info.addresses;
    addresses.iter().map(SocketAddr::port).collect()
}

#[test]
fn an_id_that_comes_back_with_another_key_is_not_looked_for_where_the_old_node_was() {
    let book = book();
    let (old, new) = (peer(2, 2, 1), peer(2, 3, 8));
    book.set_members(members(1, [old]));
    book.heard_from(NodeId(2), peer(2, 2, 7).info);
    book.set_members(members(2, []));
    book.set_members(members(3, [new.clone()]));
    assert_eq!(book.lookup(NodeId(2)).unwrap().info, new.info);
}

#[test]
fn unverified_addresses_are_tried_but_not_stored_and_yield_to_the_nodes_hello() {
    let book = book();
    book.declare(peer(2, 2, 1)).unwrap();
    book.heard_from(NodeId(2), peer(2, 2, 7).info);
    book.note_unverified(&PublicKey([2; 32]), peer(2, 2, 8).info.addresses);
    assert_eq!(ports(&book), [8, 7, 1]);
    book.note_unverified(&PublicKey([3; 32]), peer(3, 3, 9).info.addresses);
    assert_eq!(book.admitted(&PublicKey([3; 32])), None, "hearsay lets nobody in");
    let kept: Vec<_> = book.to_keep().into_iter().flat_map(|peer| peer.info.addresses).collect();
    assert_eq!(kept.iter().map(SocketAddr::port).collect::<Vec<_>>(), [7, 1]);

    let left = book.heard_from(NodeId(2), peer(2, 2, 9).info);
    assert_eq!(left.iter().map(SocketAddr::port).collect::<Vec<_>>(), [7]);
    assert_eq!(ports(&book), [9, 1]);
}

#[test]
fn a_node_that_moves_again_and_again_leaves_no_endless_list() {
    let book = book();
    for port in 1..=100 {
        book.declare(Peer {
            node_id: NodeId(2),
            info: book.lookup(NodeId(2)).map_or(peer(2, 2, port).info, |it| it.info),
        })
        .unwrap();
        book.heard_from(NodeId(2), peer(2, 2, port).info);
    }
    assert_eq!(ports(&book).len(), PEER_ADDRESSES_MAX_COUNT);
    assert_eq!(ports(&book)[0], 100);
}

#[test]
fn the_address_that_a_node_named_last_comes_first() {
    let book = book();
    book.declare(peer(2, 2, 1)).unwrap();
    book.heard_from(NodeId(2), peer(2, 2, 7).info);
    book.heard_from(NodeId(2), peer(2, 9, 8).info);
    assert_eq!(ports(&book), [7, 1]);
}

#[test]
fn the_address_that_works_is_kept_and_no_source_displaces_another_from_a_dial() {
    let (book, key) = (book(), PublicKey([2; 32]));
    let many = |first: u16| (first..first + 300).map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    book.set_members(members(1, [peer(2, 2, 1)]));
    book.reached_at(key, peer(2, 2, 7).info.addresses[0]);
    book.heard_from(NodeId(2), NodeInfo { addresses: many(1_000).collect(), ..peer(2, 2, 1).info });
    book.note_unverified(&key, many(2_000));
    assert_eq!(ports(&book)[..4], [7, 2_000, 1_000, 1]);
    let kept = book.to_keep().remove(0).info.addresses;
    assert_eq!((kept[0].port(), kept.len()), (7, PEER_ADDRESSES_MAX_COUNT));
    assert_eq!(book.to_dial(NodeId(2)).unwrap().info.addresses.len(), 2 + 2 * PEER_ADDRESSES_MAX_COUNT);
}

#[test]
fn a_listed_key_is_disconnected_when_a_member_gets_its_id() {
    let (book, listed) = (book(), PublicKey([9; 32]));
    assert!(book.apply_list(list(vec![peer(2, 9, 1), peer(7, 3, 1)]), Origin::NoCluster).ignored.is_empty());
    assert_eq!(book.set_members(members(1, [peer(2, 2, 1)])), [], "it is from before this node's time");
    assert_eq!(book.set_members(members(2, [peer(1, 1, 1), peer(2, 2, 1), peer(3, 3, 1)])), [listed]);
    assert_eq!(book.admitted(&listed), None);
    assert_eq!(book.to_keep(), [peer(2, 2, 1), peer(3, 3, 1)]);
}

#[test]
fn the_list_overrides_stored_peers_but_neither_members_nor_their_last_addresses() {
    let stored = Stored {
        peers: vec![peer(2, 2, 7), peer(4, 4, 1)],
        past_members: vec![PublicKey([2; 32])],
        initial_members: BTreeMap::new(),
        origin: Origin::OwnId,
    };
    let book = AddressBook::from(KnownNodes::restore(NodeId(1), PublicKey([1; 32]), &stored).unwrap().0);
    let peers = vec![peer(2, 9, 1), peer(2, 2, 1), peer(4, 5, 1), peer(4, 6, 1)];
    let applied = book.apply_list(list(peers), stored.origin);
    assert_eq!((applied.ignored.len(), applied.replaced), (2, vec![PublicKey([4; 32])]));
    let ids = [2, 9, 4, 5, 6].map(|key| book.admitted(&PublicKey([key; 32])).map(|id| id.0));
    assert_eq!(ids, [Some(2), None, None, Some(4), None]);
    assert_eq!(ports(&book), [7, 1]);
}
