//! Machine N has the key N, and is node N. A signature is the signer's key and the message.

use std::sync::LazyLock;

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
    accept(&mut known, cluster_id, vouchers.to_vec(), verify);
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
fn only_connected_members_that_can_sign_and_have_not_signed_are_asked() {
    let mut collection = Collection::default();
    let forged = Voucher { signature: Vec::new(), ..voucher(4, 10, &[1]) };
    collection.add(vec![voucher(2, 10, &[1]), voucher(3, 9, &[1]), forged], Some(*CLUSTER), verify);
    assert_eq!(collection.kept(), [voucher(2, 10, &[1]), voucher(3, 9, &[1])]);
    let connected = |node_id: NodeId, _| match node_id.0 {
        5 => None,
        6 => Some(ClusterVersion(3)),
        _ => Some(ClusterVersion::FOURTH),
    };
    assert_eq!(collection.due(&members(10, &[2, 3, 4, 5, 6]), connected), [NodeId(3), NodeId(4)]);
}
