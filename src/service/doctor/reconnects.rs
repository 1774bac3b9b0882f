//! Finds the failures that the cluster survives only until a router gets a new address.
//!
//! A direct path between two members behind NAT ends when either router's address changes. The two then need
//! a third party to meet again: a member that both can dial, a relay, or dynamic DNS.
//!
//! An address on a machine's own interface counts as lasting, although an IPv6 prefix can change too. A node
//! cannot tell such a prefix from a data centre's.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use aspen_model::status::Finding;
use aspen_model::{NodeId, Severity};

use super::setup::{BehindNat, Setup};
use super::topology::{Node, Outage, Topology};

const ACTION: &str = "give each of them a dynamic DNS name, put that name into its `addresses` in `peers` on all members, and reload them. If they have names, check that each resolves to its router's present address. Their routers must keep or forward the UDP port of iroh_addr. A second relay, on another machine, helps too. See docs/operating/three-sites.md";

/// An outage that the cluster survives only while the routers keep their addresses.
pub(super) struct Fragile<'a> {
    pub outage: Outage<'a>,
    /// The remaining voters that could not find another one again.
    voters: BTreeSet<NodeId>,
}

pub(super) fn fragile<'a>(topology: &Topology<'a>, setups: &BTreeMap<NodeId, Setup>) -> Vec<Fragile<'a>> {
    let check = |outage: Outage<'a>| {
        let meet = |one: &Node<'a>, other: &Node<'a>| {
            topology.keep_a_relay(one, other, outage) || meet_directly(one, other, setups)
        };
        let lasts = |one: &Node<'a>, other: &Node<'a>| {
            topology.stays_connected(one, other, outage) && meet(one, other)
        };
        if !topology.has_quorum(outage) || topology.has_quorum_without(outage.node, lasts) {
            return None;
        }
        let left = || topology.healthy_voters().filter(|node| Some(node.id()) != outage.node);
        let parted = left().filter(|one| left().any(|other| one.id() != other.id() && !meet(one, other)));
        Some(Fragile { outage, voters: parted.map(Node::id).collect() })
    };
    topology.outages().into_iter().filter_map(check).collect()
}

/// Whether two connected members find each other again by themselves, after any router has a new address.
fn meet_directly(one: &Node<'_>, other: &Node<'_>, setups: &BTreeMap<NodeId, Setup>) -> bool {
    let nat = |node: &Node<'_>| setups.get(&node.id())?.nat.as_ref();
    let (Some(of_one), Some(of_other)) = (nat(one), nat(other)) else { return true };
    let names =
        |nat: &BehindNat, node: &Node<'_>| node.member.public_key.is_some_and(|key| nat.named.contains(&key));
    let finds = |from: &Node<'_>, of_from: &BehindNat, to: &Node<'_>, of_to: &BehindNat| {
        let path = from.report.and_then(|report| report.peers.iter().find(|path| path.node_id == to.id()));
        let addr = path.and_then(|path| path.path.as_deref()?.parse::<SocketAddr>().ok());
        let is_lasting = addr.map(|addr| addr.ip().to_canonical()).is_some_and(|ip| {
            ip.is_loopback() || of_to.local_ips.contains(&ip) || of_from.fixed_ips.contains(&ip)
        });
        // A closed router lets packets in only if its member sends too, so both need the other's name. But a
        // member without a relay has met the other by dialing it, which shows that the port is forwarded.
        is_lasting || names(of_from, to) && (names(of_to, from) || from.member.relay_url.is_none())
    };
    finds(one, of_one, other, of_other) || finds(other, of_other, one, of_one)
}

pub(super) fn finding(topology: &Topology<'_>, Fragile { outage, voters }: &Fragile<'_>) -> Finding {
    let named: Vec<String> = voters.iter().map(|id| topology.named(*id)).collect();
    let message = format!(
        "voters {} are behind NAT, and need {} to find each other. While that is down, a new address of a router stops the cluster",
        named.join(" and "),
        topology.describe(*outage)
    );
    Finding::new(Severity::Warning, "reconnect_needs_third", message, ACTION).about(voters.iter().copied())
}
