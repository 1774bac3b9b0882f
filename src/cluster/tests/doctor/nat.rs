//! Node 1 is public and serves the relay. Nodes 2 and 3 are behind NAT, and have a direct path.

use aspen_model::{NodeId, PublicKey};
use aspen_service::doctor::{BehindNat, Setup};

use super::{Cluster, RELAY};

const FRAGILE: [&str; 1] = ["reconnect_needs_third"];

fn homes(learners: u8) -> Cluster {
    let mut cluster = Cluster::new(3, learners).serving(1, "192.0.2.1:4602");
    cluster.members.iter_mut().for_each(|member| member.relay_url = Some(RELAY.to_owned()));
    let setup = Setup { nat: Some(BehindNat::default()), ..Setup::default() };
    cluster.setups = [2, 3].map(|id| (NodeId(id), setup.clone())).into();
    cluster
}

fn nat(cluster: &mut Cluster, id: u64) -> &mut BehindNat {
    cluster.setups.get_mut(&NodeId(id)).unwrap().nat.as_mut().unwrap()
}

#[test]
fn two_homes_need_each_others_names() {
    let mut cluster = homes(0);
    cluster.expect(&[], &FRAGILE);
    let diagnosis = cluster.diagnose();
    assert_eq!(
        diagnosis.summary,
        "the cluster survives the loss of node 1 only until a router gets a new address"
    );
    assert_eq!(diagnosis.findings[0].node_ids, [NodeId(2), NodeId(3)]);
    cluster.advises(FRAGILE[0], "dynamic DNS");
    nat(&mut cluster, 2).named = vec![PublicKey([3; 32])];
    cluster.expect(&[], &FRAGILE);
    nat(&mut cluster, 3).named = vec![PublicKey([2; 32])];
    cluster.expect(&[], &[]);
}

#[test]
fn one_address_that_lasts_is_enough() {
    let third = "192.0.2.3".parse().unwrap();
    let mut in_one_network = homes(0);
    nat(&mut in_one_network, 3).local_ips = vec![third];
    in_one_network.expect(&[], &[]);
    let mut fixed = homes(0);
    nat(&mut fixed, 2).fixed_ips = vec![third];
    fixed.expect(&[], &[]);
    let mut public = homes(0);
    public.setups.remove(&NodeId(3));
    public.expect(&[], &[]);
    let mut forwarded = homes(0);
    nat(&mut forwarded, 2).named = vec![PublicKey([3; 32])];
    forwarded.members[1].relay_url = None;
    forwarded.expect(&[], &[]);
}

#[test]
fn a_relay_that_outlasts_the_third_voter_is_enough() {
    let mut second = homes(1).serving(4, "192.0.2.4:4602");
    second.members[3].relay_url = Some("http://192.0.2.4:4602/".to_owned());
    second.expect(&[], &[]);
    let mut outside = homes(0);
    for home in &mut outside.members[1..] {
        home.relay_url = Some("https://relay.example.com/".to_owned());
    }
    outside.expect(&[], &[]);
}
