//! Models the members, the network paths between them and their relays, to compute whether a quorum is left
//! when a member or a relay fails.
//!
//! A quorum is left if one healthy voter reaches enough other healthy voters for a majority. A direct path
//! between two remaining members survives the failure, and `reconnects` asks whether it also lasts. A relayed
//! path survives if its relay does, or if both ends can switch to a relay that another running member serves.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use aspen_membership::reconciler::report::NO_DISK_SPACE;
use aspen_model::status::{Finding, MemberReport, MemberView, Vitals};
use aspen_model::{Declaration, DiskState, Member, NodeId, NodeState, PathType, Role};
use aspen_raft::clock_offset::ClockOffset;
use aspen_store::files::durability::fsync_monitor::SYNC_STALLED_MS;

use super::quorum::Quorum;
use crate::members::applicant::WAITS_TO_JOIN;

/// A member counts as unhealthy if it has more than this many committed entries left to apply. The limit is
/// generous because the members' reports are taken at different instants, so a busy cluster shows a lag of
/// several thousand entries.
const LAG_MAX_ENTRIES: u64 = 10_000;

/// A member counts as unhealthy if its state lags behind the leader by more than this time. If that member
/// were needed for a majority, requests would be delayed by about its lag.
const LAG_MAX_MS: u64 = 5_000;

/// A member that has no connection to this node still counts as running if the leader has heard from it
/// within this time.
const HEARD_WITHIN_MS: u64 = 1_500;

/// A connected member without a report counts as slow, instead of down, if the leader has heard from it
/// within this time. A router's full queue delays packets by a second or two.
const SLOW_WITHIN_MS: u64 = 3_000;

/// What is running at the address of a member that sent no report, as inferred from the connection error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occupant {
    /// The member's machine is running, but waits for the cluster to assign it a new node ID.
    Waiting,
    /// A node answers there, but its public key is not the member's.
    OtherKey,
    /// A process with the member's key refuses this node.
    Refusing,
    /// The member's process is running, but conflicts with this node: their log histories differ, or a clone
    /// of one of the two nodes is running too.
    Conflicting,
    /// The member's process is running, but its release is too old to be in a cluster with this one.
    TooOld,
}

/// A member, with the report that it sent to this node or the reason why there is none.
pub(super) struct Node<'a> {
    pub member: &'a Member,
    pub report: Option<&'a MemberReport>,
    /// Why there is no report.
    pub reason: Option<&'a str>,
    pub occupant: Option<Occupant>,
    pub clock: Option<ClockOffset>,
    /// Whether the member follows the leader although it has no connection to this node.
    pub is_behind_leader: bool,
    /// Whether the member's report is missing although the member seems to be running.
    pub is_late: bool,
}

/// Why a member is unhealthy, and so is not counted when the doctor checks for a majority.
pub(super) enum Fault<'a> {
    Down,
    Stopping,
    Disk(DiskState),
    /// The member's disk is not full, but has too little space for the data that the leader sends.
    NoSpace,
    /// The member does not serve. The text is its own description of its state.
    NotServing(&'a str),
    Lags(u64),
    /// The member lags by this many milliseconds.
    IsLate(u64),
}

impl<'a> Node<'a> {
    pub fn id(&self) -> NodeId {
        self.member.node_id
    }

    /// The member's ID and name, for a message.
    pub fn named(&self) -> String {
        self.id().named(self.member.name.as_deref())
    }

    pub fn declaration(&self) -> Option<&'a Declaration> {
        self.vitals()?.declaration.as_ref()
    }

    /// The findings that the member itself has reported.
    pub fn findings(&self) -> &'a [Finding] {
        self.report.map_or(&[], |report| &report.vitals.findings)
    }

    pub fn is_voter(&self) -> bool {
        self.member.role != Role::Learner
    }

    pub fn vitals(&self) -> Option<&'a Vitals> {
        Some(&self.report?.vitals)
    }

    pub fn serve_relay(&self) -> Option<&'a str> {
        self.vitals()?.serve_relay.as_deref()
    }

    /// The IP address at which this member reaches `other`, if its path is direct.
    pub fn direct_ip_of(&self, other: &Node<'_>) -> Option<IpAddr> {
        let path = self.report?.peers.iter().find(|path| path.node_id == other.id())?;
        Some(path.path.as_deref()?.parse::<SocketAddr>().ok()?.ip().to_canonical())
    }

    /// Whether the member can acknowledge entries right now. That includes a member that lags, whose disk has
    /// only just recovered from a stall, or whose disk is full but still takes deletes.
    fn is_working(&self) -> bool {
        match self.fault() {
            None | Some(Fault::Lags(_) | Fault::IsLate(_)) => true,
            Some(Fault::Disk(DiskState::Full)) => self.findings().iter().all(|it| it.code != NO_DISK_SPACE),
            Some(Fault::Disk(DiskState::Stalled)) => {
                self.report.and_then(|report| report.disk).is_some_and(|disk| disk.sync_ms < SYNC_STALLED_MS)
            }
            Some(_) => false,
        }
    }

    /// Whether the member has no disk space for new data.
    pub fn is_full(&self) -> bool {
        matches!(self.fault(), Some(Fault::Disk(DiskState::Full | DiskState::Exhausted) | Fault::NoSpace))
    }

    pub fn fault(&self) -> Option<Fault<'a>> {
        let Some(report) = self.report else { return (!self.is_behind_leader).then_some(Fault::Down) };
        if self.vitals().is_some_and(|vitals| vitals.is_stopping) {
            return Some(Fault::Stopping);
        }
        if let Some(disk) = report.disk.filter(|disk| !disk.state.may_lead()) {
            return Some(Fault::Disk(disk.state));
        }
        if self.findings().iter().any(|finding| finding.code == NO_DISK_SPACE) {
            return Some(Fault::NoSpace);
        }
        // `NoLeader` is not a fault, because a voter without a leader can still help to elect one.
        if !matches!(report.state, NodeState::Serving | NodeState::NoLeader)
            || self.findings().iter().any(|finding| finding.code == WAITS_TO_JOIN)
        {
            return Some(Fault::NotServing(&report.detail));
        }
        let late_ms = self.vitals().map(|vitals| vitals.lag_ms).filter(|ms| *ms > LAG_MAX_MS);
        late_ms
            .map(Fault::IsLate)
            .or((report.lag_entries > LAG_MAX_ENTRIES).then_some(Fault::Lags(report.lag_entries)))
    }
}

/// The member or the relay that is assumed to fail. By default, nothing fails.
#[derive(Clone, Copy, Default)]
pub(super) struct Outage<'a> {
    pub node: Option<NodeId>,
    pub relay: Option<&'a str>,
}

/// The members and their reports, from which the doctor computes which failures leave a quorum.
pub(super) struct Topology<'a> {
    pub nodes: Vec<Node<'a>>,
    /// During a joint membership change, the old and the new voter sets; a quorum then needs a majority of
    /// each. Empty otherwise.
    pub joint_voters: &'a [BTreeSet<NodeId>],
    pub quorum: Quorum,
}

impl<'a> Topology<'a> {
    pub fn new(
        own: NodeId,
        members: &'a [Member],
        joint_voters: &'a [BTreeSet<NodeId>],
        answers: &'a [(MemberView, Option<ClockOffset>)],
        occupants: &BTreeMap<NodeId, Occupant>,
        quorum: Quorum,
    ) -> Self {
        let answer_of = |id: NodeId| answers.iter().find(|(view, _)| view.node_id == id);
        let has_path = |from: NodeId, to: NodeId| {
            let report = answer_of(from).and_then(|(view, _)| view.report.as_ref());
            report.is_some_and(|report| {
                report.peers.iter().any(|path| path.node_id == to && path.path_type.is_some())
            })
        };
        let leader = members.iter().find(|member| member.role == Role::Leader).map(|leader| leader.node_id);
        let node = |member: &'a Member| {
            let answer = answer_of(member.node_id);
            let report = answer.and_then(|(view, _)| view.report.as_ref());
            // The leader has no such time for itself, and a follower behind a slow link has none at all.
            let is_heard = member
                .last_heard_ms
                .map_or(member.role == Role::Leader || quorum == Quorum::Confirmed, |ms| {
                    ms <= SLOW_WITHIN_MS
                });
            Node {
                member,
                report,
                is_late: report.is_none()
                    && (member.node_id == own || has_path(own, member.node_id) && is_heard),
                reason: answer.and_then(|(view, _)| view.reason.as_deref()),
                occupant: occupants.get(&member.node_id).copied(),
                clock: answer.and_then(|(_, clock)| *clock),
                is_behind_leader: member.node_id != own
                    && !has_path(own, member.node_id)
                    && leader.is_some_and(|leader| has_path(leader, member.node_id))
                    && member.last_heard_ms.is_some_and(|ms| ms <= HEARD_WITHIN_MS),
            }
        };
        Self { nodes: members.iter().map(node).collect(), joint_voters, quorum }
    }

    /// A node's ID for a message, with its name if it is a member.
    pub fn named(&self, id: NodeId) -> String {
        self.nodes.iter().find(|node| node.id() == id).map_or_else(|| id.to_string(), Node::named)
    }

    /// The findings that the members themselves have reported.
    pub fn findings(&self) -> impl Iterator<Item = &'a Finding> {
        self.nodes.iter().flat_map(Node::findings)
    }

    /// Every single failure: first that of each member, and then that of each relay.
    pub fn outages(&self) -> Vec<Outage<'a>> {
        let of_members = self.nodes.iter().map(|node| Outage { node: Some(node.id()), relay: None });
        of_members
            .chain(self.relays().into_iter().map(|url| Outage { node: None, relay: Some(url) }))
            .collect()
    }

    /// Names what fails in an outage, for a message.
    pub fn describe(&self, outage: Outage<'_>) -> String {
        match outage.node {
            Some(node_id) if self.nodes.len() == 1 => format!("node {node_id}"),
            Some(node_id) => format!("node {}", self.named(node_id)),
            None => format!("the relay {}", outage.relay.unwrap_or_default()),
        }
    }

    pub fn voters(&self) -> impl Iterator<Item = &Node<'a>> {
        self.nodes
            .iter()
            .filter(|node| node.is_voter() || self.joint_voters.iter().any(|set| set.contains(&node.id())))
    }

    pub fn healthy_voters(&self) -> impl Iterator<Item = &Node<'a>> {
        self.voters().filter(|node| node.fault().is_none())
    }

    /// Whether a member without a report is only slow. Without a quorum it counts as down, because it may
    /// have failed a moment ago.
    pub fn is_slow(&self, node: &Node<'_>) -> bool {
        node.is_late && self.has_working_quorum()
    }

    pub fn majority(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Whether the cluster has a leader. This is inferred from any member reporting `Serving`, because a
    /// member serves only while it has a leader.
    pub fn has_leader(&self) -> bool {
        let serves = |node: &Node<'a>| node.report.is_some_and(|report| report.state == NodeState::Serving);
        self.quorum == Quorum::Confirmed || self.nodes.iter().any(serves)
    }

    /// Whether a majority of the voters is connected and acknowledges entries at this moment. Voters count
    /// even if they lag, or their disk has only just recovered.
    pub fn has_working_quorum(&self) -> bool {
        // A voter whose disk takes no entries still confirms its leader, so it may be what made the majority.
        let cannot_write = |node: &Node<'a>| {
            !node.is_working() && matches!(node.fault(), Some(Fault::Disk(_) | Fault::NoSpace))
        };
        self.quorum == Quorum::Confirmed && !self.voters().any(cannot_write)
            || self.has_quorum_of(Node::is_working, |a, b| relays_between(a, b).is_some())
    }

    /// Whether full disks are the only reason why no majority of the voters takes new data.
    pub fn is_stopped_by_full_disks(&self) -> bool {
        let reaches = |a: &Node<'a>, b: &Node<'a>| relays_between(a, b).is_some();
        self.has_quorum_of(|node| node.is_working() || node.is_full(), reaches)
            && !self.has_quorum_of(|node| node.is_working() && !node.is_full(), reaches)
    }

    /// Whether a majority of the voters is running, in whatever state. If so, the cluster does not need
    /// `aspen-node recover`.
    pub fn has_running_quorum(&self) -> bool {
        self.has_quorum_of(|node| !matches!(node.fault(), Some(Fault::Down)), |_, _| true)
    }

    /// Whether a quorum is left after an outage.
    pub fn has_quorum(&self, outage: Outage<'_>) -> bool {
        self.has_quorum_without(outage.node, |one, other| self.stays_connected(one, other, outage))
    }

    /// Whether `outage` breaks the quorum only because it takes down a relay. Enough voters would remain, but
    /// they could no longer reach each other.
    pub fn fails_by_relay(&self, outage: Outage<'_>) -> bool {
        !self.has_quorum(outage)
            && self.has_quorum_without(outage.node, |a, b| relays_between(a, b).is_some())
    }

    pub fn has_quorum_without(
        &self,
        lost: Option<NodeId>,
        reaches: impl Fn(&Node<'a>, &Node<'a>) -> bool,
    ) -> bool {
        self.has_quorum_of(|node| node.fault().is_none() && Some(node.id()) != lost, reaches)
    }

    fn has_quorum_of(
        &self,
        counts: impl Fn(&Node<'a>) -> bool,
        reaches: impl Fn(&Node<'a>, &Node<'a>) -> bool,
    ) -> bool {
        let left = || self.voters().filter(|node| counts(node));
        left().any(|leader| {
            let reached = left().filter(|node| node.id() == leader.id() || reaches(leader, node));
            let reached: BTreeSet<NodeId> = reached.map(Node::id).collect();
            match self.joint_voters {
                [] => reached.len() >= self.majority(),
                sets => sets.iter().all(|voters| voters.intersection(&reached).count() > voters.len() / 2),
            }
        })
    }

    /// Whether two members keep their present connection in an outage, or move it to another relay.
    pub fn stays_connected(&self, one: &Node<'a>, other: &Node<'a>, outage: Outage<'_>) -> bool {
        relays_between(one, other).is_some_and(|relays| self.relays_last(one, other, &relays, outage))
    }

    /// Whether two members can still meet at a relay in an outage, whether or not they use it now.
    pub fn keep_a_relay(&self, one: &Node<'a>, other: &Node<'a>, outage: Outage<'_>) -> bool {
        let mut homes = [one, other].into_iter().filter_map(|node| node.member.relay_url.as_deref());
        homes.any(|url| self.relays_last(one, other, &[plain(url)].into(), outage))
            || relays_between(one, other)
                .is_some_and(|relays| !relays.is_empty() && self.relays_last(one, other, &relays, outage))
    }

    fn relays_last(
        &self,
        one: &Node<'a>,
        other: &Node<'a>,
        relays: &BTreeSet<&str>,
        outage: Outage<'_>,
    ) -> bool {
        let lost_server = outage.node.or_else(|| self.server_of(outage.relay?));
        let is_lost = |url: &str| {
            outage.relay == Some(url) || (lost_server.is_some() && self.server_of(url) == lost_server)
        };
        // Check whether the two nodes could switch to another member's relay. Both must have
        // reported, and their current relays must not use TLS.
        let can_fail_over = one.report.is_some()
            && other.report.is_some()
            && relays.iter().all(|url| url.starts_with("http://"))
            && self
                .relay_servers()
                .any(|server| Some(server.id()) != lost_server && self.is_announced(server));
        can_fail_over || !relays.iter().copied().any(is_lost)
    }

    /// Whether the other members know about the relay that `server` runs. They learn of it only if it is also
    /// `server`'s home relay, the relay through which `server` is reached.
    fn is_announced(&self, server: &Node<'a>) -> bool {
        server.member.relay_url.as_deref().is_some_and(|url| self.server_of(plain(url)) == Some(server.id()))
    }

    /// Whether the relay that `server` runs is missing from [`Self::relays`], the relays that members use.
    pub fn is_unused(&self, server: &Node<'a>) -> bool {
        self.relays().into_iter().all(|url| self.server_of(url) != Some(server.id()))
    }

    pub fn relay_servers(&self) -> impl Iterator<Item = &Node<'a>> {
        let is_running = |node: &Node<'a>| node.vitals().is_some_and(|vitals| !vitals.is_stopping);
        self.nodes.iter().filter(move |node| node.serve_relay().is_some() && is_running(node))
    }

    /// Returns the URLs of the relays in use: the relay through which each reporting member is reached, and
    /// any relay that carries traffic between two such members.
    pub fn relays(&self) -> BTreeSet<&'a str> {
        let answering = || self.nodes.iter().filter(|node| node.report.is_some());
        let homes = answering().filter_map(|node| node.member.relay_url.as_deref()).map(plain);
        let pairs = answering().flat_map(|one| answering().map(move |other| (one, other)));
        homes.chain(pairs.filter_map(|(one, other)| relays_between(one, other)).flatten()).collect()
    }

    /// Guesses which member's machine runs the relay at `url`. If that member fails, the relay is assumed to
    /// fail too. The first match in this order wins:
    ///
    /// - a member whose relay listens on exactly that address;
    /// - the member with that IP address, if there is only one;
    /// - a member that runs a relay, and is itself reached through `url`;
    /// - a member whose relay listens on the same port.
    ///
    /// Loose matches are accepted because a needless warning is better than a missing one.
    pub fn server_of(&self, url: &str) -> Option<NodeId> {
        let (host, port) = host_and_port(url);
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        let servers =
            || self.nodes.iter().filter_map(|node| Some((node, host_and_port(node.serve_relay()?))));
        let only_member_on_host = || {
            let is_there = |node: &&Node<'a>| node.member.addresses.iter().any(|addr| Some(addr.ip()) == ip);
            let mut there = self.nodes.iter().filter(is_there);
            there.next().filter(|_| there.next().is_none())
        };
        let by_address = servers().find(|(_, listens)| *listens == (host, port));
        let by_home = servers().find(|(node, _)| node.member.relay_url.as_deref().map(plain) == Some(url));
        let by_port = servers().find(|(_, (_, listens))| *listens == port);
        by_address
            .map(|(node, _)| node)
            .or_else(only_member_on_host)
            .or(by_home.or(by_port).map(|(node, _)| node))
            .map(Node::id)
    }
}

/// Returns the relays through which two members reach each other. The set is empty if their path is direct.
/// Returns `None` if they have no connection.
pub(super) fn relays_between<'a>(one: &Node<'a>, other: &Node<'a>) -> Option<BTreeSet<&'a str>> {
    let paths: Vec<_> = [(one, other), (other, one)]
        .into_iter()
        .filter_map(|(from, to)| from.report?.peers.iter().find(|path| path.node_id == to.id()))
        .filter(|path| path.path_type.is_some())
        .collect();
    let relayed = paths.iter().copied().filter(|path| path.path_type == Some(PathType::Relay));
    (!paths.is_empty()).then(|| relayed.filter_map(|path| path.path.as_deref()).map(plain).collect())
}

/// Groups the members' names by the key that comes with each.
pub(super) fn grouped<K: Ord>(nodes: impl Iterator<Item = (K, String)>) -> BTreeMap<K, Vec<String>> {
    let mut groups: BTreeMap<K, Vec<String>> = BTreeMap::new();
    for (key, node) in nodes {
        groups.entry(key).or_default().push(node);
    }
    groups
}

/// Strips the final slash from a URL, so that URLs from different sources can be compared. Only some sources
/// include that slash.
fn plain(url: &str) -> &str {
    url.trim_end_matches('/')
}

fn host_and_port(url: &str) -> (&str, Option<&str>) {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split_once('/').map_or(rest, |(authority, _)| authority);
    match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (authority, url.starts_with("http://").then_some("80")),
    }
}
