//! Finds a cluster's problems for `aspen doctor`, and reports each as a `Finding` with its remedy. The codes
//! of the findings must stay stable.

use std::collections::BTreeMap;

use aspen_membership::lineage::findings::{NODE_DIVERGED, NODE_ROLLED_BACK};
use aspen_membership::recovery::watch::CLUSTER_REPLACED;
use aspen_membership::too_old;
use aspen_model::duration::human_ms;
use aspen_model::status::{Finding, MemberReport};
use aspen_model::{DiskState, NodeId, NodeState, Severity};
use aspen_raft::consensus::observe::describe_joint;

use super::lines::Lines;
use super::reconnects::{self, Fragile};
use super::topology::{Fault, Node, Occupant, Outage, Topology, grouped, relays_between};
use super::{Setup, access, advice, clocks, declarations};
use crate::members::applicant::WAITS_TO_JOIN;

/// The doctor reports a member whose average fsync takes longer than this. A spinning disk needs about a
/// third of this time.
const FSYNC_MAX_US: u64 = 100_000;

/// The codes of the findings with which a node reports why it takes no part in its cluster.
const OUTSIDER_CODES: [&str; 4] = [WAITS_TO_JOIN, CLUSTER_REPLACED, NODE_ROLLED_BACK, NODE_DIVERGED];

const LAG_ACTION: &str =
    "wait until it has caught up. If it does not, check its CPU, its disk and its path to the leader";

/// If `report` shows that this node takes no part in its cluster, returns the node's own findings, most
/// severe first. Otherwise returns `None`. Such a node cannot check the other members.
pub(super) fn of_outsider(own: &str, report: &MemberReport) -> Option<Vec<Finding>> {
    let mut findings = report.vitals.findings.to_vec();
    if !findings.iter().any(|finding| OUTSIDER_CODES.contains(&finding.code.as_str())) {
        if report.state != NodeState::Removed {
            return None;
        }
        let action = "run `aspen doctor` on a member. This node's log says whether it can join again";
        findings.push(Finding::new(
            Severity::Critical,
            "node_removed",
            format!("node {own} was removed from the cluster"),
            action,
        ));
    }
    findings.sort_by_key(|finding| finding.severity);
    Some(findings)
}

/// All findings, the most severe first.
pub(super) fn all(
    own: &str,
    report: Option<&MemberReport>,
    topology: &Topology<'_>,
    setups: &BTreeMap<NodeId, Setup>,
    fragile: &[Fragile<'_>],
) -> Vec<Finding> {
    if topology.nodes.is_empty() {
        let action = "run `aspen status` to see what it waits for";
        let message = format!("node {own} is not in a cluster yet");
        // The node's own findings may explain why it reaches no member.
        let reported = report.into_iter().flat_map(|report| &report.vitals.findings).cloned();
        let mut findings = vec![Finding::new(Severity::Critical, "no_cluster", message, action)];
        findings.extend(reported);
        findings.sort_by_key(|finding| finding.severity);
        return findings;
    }
    let mut findings = Vec::new();
    findings.extend(availability(own, topology));
    findings.extend(full_disks(topology));
    findings.extend(joint_membership(topology).or_else(|| voter_count(topology)));
    findings.extend(topology.nodes.iter().filter_map(|node| health(own, topology, node)));
    // Add the findings that the members report about themselves. Skip the finding that a member waits to
    // join, because `health` has reported that above.
    for reported in topology.findings() {
        if reported.code != WAITS_TO_JOIN && !findings.contains(reported) {
            findings.push(reported.clone());
        }
    }
    findings.extend(declarations::lists(topology));
    findings.extend(access::findings(topology, setups));
    findings.extend(relays(topology, setups));
    findings.extend(fragile.iter().map(|fragile| reconnects::finding(topology, setups, fragile)));
    findings.extend(unused_relays(topology));
    findings.extend(paths(topology));
    findings.extend(clocks::findings(own, topology, setups));
    findings.extend(topology.nodes.iter().filter_map(slow_disk));
    findings.extend(versions(topology));
    findings.extend(priorities(topology));
    findings.sort_by_key(|finding| finding.severity);
    findings
}

fn availability(own: &str, topology: &Topology<'_>) -> Option<Finding> {
    if !topology.has_working_quorum() && !topology.is_stopped_by_full_disks() {
        let (needed, voters) = (topology.majority(), topology.voters().count());
        let quorum = match topology.joint_voters {
            [] => format!("{needed} of {voters} voters"),
            _ => "a majority of both the old and the new voters".to_owned(),
        };
        let message = format!(
            "there is no quorum: it takes {quorum}, and node {own} finds fewer that are healthy and reach each other"
        );
        let action = if topology.has_running_quorum() {
            "resolve the other findings. Enough voters are running, so the cluster will then serve again"
        } else if topology.voters().any(|voter| voter.occupant == Some(Occupant::TooOld)) {
            too_old::ACTION
        } else {
            "start the voters that are down. If they are running, run `aspen doctor` on one of them, because this node may be cut off or removed. If a majority is permanently lost, see `aspen-node recover --help`"
        };
        return Some(Finding::new(Severity::Critical, "no_quorum", message, action));
    }
    (!topology.has_leader()).then(|| {
        let message = "a majority of the voters reach each other, but they have no leader".to_owned();
        let action =
            "wait for the election. If it lasts, look for packet loss, overloaded CPUs and slow disks";
        Finding::new(Severity::Critical, "no_leader", message, action)
    })
}

fn full_disks(topology: &Topology<'_>) -> Option<Finding> {
    if !topology.is_stopped_by_full_disks() {
        return None;
    }
    let full: Vec<String> = topology.voters().filter(|node| node.is_full()).map(Node::named).collect();
    let (refused, action) = if topology.has_working_quorum() {
        (
            "writes that add data are refused. Reads and deletes continue",
            "enlarge the disks, or remove files outside the data directories. Or delete keys with `aspen del`, and then run `aspen compact` with the revision that it prints",
        )
    } else {
        (
            "all writes are refused, including deletes",
            "enlarge the disks, or remove files outside the data directories",
        )
    };
    let message = format!("the disk is full on node {}, so {refused}", full.join(" and node "));
    Some(Finding::new(Severity::Critical, "disks_full", message, action))
}

fn joint_membership(topology: &Topology<'_>) -> Option<Finding> {
    let action = "start the voters that are down, and stop no other. The leader completes the change once both majorities run, unless it still needs an upgrade";
    Some(Finding::new(Severity::Warning, "joint_membership", describe_joint(topology.joint_voters)?, action))
}

fn voter_count(topology: &Topology<'_>) -> Option<Finding> {
    let count = topology.voters().count();
    if count < 3 {
        let message = format!("it takes 3 voters to survive the loss of one, and the cluster has {count}");
        let action =
            advice::add_voter(topology, ". A small machine with leader_priority = 0 is enough for the third");
        return Some(Finding::new(Severity::Warning, "too_few_voters", message, action));
    }
    count.is_multiple_of(2).then(|| {
        let message = format!(
            "{count} voters survive no more failures than {}, and stop if the network splits them in half",
            count - 1
        );
        Finding::new(Severity::Note, "even_voters", message, advice::add_voter(topology, ", or remove one"))
    })
}

fn health(own: &str, topology: &Topology<'_>, node: &Node<'_>) -> Option<Finding> {
    let id = node.named();
    let (code, problem, action) = match node.fault()? {
        Fault::Down if topology.is_slow(node) => (
            "member_slow",
            format!("does not answer node {own} in time. It is connected, so it seems to be only slow"),
            "look for a full uplink, such as during an upload, and for an overloaded CPU on both machines. If uploads are common, set network_profile = \"wan\" on all members"
                .to_owned(),
        ),
        Fault::Down => {
            let reason = match node.occupant {
                Some(Occupant::Waiting) => "its machine runs without its data, and waits for a new node ID",
                Some(Occupant::OtherKey) => {
                    "a node with another key answers at its address, as after the loss of its data"
                }
                Some(Occupant::TooOld) => &format!("it {}", too_old::REASON),
                _ => node.reason.unwrap_or("it was added just now"),
            };
            (
                "member_down",
                format!("does not answer node {own}: {reason}"),
                advice::bring_back(topology, node),
            )
        }
        Fault::Stopping => ("member_not_serving", "is stopping".to_owned(), "start it again".to_owned()),
        Fault::NotServing(detail) => (
            "member_not_serving",
            format!("is not serving: {detail}"),
            "read its log, and wait for it before you stop another member".to_owned(),
        ),
        Fault::Disk(state) => (
            "disk_unhealthy",
            format!("has a disk that is {}", state.as_str()),
            if state == DiskState::Stalled { "check the disk's health" } else { "free some space" }
                .to_owned(),
        ),
        // No finding is needed here: the member itself reports its lack of disk space, with the remedy.
        Fault::NoSpace => return None,
        Fault::Lags(entries) => {
            ("member_lags", format!("is {entries} entries behind"), LAG_ACTION.to_owned())
        }
        Fault::IsLate(ms) => ("member_lags", format!("is {} behind", human_ms(ms)), LAG_ACTION.to_owned()),
    };
    let (severity, role) =
        if node.is_voter() { (Severity::Warning, "voter") } else { (Severity::Note, "learner") };
    Some(Finding::new(severity, code, format!("{role} {id} {problem}"), action))
}

fn relays(topology: &Topology<'_>, setups: &BTreeMap<NodeId, Setup>) -> Vec<Finding> {
    let action = "set serve_relay on another member that all voters can reach, and leave its iroh_relay unset or at its own relay; or set iroh_relay on all members to a relay at none of their sites; or open UDP between the voters";
    let servers = topology.nodes.iter().map(Node::id);
    let servers = servers.filter(|id| topology.fails_by_relay(Outage { node: Some(*id), relay: None }));
    let of_members = servers.map(|id| {
        let others = topology.voters().map(Node::id).filter(|other| *other != id).collect();
        let lines = Lines::of(topology, setups, &others).sentences();
        let id = topology.named(id);
        let message = format!(
            "the other voters need the relay on node {id} to reach each other, and it fails with that node{lines}"
        );
        Finding::new(Severity::Warning, "relay_on_member", message, action)
    });
    let outside = topology.relays().into_iter().filter(|url| {
        topology.server_of(url).is_none() && topology.fails_by_relay(Outage { node: None, relay: Some(url) })
    });
    let of_outside = outside.map(|url| {
        let message =
            format!("the voters need the relay {url} to form a majority, and no member serves another");
        Finding::new(Severity::Warning, "single_relay", message, action)
    });
    of_members.chain(of_outside).collect()
}

fn unused_relays(topology: &Topology<'_>) -> Vec<Finding> {
    let of_server = |server: &Node<'_>| {
        let message = format!("node {} serves a relay that no member uses", server.named());
        let action = "set its iroh_relay to the URL at which the others reach that relay";
        Finding::new(Severity::Note, "unused_relay", message, action)
    };
    topology.relay_servers().filter(|server| topology.is_unused(server)).map(of_server).collect()
}

fn paths(topology: &Topology<'_>) -> Vec<Finding> {
    let voters = || topology.healthy_voters();
    let pairs = voters().flat_map(|one| voters().map(move |other| (one, other)));
    let of_pair = |(one, other): (&Node<'_>, &Node<'_>)| {
        let both = format!("voters {} and {}", one.named(), other.named());
        let Some(relays) = relays_between(one, other) else {
            let action =
                "open the UDP port of iroh_addr on one of them, or give both a relay that they can reach";
            return Some(Finding::new(
                Severity::Warning,
                "no_path",
                format!("{both} have no connection"),
                action,
            ));
        };
        let message = format!("{both} reach each other only through the relay {}", relays.first()?);
        let action = "that is intended if either has iroh_paths = \"relay\". Otherwise, for a direct path, open or forward the UDP port of iroh_addr on one of them";
        Some(Finding::new(Severity::Note, "relayed_path", message, action))
    };
    // Skip a pair if neither member has sent a report, because nothing is known about the path between them.
    pairs
        .filter(|(one, other)| one.id() < other.id() && one.report.or(other.report).is_some())
        .filter_map(of_pair)
        .collect()
}

fn slow_disk(node: &Node<'_>) -> Option<Finding> {
    let in_progress_us = node.report?.disk.map_or(0, |disk| disk.sync_ms.saturating_mul(1_000));
    let is_slow = node.report?.disk.is_some_and(|disk| disk.state == DiskState::Slow);
    let average_us = node.vitals().and_then(|vitals| vitals.fsync_us).unwrap_or(0);
    let fsync_us = if is_slow { average_us.max(in_progress_us) } else { average_us };
    (fsync_us > FSYNC_MAX_US).then(|| {
        let message = format!("an fsync on node {} takes {} ms", node.named(), fsync_us / 1_000);
        Finding::new(Severity::Note, "slow_disk", message, "check the disk's health and what else uses it")
    })
}

fn versions(topology: &Topology<'_>) -> Option<Finding> {
    let versions = topology.nodes.iter().filter_map(|node| Some((&node.report?.version, node.named())));
    let by_version = grouped(versions);
    (by_version.len() > 1).then(|| {
        let each = by_version.into_iter().map(|(version, ids)| format!("{version} on {}", ids.join(", ")));
        let message = format!("the members run different versions: {}", each.collect::<Vec<_>>().join("; "));
        Finding::new(Severity::Note, "versions_differ", message, "finish the upgrade, one member at a time")
    })
}

fn priorities(topology: &Topology<'_>) -> Option<Finding> {
    let is_zero = |node: &Node<'_>| node.vitals().is_some_and(|vitals| vitals.leader_priority == 0);
    topology.voters().all(is_zero).then(|| {
        let message =
            "all voters have leader_priority = 0, so the elected one keeps the leadership".to_owned();
        Finding::new(
            Severity::Note,
            "no_preferred_leader",
            message,
            "raise leader_priority on the voters that should lead",
        )
    })
}
