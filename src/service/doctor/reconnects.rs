//! Finds the failures that the cluster survives only until a router gets a new address.
//!
//! A direct path between two members behind routers ends when either router gets a new address or prefix.
//! Without a relay, the two then meet again in one of these ways:
//!
//! - They share a network, which the reconnect does not change.
//! - Each knows the other's address and port, in the same IP version. Both send, which opens both routers.
//! - One knows the other's address, and the other's router lets everyone in.
//!
//! A router that lets in every port of an address to which its member sends looks as if it let everyone in.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use aspen_model::status::Finding;
use aspen_model::{NodeId, Severity};

use super::lines::Lines;
use super::setup::{BehindNat, Setup};
use super::topology::{Node, Outage, Topology};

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
    let there = Knowledge::of(one, of_one, other, of_other);
    let back = Knowledge::of(other, of_other, one, of_one);
    there.is_enough
        || back.is_enough
        || there.has_lasting_path && back.has_lasting_path
        || there.ips.iter().any(|ip| back.ips.iter().any(|other| ip.is_ipv4() == other.is_ipv4()))
}

/// What one member will know of another's addresses after a reconnect.
struct Knowledge {
    /// Whether it reaches the other even if the other sends nothing.
    is_enough: bool,
    /// Whether its present path leads to an address that outlasts the reconnect.
    has_lasting_path: bool,
    /// The other's addresses that stay valid, or that a name follows.
    ips: Vec<IpAddr>,
}

impl Knowledge {
    fn of(from: &Node<'_>, of_from: &BehindNat, to: &Node<'_>, of_to: &BehindNat) -> Self {
        let path = from.direct_ip_of(to);
        let lasting = path.filter(|ip| ip.is_loopback() || of_to.local_ips.contains(ip));
        let is_neighbour =
            path.is_some_and(|ip| of_from.changing_ips.iter().any(|own| on_one_link(*own, ip)));
        let contacts = || of_from.contacts.iter().filter(|it| Some(it.key) == to.member.public_key);
        // A private address leads nowhere from another site.
        let public = contacts().filter(|it| it.is_announced && !of_to.local_ips.contains(&it.addr.ip()));
        Self {
            is_enough: is_neighbour || contacts().any(|it| it.is_open),
            has_lasting_path: lasting.is_some(),
            ips: public.map(|it| it.addr.ip()).chain(lasting).collect(),
        }
    }
}

/// Whether two IPv6 addresses have the same prefix of 64 bits. Such machines also know each other's private
/// addresses.
fn on_one_link(one: IpAddr, other: IpAddr) -> bool {
    matches!((one, other), (IpAddr::V6(one), IpAddr::V6(other)) if one.segments()[..4] == other.segments()[..4])
}

pub(super) fn finding(
    topology: &Topology<'_>,
    setups: &BTreeMap<NodeId, Setup>,
    Fragile { outage, voters }: &Fragile<'_>,
) -> Finding {
    let named: Vec<String> = voters.iter().map(|id| topology.named(*id)).collect();
    let lines = Lines::of(topology, setups, voters);
    let message = format!(
        "voters {} need {} to find each other. While that is down, a new address of a router stops the cluster{}",
        named.join(" and "),
        topology.describe(*outage),
        lines.sentences()
    );
    let action = format!(
        "{}. On any line, a relay at none of the voters' sites is enough. See docs/operating/three-sites.md",
        lines.cures()
    );
    Finding::new(Severity::Warning, "reconnect_needs_third", message, action).about(voters.iter().copied())
}
