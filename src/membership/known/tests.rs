use std::net::SocketAddr;

use aspen_store::types::{LogId, TypeConfig};
use openraft::alias::LeaderIdOf;

use super::*;

pub(crate) fn peer(node_id: u64, key: u8, port: u16) -> Peer {
    let addresses = vec![SocketAddr::from(([127, 0, 0, 1], port))];
    let info = NodeInfo { public_key: PublicKey([key; 32]), addresses, ..NodeInfo::default() };
    Peer { node_id: NodeId(node_id), info }
}

pub(crate) fn members<const N: usize>(index: u64, peers: [Peer; N]) -> Members {
    let leader_id = LeaderIdOf::<TypeConfig> { term: 1, node_id: NodeId(2) };
    let nodes = peers.into_iter().map(|peer| (peer.node_id, peer.info)).collect();
    Members { log_id: Some(LogId { leader_id, index }), nodes }
}

pub(crate) fn first_node() -> KnownNodes {
    KnownNodes::new(NodeId(1), PublicKey([1; 32]))
}

#[test]
fn only_declared_peers_and_members_are_let_in() {
    let mut known = first_node();
    assert_eq!(known.admitted(&PublicKey([2; 32])), None);
    known.declare(peer(2, 2, 1)).unwrap();
    let third = peer(3, 3, 1);
    known.set_members(members(1, [third]));
    assert_eq!(known.admitted(&PublicKey([2; 32])), Some(NodeId(2)));
    assert_eq!(known.admitted(&PublicKey([3; 32])), Some(NodeId(3)));
    assert_eq!(known.admitted(&PublicKey([4; 32])), None);
}

#[test]
fn only_a_peer_that_is_neither_a_member_nor_configured_is_removable() {
    let mut known = first_node();
    known.declare(peer(2, 2, 1)).unwrap();
    known.declare(peer(3, 3, 1)).unwrap();
    known.declare_configured(peer(4, 4, 1)).unwrap();
    known.set_members(members(1, [peer(2, 2, 1)]));
    let removable = [1, 2, 3, 4, 5].map(|id| known.removable(NodeId(id)));
    assert_eq!(removable, [None, None, Some(PublicKey([3; 32])), None, None]);

    known.apply_list(PeerList::default(), Origin::OwnId);
    assert_eq!(known.removable(NodeId(4)), Some(PublicKey([4; 32])), "the settings have dropped it");
}

#[test]
fn a_removed_member_is_let_in_no_more_even_if_it_was_declared() {
    let mut known = first_node();
    let second = peer(2, 2, 1);
    known.declare(second.clone()).unwrap();
    known.set_members(members(1, [second]));
    assert_eq!(known.set_members(members(2, [])).keys, vec![PublicKey([2; 32])]);
    assert_eq!(known.admitted(&PublicKey([2; 32])), None);
}

#[test]
fn a_removed_member_that_the_configuration_still_names_stays_out_after_a_restart() {
    let (second, third) = (peer(2, 2, 1), peer(3, 3, 1));
    let mut before = first_node();
    before.set_members(members(1, [second.clone(), third.clone()]));
    before.set_members(members(2, [third.clone()]));

    let mut known = first_node();
    for named in [second.clone(), third.clone(), peer(4, 4, 1)] {
        known.declare(named).unwrap();
    }
    known.remember_members(before.past_members());
    known.set_members(Members::default());
    assert_eq!(known.admitted(&PublicKey([3; 32])), Some(NodeId(3)), "the log has not told yet");
    assert_eq!(known.set_members(members(2, [third])).keys, vec![PublicKey([2; 32])]);
    assert_eq!(known.admitted(&PublicKey([2; 32])), None);
    assert_eq!(known.admitted(&PublicKey([4; 32])), Some(NodeId(4)), "it never was one");
    let refused = known.declare_configured(second.clone());
    assert_eq!(refused, Err(DeclareError::Removed(NodeId(2), PublicKey([2; 32]))), "read again");
    assert_eq!(known.declare_configured(peer(3, 3, 1)), Ok(()));

    known.declare(second.clone()).unwrap();
    let third = peer(3, 3, 7);
    known.set_members(members(3, [third.clone()]));
    assert_eq!(known.admitted(&PublicKey([2; 32])), Some(NodeId(2)), "it was declared again");
    known.set_members(members(4, [second, third.clone()]));
    known.set_members(members(5, [third]));
    assert_eq!(known.admitted(&PublicKey([2; 32])), None, "and removed again");
}

#[test]
fn a_former_member_that_this_node_never_knew_is_shut_out_once_the_state_tells_of_it() {
    let mut known = first_node();
    let (second, third, fourth) = (peer(2, 2, 1), peer(3, 3, 1), peer(4, 4, 1));
    for named in [second.clone(), third.clone(), fourth.clone()] {
        known.declare_configured(named).unwrap();
    }
    assert_eq!(known.set_members(members(9, [second.clone()])).keys, []);
    assert_eq!(known.admitted(&PublicKey([3; 32])), Some(NodeId(3)), "nobody has told");
    // A member may stand among the former ones until the entry that added it again is applied.
    let told = [PublicKey([3; 32]), PublicKey([2; 32]), PublicKey([9; 32])];
    assert_eq!(known.set_former_members(&told).keys, [PublicKey([3; 32])]);
    assert_eq!(known.admitted(&PublicKey([3; 32])), None);
    assert_eq!(known.admitted(&PublicKey([2; 32])), Some(NodeId(2)));
    assert_eq!(known.admitted(&PublicKey([4; 32])), Some(NodeId(4)));
    for removed in [third.clone(), peer(7, 9, 1)] {
        let (node_id, key) = (removed.node_id, removed.info.public_key);
        assert_eq!(known.declare_configured(removed), Err(DeclareError::Removed(node_id, key)));
    }
    assert!(known.to_store().iter().all(|kept| kept.node_id != NodeId(3)), "nor is it known after a restart");

    known.declare(third.clone()).unwrap();
    assert_eq!(known.set_former_members(&told).keys, [], "it was declared since");
    assert_eq!(known.admitted(&PublicKey([3; 32])), Some(NodeId(3)));
    known.set_members(members(10, [second.clone(), third]));
    assert_eq!(known.set_former_members(&[PublicKey([9; 32])]).keys, []);
    known.set_members(members(11, [second]));
    assert_eq!(known.set_former_members(&told).keys, [], "the membership has told already");
    assert_eq!(known.admitted(&PublicKey([3; 32])), None, "removed again");
}

#[test]
fn of_too_many_who_were_members_those_are_forgotten_who_were_it_longest_ago() {
    let mut known = first_node();
    let key = |number: usize| {
        let mut key = PublicKey([0; 32]);
        key.0[..8].copy_from_slice(&(usize::MAX - number).to_be_bytes());
        key
    };
    let member = |number: usize| {
        let info = NodeInfo { public_key: key(number), ..NodeInfo::default() };
        Peer { node_id: NodeId(number as u64 + 10), info }
    };
    let max = PEERS_MAX_COUNT;
    for number in 0..max + 2 {
        // The first one stays a member all the time.
        known.set_members(members(number as u64, [member(0), member(number.max(1))]));
    }
    let remembered = known.past_members().to_vec();
    assert_eq!(remembered.len(), max);
    let forgotten = [1, 2].map(key);
    assert!(remembered.iter().all(|key| !forgotten.contains(key)));
    assert_eq!(remembered[0], key(3));
    assert!(remembered.contains(&key(0)));
    for removed in [3, max] {
        let refused = known.declare_configured(member(removed));
        assert!(matches!(refused, Err(DeclareError::Removed(..))), "{refused:?}");
    }
}

#[test]
fn a_members_word_lets_others_in_until_the_own_log_is_as_new() {
    let mut known = first_node();
    let (second, third, fourth) = (peer(2, 2, 1), peer(3, 3, 1), peer(4, 4, 1));
    known.set_members(members(1, [second.clone()]));
    known.vouched(NodeId(2), members(5, [second.clone(), third.clone()]));
    assert_eq!(known.admitted(&PublicKey([3; 32])), Some(NodeId(3)));

    known.vouched(NodeId(2), members(4, [fourth.clone()]));
    assert_eq!(known.admitted(&PublicKey([4; 32])), None, "older than what is known");
    known.vouched(NodeId(9), members(9, [fourth.clone()]));
    assert_eq!(known.admitted(&PublicKey([4; 32])), None, "an unknown node has reported it");

    assert_eq!(known.set_members(members(3, [fourth])).keys, vec![]);
    assert_eq!(known.admitted(&PublicKey([3; 32])), Some(NodeId(3)), "the own log is behind");
    assert_eq!(known.set_members(members(5, [second])).keys.len(), 2);
    assert_eq!(known.admitted(&PublicKey([3; 32])), None, "the own log knows better");
}

#[test]
fn a_members_word_shuts_nobody_out() {
    let mut known = first_node();
    let (second, third) = (peer(2, 2, 1), peer(3, 3, 1));
    known.set_members(members(1, [second.clone(), third]));
    known.vouched(NodeId(2), members(5, [second]));
    assert_eq!(known.admitted(&PublicKey([3; 32])), Some(NodeId(3)));
}

#[test]
fn tickets_that_contradict_what_is_known_are_refused() {
    let mut known = first_node();
    known.declare(peer(2, 2, 1)).unwrap();
    assert!(matches!(known.declare(peer(9, 1, 1)), Err(DeclareError::Own(_))));
    assert!(matches!(known.declare(peer(1, 9, 1)), Err(DeclareError::OwnId(_))));
    assert!(matches!(known.declare(peer(2, 9, 1)), Err(DeclareError::OtherKey { .. })));
    assert!(matches!(known.declare(peer(9, 2, 1)), Err(DeclareError::OtherId { .. })));
}

#[test]
fn a_caller_knows_a_node_that_is_alone_from_elsewhere_unless_it_was_a_member_here() {
    let mut known = first_node();
    let (unknown, former) = (PublicKey([9; 32]), PublicKey([2; 32]));
    assert!(!known.is_alone_and_never_knew(&unknown), "it is in no cluster yet");
    known.set_members(members(1, [peer(2, 2, 1)]));
    assert!(!known.is_alone_and_never_knew(&unknown));
    known.set_members(members(2, []));
    assert!(known.is_alone_and_never_knew(&unknown));
    assert!(!known.is_alone_and_never_knew(&former));
    known.declare(peer(3, 3, 1)).unwrap();
    assert!(!known.is_alone_and_never_knew(&unknown), "there is one that is to join");
}

#[test]
fn no_list_is_too_long_to_be_stored() {
    let mut known = first_node();
    let list = (2..).take(PEERS_MAX_COUNT + 1).map(|id| {
        let mut peer = peer(id, 0, 1);
        peer.info.public_key.0[..8].copy_from_slice(&id.to_be_bytes());
        peer
    });
    let list = PeerList { peers: list.collect(), declares_members: false };
    assert!(matches!(known.apply_list(list, Origin::NoCluster).ignored[0].reason, DeclareError::TooMany(_)));
    assert!(known.to_store().len() < PEERS_MAX_COUNT);
}

#[test]
fn a_node_that_only_an_outdated_report_admitted_is_cut_off() {
    let (mut known, gone) = (first_node(), PublicKey([3; 32]));
    known.set_members(members(10, [peer(2, 2, 1)]));
    known.vouched(NodeId(2), members(20, [peer(2, 2, 1), peer(3, 3, 1)]));
    known.vouched(NodeId(2), members(30, [peer(2, 2, 1)]));
    assert_eq!(known.admitted(&gone), None);
    assert_eq!(known.set_members(members(30, [peer(2, 2, 1)])).keys, [gone]);
}

fn stored(peers: Vec<Peer>, past_members: &[u8], origin: Origin) -> Stored {
    let past_members = past_members.iter().map(|key| PublicKey([*key; 32])).collect();
    Stored { peers, past_members, initial_members: BTreeMap::new(), origin }
}

#[test]
fn initial_members_replace_stored_peers_only_until_a_membership_is_known() {
    for (past_members, expected) in [(&[][..], 9), (&[2], 2)] {
        let mut stored = stored(vec![peer(2, 2, 1), peer(3, 1, 1)], past_members, Origin::OwnId);
        stored.initial_members = members(0, [peer(1, 1, 1), peer(2, 9, 1)]).nodes;
        let (known, left_out) = KnownNodes::restore(NodeId(1), PublicKey([1; 32]), &stored).unwrap();
        assert_eq!(
            (known.to_store(), left_out),
            (vec![peer(2, expected, 1)], vec![DeclareError::Own(NodeId(1))])
        );
    }
}

#[test]
fn a_healed_machine_keeps_its_entry_in_the_list() {
    let stored = stored(vec![peer(4, 2, 1)], &[2], Origin::OwnId);
    let (mut known, _) = KnownNodes::restore(NodeId(1), PublicKey([1; 32]), &stored).unwrap();
    let list = PeerList { peers: vec![peer(1, 1, 1), peer(2, 2, 1), peer(4, 5, 1)], declares_members: true };
    assert!(known.apply_list(list, stored.origin).ignored.is_empty());
    assert_eq!(known.admitted(&PublicKey([2; 32])), Some(NodeId(4)));
    let applicant = PublicKey([5; 32]);
    assert_eq!((known.admitted(&applicant), known.is_listed(&applicant)), (None, true));
}

#[test]
fn a_contradictory_list_stops_only_a_node_that_was_never_in_a_cluster() {
    let list = PeerList { peers: vec![peer(2, 2, 1), peer(2, 3, 1)], declares_members: false };
    let ignored = first_node().apply_list(list, Origin::NoCluster).ignored;
    assert!(stored(Vec::new(), &[], Origin::NoCluster).check_list(&ignored).is_err());
    assert_eq!(stored(Vec::new(), &[2], Origin::NoCluster).check_list(&ignored), Ok(()));
    assert_eq!(stored(Vec::new(), &[], Origin::OwnId).check_list(&ignored), Ok(()));
}

#[test]
fn a_report_from_a_drill_keeps_no_running_member_out() {
    let (mut known, key) = (first_node(), PublicKey([3; 32]));
    known.set_members(members(1, [peer(2, 2, 1), peer(3, 3, 1)]));
    for _ in 0..2 {
        assert!(known.vouched(NodeId(2), members(9, [peer(2, 2, 1), peer(4, 3, 1)])));
        for (caller, admitted) in [(4, 4), (5, 4), (3, 3)] {
            known.note_running(NodeId(caller), &key);
            assert_eq!(known.admitted(&key), Some(NodeId(admitted)));
        }
    }
    assert!(known.set_members(members(2, [peer(2, 2, 1), peer(3, 3, 1)])).keys.is_empty());
}
