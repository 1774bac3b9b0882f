use super::*;

const NAMES: [&str; 3] = ["a:1", "b:1", "c:1"];

fn key(number: u8) -> PublicKey {
    PublicKey([number; 32])
}

fn other(number: u8, affiliation: Affiliation) -> Reached {
    Reached::Other(NodeInfo { public_key: key(number), ..NodeInfo::default() }, affiliation)
}

fn new(number: u8) -> Reached {
    other(number, Affiliation::New { names: NAMES.map(String::from).into(), founders: None })
}

fn member(number: u8, cluster_id: ClusterId) -> Reached {
    let keys = NAMES.map(String::from).into_iter().zip([1, 2, 3].map(key)).collect();
    other(number, Affiliation::Member { cluster_id, node_id: NodeId(number.into()), keys })
}

fn down() -> Reached {
    Reached::Failed("is not reachable".to_owned())
}

fn poll(reached: [&[Reached]; 3]) -> Vec<Polled> {
    NAMES.map(String::from).into_iter().zip(reached.map(<[_]>::to_vec)).collect()
}

/// The decision of the node with key 9.
fn of(reached: [&[Reached]; 3]) -> Decision {
    decide(key(9), &BTreeSet::new(), &poll(reached))
}

#[track_caller]
fn assert_waits(decision: Decision, part: &str) {
    assert!(matches!(&decision, Decision::Wait(reason) if reason.contains(part)), "{decision:?}");
}

#[test]
fn a_node_bootstraps_only_if_all_others_are_new_and_joins_if_any_is_a_member() {
    let cluster_id = ClusterId::random();
    let states =
        |number| [new(number), member(number, cluster_id), down(), other(number, Affiliation::Manual)];
    for own in 0..3 {
        for (first, second) in (0..4).flat_map(|first| (0..4).map(move |second| (first, second))) {
            let mut all = vec![states(4)[first].clone(), states(5)[second].clone()];
            all.insert(own, Reached::Own);
            match (of([&all[..1], &all[1..2], &all[2..]]), first, second) {
                (Decision::Bootstrap(node_id, roster), 0, 0) => {
                    assert_eq!(node_id.0, own as u64 + 1);
                    assert_eq!(
                        (roster.initial[&node_id].public_key, roster.keys[NAMES[own]]),
                        (key(9), key(9))
                    );
                }
                (Decision::Join(existing), 1, _) | (Decision::Join(existing), _, 1) => {
                    assert_eq!((existing.cluster_id, existing.own_name.as_str()), (cluster_id, NAMES[own]));
                    assert_eq!(existing.replaces, [key([1, 2, 3][own])].into());
                }
                (Decision::Wait(_), 2 | 3, 0 | 2 | 3) | (Decision::Wait(_), 0, 2 | 3) => {}
                wrong => panic!("{wrong:?} for {all:?}"),
            }
        }
    }
}

#[test]
fn each_name_must_lead_to_its_own_node() {
    let own = &[Reached::Own];
    assert_waits(of([own, own, &[new(3)]]), "a:1, b:1 all lead to this node");
    assert_waits(of([own, &[new(3)], &[new(3)]]), "b:1 and c:1 lead to the same key");
    assert_waits(of([own, &[new(2), new(4)], &[new(3)]]), "b:1 leads to 2 different nodes");
    assert_waits(of([&[new(1)], &[new(2)], &[new(3)]]), "no name in initial_cluster leads to this node");
    assert_waits(of([&[Reached::Own, new(1)], &[new(2)], &[new(3)]]), "a:1 leads to 2 different nodes");
}

#[test]
fn a_node_that_no_packet_reaches_suspects_a_firewall() {
    assert_waits(of([&[down()], &[new(2)], &[new(3)]]), "allow UDP");
    assert_waits(of([&[new(1)], &[new(2)], &[new(3)]]), "alone. Check its name");
}

#[test]
fn a_member_at_any_address_of_a_name_prevents_a_bootstrap() {
    let decision = of([&[Reached::Own], &[new(4), member(2, ClusterId::random())], &[new(3)]]);
    assert!(matches!(decision, Decision::Join(_)), "{decision:?}");
}

#[test]
fn a_node_that_cannot_reach_itself_takes_the_name_that_others_dialed() {
    let dialed_as = ["b:1".to_owned()].into();
    let decision = decide(key(9), &dialed_as, &poll([&[new(1)], &[down()], &[new(3)]]));
    assert!(matches!(decision, Decision::Bootstrap(NodeId(2), _)), "{decision:?}");
    assert_waits(decide(key(9), &dialed_as, &poll([&[new(1)], &[new(2)], &[down()]])), "no name");
}

#[test]
fn different_lists_and_different_clusters_are_reported() {
    let shorter =
        other(2, Affiliation::New { names: vec!["a:1".to_owned(), "b:1".to_owned()], founders: None });
    assert_waits(of([&[Reached::Own], &[shorter], &[new(3)]]), "b:1 lists a:1,b:1, but");
    let [one, another] = [2, 3].map(|number| member(number, ClusterId::random()));
    assert_waits(of([&[Reached::Own], &[one], &[another]]), "different clusters");
}

#[test]
fn a_node_that_stored_an_earlier_key_of_this_name_disagrees() {
    for (stored, expected) in [(9, None), (1, Some("b:1"))] {
        let founders = Founders::new((NodeId(1), key(stored)), [(NodeId(2), key(2)), (NodeId(3), key(3))]);
        let second =
            other(2, Affiliation::New { names: NAMES.map(String::from).into(), founders: Some(founders) });
        let poll = poll([&[Reached::Own], &[second], &[new(3)]]);
        let Decision::Bootstrap(_, roster) = decide(key(9), &BTreeSet::new(), &poll) else { panic!() };
        assert_eq!(disagreeing(&roster, &poll), expected);
    }
}
