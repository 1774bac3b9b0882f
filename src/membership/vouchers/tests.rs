//! Machine N has the key N, and is node N. A signature is the signer's key and the message.

use std::sync::LazyLock;

use aspen_store::apply::FORMER_MEMBERS_MAX_COUNT;

use super::*;
use crate::known::tests::peer;

static CLUSTER: LazyLock<ClusterId> = LazyLock::new(ClusterId::random);

fn key(node: u8) -> PublicKey {
    PublicKey([node; 32])
}

fn members(index: u64, nodes: &[u8]) -> Members {
    let nodes = nodes.iter().map(|id| (NodeId((*id).into()), peer(0, *id, 1).info)).collect();
    Members { nodes, ..crate::known::tests::members(index, []) }
}

fn verify(signer: &PublicKey, message: &[u8], signature: &[u8]) -> bool {
    signature == [&signer.0, message].concat()
}

fn voucher(signer: u8, index: u64, nodes: &[u8]) -> Voucher {
    let (own, sign) =
        ((NodeId(signer.into()), key(signer)), |message: &[u8]| [&key(signer).0, message].concat());
    issue(own, Some(*CLUSTER), &members(index, nodes), Vec::new(), sign).remove(0)
}

/// Whether these vouchers make node 3 admit node 6. Its log has the members 1 to 3 at index 10.
fn admit(cluster_id: ClusterId, vouchers: &[Voucher]) -> bool {
    let mut known = KnownNodes::new(NodeId(3), key(3));
    known.set_members(members(10, &[1, 2, 3]));
    accept(&mut known, cluster_id, vouchers.to_vec(), None, verify);
    known.admitted(&key(6)).is_some()
}

#[test]
fn a_chain_of_vouchers_leads_from_a_known_member_to_the_caller() {
    let chain = [voucher(5, 40, &[3, 5, 6]), voucher(1, 20, &[1, 3, 4]), voucher(4, 30, &[3, 4, 5])];
    assert!(admit(*CLUSTER, &chain));
    assert!(!admit(*CLUSTER, &chain[..2]));
}

#[test]
fn an_outdated_altered_foreign_or_self_signed_voucher_admits_nobody() {
    let genuine = voucher(1, 20, &[1, 3, 6]);
    let altered = Voucher { members: genuine.members.clone(), ..voucher(1, 20, &[1, 3]) };
    let redated = Voucher { log_id: genuine.log_id, ..voucher(1, 9, &[1, 3, 6]) };
    let unsigned = Voucher { signature: Vec::new(), ..genuine.clone() };
    for bad in [
        voucher(1, 9, &[1, 3, 6]),
        voucher(6, 20, &[3, 6]),
        voucher(1, 20, &[1, 6]),
        altered,
        redated,
        unsigned,
    ] {
        assert!(!admit(*CLUSTER, std::slice::from_ref(&bad)), "{bad:?}");
    }
    assert!(!admit(ClusterId::random(), std::slice::from_ref(&genuine)));
    assert!(admit(*CLUSTER, &[genuine]));
}

#[test]
fn the_newest_vouchers_are_kept_and_fit_into_one_message() {
    let nodes: Vec<u8> = (1..=40).collect();
    let large = voucher(1, 1, &nodes);
    let by = |id: &u8| Voucher { members: large.members.clone(), ..voucher(*id, (*id).into(), &[]) };
    let kept = newest(nodes.iter().chain(&nodes).map(by).collect());
    assert_eq!([kept[0].signer, kept[1].signer], [key(40), key(39)]);
    assert!(encode(&kept).len() as u64 <= VOUCHERS_MAX_BYTES);
}

#[test]
fn only_connected_members_that_have_not_signed_are_asked() {
    let mut collection = Collection::default();
    let forged = Voucher { signature: Vec::new(), ..voucher(4, 10, &[1]) };
    collection.add(vec![voucher(2, 10, &[1]), voucher(3, 9, &[1]), forged], Some(*CLUSTER), verify);
    assert_eq!(collection.kept(), [voucher(2, 10, &[1]), voucher(3, 9, &[1])]);
    let is_connected = |member| member != key(5);
    assert_eq!(collection.due(&members(10, &[2, 3, 4, 5]), is_connected), [NodeId(3), NodeId(4)]);
}

/// Node 1, which is alone as of an index, and whose state has these former members.
fn alone(index: u64, former: &[PublicKey]) -> KnownNodes {
    let mut known = KnownNodes::new(NodeId(1), key(1));
    known.set_members(members(index, &[1]));
    known.set_former_members(former);
    known
}

/// Shows vouchers to a node whose log has `logged` at the index of its own, and returns the machines that it
/// then admits.
fn show(known: &mut KnownNodes, shown: &[Voucher], logged: Logged) -> Vec<u8> {
    let lost =
        own_among(known.own(), *CLUSTER, shown, verify).filter(|own| history_lacks(known, own, logged));
    accept(known, *CLUSTER, shown.to_vec(), lost.as_ref(), verify);
    (1..10).filter(|node| known.admitted(&key(*node)).is_some()).collect()
}

/// All that a log can have at the index of a voucher.
fn any_log(voucher: &Voucher) -> [Logged; 4] {
    let mut other = voucher.log_id;
    other.leader_id.term += 1;
    [Logged::Nothing, Logged::Entry(other), Logged::Entry(voucher.log_id), Logged::Purged]
}

#[test]
fn a_rolled_back_node_follows_the_chain_from_its_own_voucher_even_if_its_fork_is_ahead() {
    let chain = [voucher(3, 30, &[1, 3, 4]), voucher(1, 10, &[1, 2]), voucher(2, 20, &[1, 2, 3])];
    for index in [1, 99] {
        for logged in any_log(&chain[1]) {
            assert_eq!(show(&mut alone(index, &[]), &chain, logged), [3, 4], "{index}, {logged:?}");
        }
    }
}

#[test]
fn the_chain_continues_through_a_member_of_both_histories() {
    let mut known = alone(1, &[]);
    known.set_members(members(99, &[1, 2]));
    known.set_former_members(&[]);
    let chain = [voucher(1, 10, &[1, 2]), voucher(2, 20, &[1, 2, 3])];
    assert_eq!(show(&mut known, &chain, Logged::Nothing), [2, 3]);
}

#[test]
fn a_forged_voucher_in_this_nodes_name_admits_nobody() {
    let forged = Voucher { members: voucher(1, 10, &[1, 2]).members, ..voucher(1, 10, &[1]) };
    assert!(show(&mut alone(1, &[]), &[forged], Logged::Nothing).is_empty());
}

#[test]
fn its_own_voucher_never_makes_a_node_admit_a_removed_member() {
    let other = |number: usize| {
        let mut key = PublicKey([0; 32]);
        key.0[..8].copy_from_slice(&(number as u64).to_be_bytes());
        key
    };
    let later: Vec<PublicKey> = (0..FORMER_MEMBERS_MAX_COUNT).map(other).collect();
    let mut not_applied = alone(1, &[]);
    not_applied.set_members(members(99, &[1]));
    let shown = [voucher(1, 10, &[1, 2])];
    for known in [alone(99, &[key(2)]), alone(5, &[key(2)]), alone(99, &later), not_applied] {
        for logged in any_log(&shown[0]) {
            assert!(show(&mut known.clone(), &shown, logged).is_empty(), "{logged:?}");
        }
    }
}

#[test]
fn a_node_of_a_lost_membership_cannot_vouch_for_a_removed_member() {
    let mut known = alone(5, &[key(2)]);
    let chain = [voucher(1, 10, &[1, 2, 3]), voucher(3, 20, &[1, 2, 3])];
    assert_eq!(show(&mut known, &chain, Logged::Nothing), [3]);
    assert!(known.vouched(NodeId(3), members(30, &[1, 2, 3])));
    assert_eq!(known.admitted(&key(2)), None);
}

#[test]
fn a_lost_membership_leaves_no_trace_because_it_may_never_have_been_committed() {
    let (mut known, shown) = (alone(1, &[]), [voucher(1, 10, &[1, 2])]);
    assert_eq!(show(&mut known, &shown, Logged::Nothing), [2]);
    assert_eq!(known.to_store(), []);
    assert_eq!(known.check(&peer(2, 9, 1)), Ok(()), "its ID is still free");
    assert_eq!(known.set_members(members(11, &[1])).keys, [key(2)]);
    assert!(!known.was_member(&key(2)));
    known.set_former_members(&[]);
    assert_eq!(show(&mut known, &shown, Logged::Purged), [2]);
}
