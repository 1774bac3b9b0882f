//! Node 1 is public and serves the relay. Nodes 2 and 3 are in two homes, and have a direct path.

use std::net::{IpAddr, SocketAddr};

use aspen_model::{NodeId, PublicKey};
use aspen_service::doctor::{BehindNat, Contact, Setup};

use super::{Cluster, RELAY};
use crate::test_reports::report;

const FRAGILE: [&str; 1] = ["reconnect_needs_third"];

/// The addresses of the two homes.
const ROUTERS: [&str; 2] = ["192.0.2.2", "192.0.2.3"];
const MACHINES_V6: [&str; 2] = ["2001:db8:2::2", "2001:db8:3::3"];
const PRIVATE: [&str; 2] = ["192.168.1.2", "192.168.1.3"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Line {
    Ordinary,
    Carrier,
    DsLite,
}

/// What the setting `peers` gives for a home.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Entry {
    /// Nothing, or a name with an address that the machine does not announce, such as its router's IPv6
    /// address.
    Useless,
    Router,
    Forwarded,
    MachineV6,
    Private,
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn homes(learners: u8, line: Line, entries: [Entry; 2]) -> Cluster {
    let mut cluster = Cluster::new(3, learners).serving(1, "192.0.2.1:4602");
    cluster.members.iter_mut().for_each(|member| member.relay_url = Some(RELAY.to_owned()));
    for (own, other) in [(0_u8, 1_u8), (1, 0)] {
        let entry = entries[usize::from(other)];
        let listed = match entry {
            Entry::Useless => None,
            Entry::Router | Entry::Forwarded => Some(ROUTERS),
            Entry::MachineV6 => Some(MACHINES_V6),
            Entry::Private => Some(PRIVATE),
        };
        let contact = listed.map(|ips| Contact {
            key: PublicKey([other + 2; 32]),
            addr: SocketAddr::new(ip(ips[usize::from(other)]), 4601),
            is_announced: line == Line::Ordinary || ips != ROUTERS,
            is_open: entry == Entry::Forwarded,
        });
        let nat = BehindNat {
            local_ips: vec![ip(PRIVATE[usize::from(own)])],
            changing_ips: Vec::from_iter((line == Line::DsLite).then(|| ip(MACHINES_V6[usize::from(own)]))),
            changes_port: line != Line::Ordinary,
            contacts: Vec::from_iter(contact),
        };
        cluster.setups.insert(NodeId(u64::from(own) + 2), Setup { nat: Some(nat), ..Setup::default() });
    }
    set_path(&mut cluster, if line == Line::DsLite { MACHINES_V6 } else { ROUTERS });
    cluster
}

fn unnamed(learners: u8, line: Line) -> Cluster {
    homes(learners, line, [Entry::Useless; 2])
}

/// Sets the addresses at which the two homes reach each other.
fn set_path(cluster: &mut Cluster, ips: [&str; 2]) {
    for (from, to) in [(3, ips[0]), (2, ips[1])] {
        report(cluster.view(from)).peers[1].path = Some(SocketAddr::new(ip(to), 4601).to_string());
    }
}

fn nat(cluster: &mut Cluster, id: u64) -> &mut BehindNat {
    cluster.setups.get_mut(&NodeId(id)).unwrap().nat.as_mut().unwrap()
}

#[test]
fn each_line_is_silent_or_named_with_its_cure() {
    use Entry::{Forwarded, MachineV6, Private, Router, Useless};
    use Line::{Carrier, DsLite, Ordinary};
    let needs_name = Some(("an ordinary router", "dynamic DNS name"));
    let needs_port = Some(("changes its port", "forwards the UDP port"));
    let needs_record = Some(("DS-Lite", "the machine's own address"));
    for (line, entries, warning) in [
        (Ordinary, [Router, Router], None),
        (Ordinary, [Forwarded, Forwarded], None),
        (Ordinary, [Forwarded, Useless], None),
        (Ordinary, [Router, Useless], needs_name),
        (Ordinary, [Useless, Useless], needs_name),
        (Ordinary, [Private, Private], needs_name),
        (Ordinary, [Router, MachineV6], needs_name),
        (Carrier, [Router, Router], needs_port),
        (Carrier, [Useless, Forwarded], None),
        (DsLite, [MachineV6, MachineV6], None),
        (DsLite, [MachineV6, Useless], needs_record),
        (DsLite, [Router, Router], needs_record),
        (DsLite, [Useless, Useless], needs_record),
    ] {
        println!("{line:?} with {entries:?}");
        let cluster = homes(0, line, entries);
        let Some((kind, cure)) = warning else {
            cluster.expect(&[], &[]);
            continue;
        };
        cluster.expect(&[], &FRAGILE);
        cluster.advises(FRAGILE[0], cure);
        let diagnosis = cluster.diagnose();
        assert_eq!(
            diagnosis.summary,
            "the cluster survives the loss of node 1 only until a router gets a new address"
        );
        assert_eq!(diagnosis.findings[0].node_ids, [NodeId(2), NodeId(3)]);
        assert_eq!(diagnosis.findings[0].message.matches(kind).count(), 2, "{diagnosis:#?}");
    }
}

#[test]
fn ds_lite_gets_the_cure_of_ipv6_only_if_both_homes_have_it() {
    let mut cluster = unnamed(0, Line::DsLite);
    set_path(&mut cluster, ROUTERS);
    cluster.advises(FRAGILE[0], "AAAA");
    nat(&mut cluster, 3).changing_ips.clear();
    assert!(!cluster.diagnose().findings[0].action.contains("AAAA"));
}

#[test]
fn symmetric_nat_needs_a_relay_at_a_fourth_site() {
    let symmetric = |learners, relay| unnamed(learners, Line::Carrier).reroute(2, 3, Some(relay));
    let at_risk = symmetric(0, RELAY);
    at_risk.expect(&["1"], &["relay_on_member", "relayed_path"]);
    assert!(at_risk.diagnose().findings[0].message.contains("Node 3 is behind a NAT that changes its port"));
    let mut learner = symmetric(1, RELAY).serving(4, "192.0.2.4:4602");
    learner.members[3].relay_url = Some("http://192.0.2.4:4602/".to_owned());
    learner.expect(&[], &["relayed_path"]);
    let stock = "https://relay.example.com/";
    let mut outside = symmetric(0, stock);
    outside.members[1..].iter_mut().for_each(|home| home.relay_url = Some(stock.to_owned()));
    outside.expect(&[], &["relayed_path"]);
}

#[test]
fn three_homes_without_a_relay_need_all_names() {
    let mut cluster = Cluster::new(3, 0);
    let contact = |id: u8| Contact {
        key: PublicKey([id; 32]),
        addr: ([192, 0, 2, id], 4601).into(),
        is_announced: true,
        is_open: false,
    };
    let named = BehindNat { contacts: (1..=3).map(contact).collect(), ..BehindNat::default() };
    cluster.setups =
        (1..=3).map(|id| (NodeId(id), Setup { nat: Some(named.clone()), ..Setup::default() })).collect();
    cluster.expect(&[], &[]);
    nat(&mut cluster, 1).contacts = vec![contact(2)];
    cluster.expect(&[], &FRAGILE);
}

#[test]
fn a_public_member_and_a_shared_network_need_no_names() {
    let mut public = unnamed(0, Line::Carrier);
    public.setups.remove(&NodeId(3));
    public.expect(&[], &[]);
    let mut in_one_network = unnamed(0, Line::Ordinary);
    set_path(&mut in_one_network, PRIVATE);
    in_one_network.expect(&[], &[]);
    let mut on_one_prefix = unnamed(0, Line::DsLite);
    set_path(&mut on_one_prefix, [MACHINES_V6[0], "2001:db8:2::3"]);
    on_one_prefix.expect(&[], &[]);
}

#[test]
fn a_fixed_address_behind_a_closed_router_needs_the_others_name() {
    for (entry, codes) in [(Entry::Useless, &FRAGILE[..]), (Entry::MachineV6, &[])] {
        let mut cluster = homes(0, Line::DsLite, [entry, Entry::Useless]);
        let fixed = nat(&mut cluster, 3);
        fixed.local_ips = std::mem::take(&mut fixed.changing_ips);
        cluster.expect(&[], codes);
    }
}

#[test]
fn a_relay_that_outlasts_the_third_voter_is_enough() {
    let mut second = unnamed(1, Line::Carrier).serving(4, "192.0.2.4:4602");
    second.members[3].relay_url = Some("http://192.0.2.4:4602/".to_owned());
    second.expect(&[], &[]);
    let mut outside = unnamed(0, Line::Carrier);
    for home in &mut outside.members[1..] {
        home.relay_url = Some("https://relay.example.com/".to_owned());
    }
    outside.expect(&[], &[]);
}
