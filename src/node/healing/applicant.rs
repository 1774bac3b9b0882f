//! Finds the members of this machine's cluster, and takes one application to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aspen_membership::application::{Application, Cause, Decision};
use aspen_model::{ClusterError, ClusterId, KvError, NodeInfo, PublicKey};
use aspen_transport::NodeEndpoint;
use aspen_transport::bootstrap::apply::{Answer, ApplyRequest, Ask, ask};
use aspen_transport::bootstrap::by_name::caller::{Caller, PolledName};
use aspen_transport::bootstrap::by_name::{self, Request};
use aspen_transport::ticket::join::{JoinSecret, JoinTicket};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};

use super::admission::Admission;
use super::diverged;
use crate::bootstrap::by_name::poll;
use crate::declaration::MemberSettings;
use aspen_membership::bootstrap::by_name::Reached;

/// Time for which the other nodes may answer after one member has. They may belong to another cluster.
const OTHERS_TIMEOUT: Duration = Duration::from_millis(400);

/// Pause between two applications, and the pause after the first `QUICK_ATTEMPTS_COUNT` of them.
const PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(3)];
const QUICK_ATTEMPTS_COUNT: u32 = 20;

const NO_QUORUM_ACTION: &str = "start the members that still have their data. If a majority has lost it, stop one that has it, and see `aspen-node recover --help`";

/// What an application has come to.
pub(super) enum Outcome {
    /// No member of a cluster that concerns this machine has answered.
    NoCluster,
    /// Members have answered, but no leader has.
    Undecided(Decision),
    Decided(Decision),
    Admitted(Admission),
}

/// A member that has answered.
struct Found {
    info: NodeInfo,
    cluster_id: ClusterId,
    has_leader: bool,
    knows_caller: bool,
}

/// The calling side of applications.
pub(super) struct Applicant {
    endpoint: Arc<NodeEndpoint>,
    settings: MemberSettings,
    /// The host names in `peers`, and those in `initial_cluster`.
    hosts_of_keys: Vec<(PublicKey, PolledName)>,
    hosts: Vec<PolledName>,
    own_secret: JoinSecret,
    /// A join ticket to show.
    pub ticket: Option<JoinTicket>,
    /// The applications so far for the present cause.
    pub attempts: u32,
}

impl Applicant {
    pub fn new(endpoint: Arc<NodeEndpoint>, settings: MemberSettings, ticket: Option<JoinTicket>) -> Self {
        let entries = settings.peers.iter().zip(&settings.config.peers);
        let hosts_of_keys = entries
            .flat_map(|(peer, entry)| {
                entry.host_names().iter().map(|host| (peer.info.public_key, PolledName::new(host.clone())))
            })
            .collect();
        let hosts = settings.names.as_ref().map(|names| names.polled()).unwrap_or_default();
        Self {
            endpoint,
            settings,
            hosts_of_keys,
            hosts,
            own_secret: JoinSecret::random(),
            ticket,
            attempts: 0,
        }
    }

    pub fn pause(&self) -> Duration {
        PAUSES[usize::from(self.attempts >= QUICK_ATTEMPTS_COUNT)]
    }

    /// Applies to the cluster `own`, or to the only one that answers. `host` is this machine's entry in `initial_cluster`.
    pub async fn apply(
        &mut self,
        own: Option<ClusterId>,
        host: Option<String>,
        application: Application,
    ) -> Outcome {
        self.attempts = self.attempts.saturating_add(1);
        let mut found = self.find(own).await;
        // Without a list or a ticket, a new node waits for an operator to add it.
        let seeks_cluster = self.settings.config.declares_members() || self.ticket.is_some();
        found.retain(|member| seeks_cluster || member.knows_caller);
        let wait = |reason: &str, action: &str| {
            let reason =
                format!("this machine needs a new node ID, because {}, but {reason}", application.cause);
            Outcome::Undecided(Decision::Wait { reason, action: action.to_owned() })
        };
        let mut outcome = match found.iter().map(|member| member.cluster_id).collect::<BTreeSet<_>>().len() {
            0 => return Outcome::NoCluster,
            1 => wait("its cluster has no quorum", NO_QUORUM_ACTION),
            _ => return wait("its peers belong to different clusters", "stop the nodes of the wrong one"),
        };
        for Found { info, cluster_id, .. } in found.into_iter().filter(|member| member.has_leader) {
            let (own_secret, ticket) =
                (self.own_secret.clone(), self.ticket.clone().map(|ticket| ticket.secret));
            let mut request = ApplyRequest { cluster_id, application, own_secret, ticket };
            let dir = &self.settings.config.data_dir;
            if let Some(committed) = &mut request.application.held.committed
                && diverged::is_noted(dir, cluster_id).await
            {
                // No log has this entry, so the leader keeps reporting the machine.
                committed.index = u64::MAX;
            }
            match ask(&self.endpoint, &info, Ask::Apply(Box::new(request.clone()))).await {
                Some(Answer::Decided(Decision::Admitted { node_id, by_ticket }, members)) => {
                    tracing::info!(%cluster_id, "admitted to cluster {cluster_id} as node {node_id}");
                    let secret = request.ticket.filter(|_| by_ticket).unwrap_or(request.own_secret);
                    let (incarnation, has_data) =
                        (application.joiner.incarnation, application.cause != Cause::Empty);
                    let ticket = JoinTicket { cluster_id, members, secret };
                    return Outcome::Admitted(Admission { node_id, incarnation, ticket, host, has_data });
                }
                // Another member may have a newer list.
                Some(Answer::Decided(decision @ Decision::NotDeclared(_), _)) => {
                    if let Some(secret) = self.ask_by_secret(&info, host.clone()).await {
                        self.ticket = Some(JoinTicket { cluster_id, members: Vec::new(), secret });
                    }
                    outcome = Outcome::Decided(decision);
                }
                Some(Answer::Decided(Decision::Diverged, _)) => {
                    diverged::note(dir, cluster_id).await;
                    return Outcome::Decided(Decision::Diverged);
                }
                Some(Answer::Decided(decision, _)) => return Outcome::Decided(decision),
                Some(Answer::Failed(ClusterError::JoinRefused(refusal))) => {
                    self.own_secret = JoinSecret::random();
                    outcome = wait(&refusal.to_string(), "wait for the next attempt");
                }
                Some(Answer::Failed(ClusterError::Kv(KvError::LeaderVersion { .. }))) => {
                    return wait(
                        "the leader runs an older release",
                        "make an upgraded member the leader, with `aspen member transfer-leader`",
                    );
                }
                _ => {
                    outcome =
                        wait("the leader has not answered", "if this lasts, run `aspen doctor` on a member");
                }
            }
        }
        outcome
    }

    /// Asks the known addresses first, because a host name that is down takes seconds.
    async fn find(&mut self, own: Option<ClusterId>) -> Vec<Found> {
        let listed = self.settings.peers.iter().chain(self.ticket.iter().flat_map(|ticket| &ticket.members));
        let mut nodes: Vec<NodeInfo> =
            self.endpoint.book().all().iter().chain(listed).map(|it| it.info.clone()).collect();
        let found = self.probe(own, &nodes).await;
        if found.iter().any(|member| member.has_leader)
            || self.hosts.is_empty() && self.hosts_of_keys.is_empty()
        {
            return found;
        }
        let resolved = join_all(self.hosts_of_keys.iter_mut().map(|(_, host)| host.addresses())).await;
        for ((key, _), addresses) in self.hosts_of_keys.iter().zip(resolved) {
            nodes.push(NodeInfo { public_key: *key, addresses, ..NodeInfo::default() });
        }
        if let Some(caller) = self.caller() {
            for reached in
                poll::all(&caller, &mut self.hosts).await.into_iter().flat_map(|(_, reached)| reached)
            {
                if let Reached::Other(info, _) = reached {
                    nodes.push(info);
                }
            }
        }
        self.probe(own, &nodes).await
    }

    async fn probe(&self, own: Option<ClusterId>, nodes: &[NodeInfo]) -> Vec<Found> {
        let mut by_key: BTreeMap<PublicKey, NodeInfo> = BTreeMap::new();
        for node in nodes {
            by_key
                .entry(node.public_key)
                .and_modify(|it| it.addresses.extend(&node.addresses))
                .or_insert_with(|| node.clone());
        }
        by_key.remove(&self.endpoint.own_peer().info.public_key);
        let probe = |info: NodeInfo| async move {
            let Answer::Cluster { cluster_id, has_leader, knows_caller } =
                ask(&self.endpoint, &info, Ask::Cluster).await?
            else {
                return None;
            };
            own.is_none_or(|own| own == cluster_id).then_some(Found {
                info,
                cluster_id,
                has_leader,
                knows_caller,
            })
        };
        let mut probes: FuturesUnordered<_> = by_key.into_values().map(probe).collect();
        let mut found: Vec<Found> = Vec::new();
        while !found.iter().any(|member| member.has_leader)
            && let Some(answer) = probes.next().await
        {
            found.extend(answer);
        }
        while let Ok(Some(answer)) = tokio::time::timeout(OTHERS_TIMEOUT, probes.next()).await {
            found.extend(answer);
        }
        found
    }

    /// Asks a member for a ticket, with the cluster secret.
    async fn ask_by_secret(&self, member: &NodeInfo, host: Option<String>) -> Option<JoinSecret> {
        let name = host.filter(|host| self.hosts.iter().any(|listed| listed.name.to_string() == *host))?;
        match self.caller()?.call(member, Request::Admit { name, replaces: Vec::new() }).await {
            Ok(by_name::Answer::Admitted(secret)) => Some(secret),
            _ => None,
        }
    }

    fn caller(&self) -> Option<Caller> {
        Some(Caller::new(&self.endpoint, self.settings.names.as_ref()?.secret.clone()))
    }
}

/// The entry of `initial_cluster` that a data directory has recorded for its own key.
pub(super) fn own_host(metadata: &aspen_store::metadata::Metadata) -> Option<String> {
    metadata.roster().keys.into_iter().find(|(_, key)| *key == metadata.public_key()).map(|(host, _)| host)
}

/// A random incarnation for a new data directory.
pub(super) fn fresh_incarnation() -> u64 {
    ClusterId::random().number()
}
