//! The network calls with which this node finds and joins its cluster. The driver of the entry state machine
//! makes them, both before and after this node's Raft has started.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aspen_membership::application::{Answer, Application};
use aspen_membership::bootstrap::by_name::{Polled, Reached};
use aspen_membership::entry::{Event, Found, OTHERS_TIMEOUT, Probe, Secret, Ticket};
use aspen_model::{ClusterVersion, NodeInfo, PublicKey};
use aspen_service::members::markers;
use aspen_store::files::disk::RealDisk;
use aspen_transport::NodeEndpoint;
use aspen_transport::network::address_book::host_names::HostName;
use aspen_transport::peer::bootstrap::apply::{ApplyRequest, Ask, ask};
use aspen_transport::peer::bootstrap::by_name::caller::{Caller, PolledName};
use aspen_transport::peer::bootstrap::by_name::{self, Request};
use aspen_transport::peer::bootstrap::join::{JoinRequest, ask_to_join};
use aspen_transport::peer::connection::idle_pause::idle_pause;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio_util::task::AbortOnDropHandle;

use super::{Driver, Node, blocking, lock, poll};
use crate::declaration::InitialCluster;
use crate::error::NodeError;

/// The minimum time that a running node spends on a probe (a search for cluster members) that finds no
/// leader. The wait uses `idle_pause`, so it gets longer while the node is busy, which makes a busy node
/// probe less often. An idle node is not slowed down, because it already pauses longer than this between two
/// requests for a new node ID.
const FUTILE_PROBE_PAUSE: Duration = Duration::from_millis(400);

impl Driver<'_> {
    async fn endpoint(&self) -> Result<Arc<NodeEndpoint>, NodeError> {
        match self.node {
            Node::Starting(node) => node.endpoint().await,
            Node::Running(node, _) => Ok(node.dialer.endpoint.clone()),
        }
    }

    /// Returns a client for calling the hosts in `initial_cluster`, which authenticates with the cluster
    /// secret. Returns `None` if a configuration reload has just removed `initial_cluster`.
    fn caller(&self, endpoint: &NodeEndpoint) -> Option<Caller> {
        Some(Caller::new(endpoint, self.settings.borrow().names.as_ref()?.secret.clone()))
    }

    pub(super) async fn poll(&self, names: &[String]) -> Result<Event, NodeError> {
        let Node::Starting(node) = self.node else {
            return Ok(Event::Polled(self.standings(names).await?, BTreeSet::new()));
        };
        // Call `incarnation` for its side effect: it creates the node's metadata, still without a node ID. If
        // the node is later started without `initial_cluster`, that metadata keeps it from bootstrapping a
        // single-node cluster.
        node.incarnation()?;
        Ok(Event::Polled(self.standings(names).await?, node.take_dialed()))
    }

    async fn standings(&self, names: &[String]) -> Result<Vec<Polled>, NodeError> {
        let Some(caller) = self.caller(&*self.endpoint().await?) else { return Ok(Vec::new()) };
        let mut polled =
            self.settings.borrow().names.as_ref().map(InitialCluster::polled).unwrap_or_default();
        polled.retain(|it| names.contains(&it.name.to_string()));
        polled.iter_mut().for_each(|it| *it = self.take_lookup(it.name.clone()));
        let standings = join_all(polled.iter_mut().map(|name| poll::one(&caller, name))).await;
        lock(&self.lookups).extend(polled.into_iter().map(|it| (it.name.clone(), it)));
        Ok(standings)
    }

    fn take_lookup(&self, name: HostName) -> PolledName {
        lock(&self.lookups).remove(&name).unwrap_or_else(|| PolledName::new(name))
    }

    pub(super) async fn ask_for_ticket(
        &self,
        member: &NodeInfo,
        name: String,
        replaces: Vec<PublicKey>,
    ) -> Result<Event, NodeError> {
        let Some(caller) = self.caller(&*self.endpoint().await?) else {
            return Ok(Event::Issued(Err("is no longer listed".to_owned())));
        };
        Ok(Event::Issued(match caller.call(member, Request::Admit { name, replaces }).await {
            Ok(by_name::Answer::Admitted(secret)) => {
                self.keep(Secret::Issued, secret);
                Ok(())
            }
            Ok(by_name::Answer::Refused(reason)) => Err(format!("answers: {reason}")),
            Ok(by_name::Answer::Affiliation(_)) => Err("answered a different request".to_owned()),
            Err(reason) => Err(reason),
        }))
    }

    pub(super) async fn join(
        &self,
        Ticket { cluster_id, members, secret }: Ticket,
    ) -> Result<Event, NodeError> {
        let (incarnation, members) = match self.node {
            Node::Starting(node) => {
                node.declare(members.iter().map(|member| &member.info));
                (node.incarnation()?, members)
            }
            Node::Running(node, _) => (node.tickets.metadata.incarnation(), node.known_members(&members)),
        };
        let secret = self.secret(secret);
        let wants_vote = self.settings().wants_vote;
        let supports = ClusterVersion::NEWEST;
        let request = JoinRequest { cluster_id, secret, incarnation, wants_vote, supports, info: None };
        let answer = ask_to_join(&*self.endpoint().await?, &members, request).await;
        Ok(Event::Joined(answer.map(|welcomed| (welcomed.node_id, welcomed.members))))
    }

    pub(super) async fn probe(&self, probe: &Probe) -> Result<Event, NodeError> {
        let endpoint = self.endpoint().await?;
        if let Node::Starting(node) = self.node {
            node.declare(&probe.nodes);
            node.serve_relay(&endpoint)?;
        }
        let mut nodes: Vec<NodeInfo> = endpoint.book().all().into_iter().map(|peer| peer.info).collect();
        nodes.extend(probe.nodes.iter().cloned());
        if probe.resolves {
            nodes.extend(self.nodes_at_host_names().await?);
        }
        let mut by_key: BTreeMap<PublicKey, NodeInfo> = BTreeMap::new();
        for node in nodes.into_iter().filter(|node| node.public_key != self.key) {
            by_key
                .entry(node.public_key)
                .and_modify(|it| it.addresses.extend(&node.addresses))
                .or_insert(node);
        }
        let pause = AbortOnDropHandle::new(tokio::spawn(idle_pause(FUTILE_PROBE_PAUSE)));
        let mut probes: FuturesUnordered<_> =
            by_key.into_values().map(|info| member_at(&endpoint, info)).collect();
        let mut found: Vec<Found> = Vec::new();
        while !found.iter().any(|member| probe.is_ended_by(member))
            && let Some(answer) = probes.next().await
        {
            found.extend(answer);
        }
        while let Ok(Some(answer)) = tokio::time::timeout(OTHERS_TIMEOUT, probes.next()).await {
            found.extend(answer);
        }
        if matches!(self.node, Node::Running(..)) && !found.iter().any(|member| member.has_leader) {
            pause.await.ok();
        }
        let dir = self.dir();
        Ok(Event::Probed(found, blocking(move || markers::read(&RealDisk, &dir)).await))
    }

    /// Resolves the host names in the settings `peers` and `initial_cluster`, and returns nodes with their
    /// keys and addresses. A host in `peers` gets the key from its entry. A host in `initial_cluster` is
    /// called, and yields the other nodes that answer there.
    async fn nodes_at_host_names(&self) -> Result<Vec<NodeInfo>, NodeError> {
        let settings = self.settings.borrow().clone();
        let mut hosts = Vec::new();
        for (peer, entry) in settings.peers.iter().zip(&settings.config.peers) {
            hosts.extend(
                entry.host_names().iter().map(|host| self.resolve(peer.info.public_key, host.clone())),
            );
        }
        let mut nodes = join_all(hosts).await;
        for reached in
            self.standings(&self.settings().names).await?.into_iter().flat_map(|(_, reached)| reached)
        {
            if let Reached::Other(info, _) = reached {
                nodes.push(info);
            }
        }
        Ok(nodes)
    }

    async fn resolve(&self, public_key: PublicKey, host: HostName) -> NodeInfo {
        let mut polled = self.take_lookup(host.clone());
        let addresses = polled.addresses().await;
        lock(&self.lookups).insert(host, polled);
        NodeInfo { public_key, addresses, ..NodeInfo::default() }
    }

    pub(super) async fn apply(
        &self,
        member: &Found,
        application: Application,
        ticket: Option<Secret>,
    ) -> Result<Event, NodeError> {
        let own_secret = self.secret(Secret::Own);
        let ticket = ticket.map(|name| self.secret(name));
        let position = match self.node {
            Node::Running(node, _) => node.dialer.guard().position_for(application.held).await,
            Node::Starting(node) => Ok(*lock(&node.committed)),
        };
        let Ok(position) = position else { return Ok(Event::Answered(None)) };
        let request =
            ApplyRequest { cluster_id: member.cluster_id, application, own_secret, ticket, position };
        Ok(Event::Answered(ask(&*self.endpoint().await?, &member.info, Ask::Apply(Box::new(request))).await))
    }
}

async fn member_at(endpoint: &NodeEndpoint, info: NodeInfo) -> Option<Found> {
    let Answer::Cluster { cluster_id, has_leader, knows_caller } = ask(endpoint, &info, Ask::Cluster).await?
    else {
        return None;
    };
    Some(Found { info, cluster_id, has_leader, knows_caller })
}
