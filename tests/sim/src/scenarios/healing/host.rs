//! A machine that keeps its key and its settings across node IDs. It does what `src/node/healing` does on a real one.
//!
//! Only a node with a guard notices a rollback itself. Of any other loss, its host is told.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aspen_membership::application::{Application, ApplyCall, Cause, Decision, Held};
use aspen_model::{
    ClusterError, ClusterVersion, Declaration, JoinCall, Joiner, Listed, NodeId, PublicKey, SecretHash,
};
use aspen_raft::service::membership::applicant;
use aspen_store::history::Position;
use madsim::rand::random;
use madsim::time::sleep;
use tokio::task::JoinHandle;

use super::rules::{BACKOFF_S, Rules};
use crate::chance;
use crate::cluster::Cluster;
use crate::machine::{Identity, Machine};
use crate::network::CLIENTS;
use crate::world::lock;

/// Pause between two applications, as on a real node.
const PAUSE: Duration = Duration::from_millis(500);

/// Time for which a node with an assigned ID only asks to be added, as on a real node.
const JOIN_ALONE_FOR: Duration = Duration::from_secs(10);

/// See the module.
pub(super) struct Host {
    /// Its name, and the ID that lists propose for it.
    pub number: u64,
    pub key: PublicKey,
    cluster: Cluster,
    rules: Arc<Mutex<Rules>>,
    declaration: Arc<Mutex<Declaration>>,
    node: Mutex<Option<Arc<Machine>>>,
    task: Mutex<Option<JoinHandle<()>>>,
}

/// An ID that the cluster has assigned, and what to join with.
struct Admission {
    node_id: NodeId,
    joiner: Joiner,
    ticket: SecretHash,
}

/// What one process remembers between its applications.
struct Applicant {
    own_secret: SecretHash,
    ticket: Option<SecretHash>,
    last: Option<Decision>,
}

impl Applicant {
    fn new(ticket: Option<SecretHash>) -> Self {
        Self { own_secret: SecretHash(random()), ticket, last: None }
    }
}

impl Host {
    /// A host without a list, which is off.
    pub fn new(cluster: Cluster, rules: Arc<Mutex<Rules>>, number: u64, key: PublicKey) -> Arc<Self> {
        let declaration = Declaration {
            name: format!("host{number}"),
            healing_backoff_s: BACKOFF_S,
            ..Declaration::default()
        };
        let declaration = Arc::new(Mutex::new(declaration));
        Arc::new(Self {
            number,
            key,
            cluster,
            rules,
            declaration,
            node: Mutex::default(),
            task: Mutex::default(),
        })
    }

    pub fn listed(&self) -> Listed {
        Listed { public_key: Some(self.key), node_id: Some(NodeId(self.number)), ..Listed::default() }
    }

    pub fn has_list(&self) -> bool {
        lock(&self.declaration).list.is_some()
    }

    /// Changes its settings, and reloads them.
    pub fn set_list(&self, list: &[Listed]) {
        self.tell(format!("lists {:?}", Vec::from_iter(list.iter().filter_map(|it| Some(it.node_id?.0)))));
        lock(&self.declaration).list = Some(list.to_vec());
        if let Some(running) = self.node().and_then(|node| node.running()) {
            running.station.hellos().listed = list.iter().filter_map(|it| it.public_key).collect();
            running.services.replica.declarations.change(|own| own.list = Some(list.to_vec()));
        }
        lock(&self.rules).listed(list);
    }

    pub fn node(&self) -> Option<Arc<Machine>> {
        lock(&self.node).clone()
    }

    /// The ID of its node, if that is a member.
    pub fn member_id(&self) -> Option<NodeId> {
        self.node().map(|node| node.id()).filter(|id| lock(&self.rules).is_member(*id))
    }

    /// What its data directory holds, as soon as its node runs.
    pub async fn held(&self) -> Held {
        loop {
            if let Some((running, view)) = self.node().and_then(|node| node.running().zip(node.view())) {
                return Held {
                    owner: Some((view.node, running.metadata.incarnation())),
                    committed: view.committed,
                };
            }
            sleep(PAUSE).await;
        }
    }

    /// Starts a node on an empty disk.
    pub fn start_node(&self, id: NodeId, incarnation: Option<u64>) {
        self.destroy_node();
        let identity = Identity { key: self.key, incarnation, declaration: self.declaration.clone() };
        let node = self.cluster.add_machine_as(id, Some(identity));
        lock(&self.rules).started(node.clone(), self.declaration.clone());
        *lock(&self.node) = Some(node);
    }

    fn destroy_node(&self) {
        self.cluster.look();
        if let Some(node) = lock(&self.node).take() {
            node.destroy();
        }
    }

    /// Switches it off. Its node never runs again.
    pub fn stop(&self) {
        if let Some(task) = lock(&self.task).take() {
            task.abort();
        }
        self.destroy_node();
    }

    /// Ends its node, whose data is lost, and lets the cluster replace that.
    pub fn lose_data(&self) {
        if let Some(node) = self.node() {
            lock(&self.rules).lost(node.id());
        }
        self.stop();
    }

    pub fn start_empty(self: &Arc<Self>, ticket: Option<SecretHash>) {
        self.start_on(Cause::Empty, Held::default(), ticket);
    }

    /// Starts it again, on a data directory with which it cannot take part.
    pub fn start_on(self: &Arc<Self>, cause: Cause, held: Held, ticket: Option<SecretHash>) {
        self.tell(format!("starts, and {cause}"));
        self.lose_data();
        let joiner = Joiner {
            public_key: self.key,
            incarnation: random(),
            wants_vote: true,
            supports: ClusterVersion::NEWEST,
        };
        let refused_boot = (cause == Cause::RolledBack).then(random);
        let application = Application { joiner, cause, held, refused_boot, forbids_healing: false };
        let (host, mut applicant) = (self.clone(), Applicant::new(ticket));
        *lock(&self.task) = Some(tokio::spawn(async move {
            loop {
                sleep(PAUSE).await;
                if let Some(admission) = host.apply(&mut applicant, application).await {
                    return host.run(Some(admission)).await;
                }
            }
        }));
    }

    /// Keeps an initial member a member.
    pub fn supervise(self: &Arc<Self>) {
        *lock(&self.task) = Some(tokio::spawn(self.clone().run(None)));
    }

    async fn run(self: Arc<Self>, mut admission: Option<Admission>) {
        loop {
            if let Some(Admission { node_id, joiner, .. }) = admission
                && self.node().is_none_or(|node| node.id() != node_id)
            {
                self.start_node(node_id, Some(joiner.incarnation));
            }
            admission = Some(self.run_node(admission).await);
        }
    }

    /// Completes the node's join, and applies whenever it has a cause. Returns the next admission.
    async fn run_node(&self, mut joining: Option<Admission>) -> Admission {
        let (node, began, fresh) = (self.node().expect("it was started"), Instant::now(), random());
        let mut applicant = Applicant::new(joining.as_ref().map(|admission| admission.ticket));
        loop {
            sleep(PAUSE).await;
            let Some(view) = node.view().filter(|_| !node.is_paused()) else { continue };
            if view.settled.get_node(&node.id()).is_some() {
                (joining, applicant.ticket) = (None, None);
            }
            if let Some(admission) = &joining {
                self.join(&node, admission).await;
                if began.elapsed() < JOIN_ALONE_FOR {
                    continue;
                }
            }
            let application = node.in_process(|node| async move {
                applicant::application(&node.services.replica, &node.metadata, fresh, true).await
            });
            if let Some(application) = application.await.flatten()
                && let Some(admission) = self.apply(&mut applicant, application).await
            {
                return admission;
            }
        }
    }

    async fn join(&self, node: &Machine, admission: &Admission) {
        let Some((member, running)) = self.find_member().zip(node.running()) else { return };
        self.cluster.members().into_iter().for_each(|id| running.station.declare(id));
        let call =
            JoinCall { hash: admission.ticket, joiner: admission.joiner, info: Some(node.peer().info) };
        self.cluster.network().join(member, call).await;
    }

    async fn apply(&self, applicant: &mut Applicant, application: Application) -> Option<Admission> {
        let (own_secret, ticket) = (applicant.own_secret, applicant.ticket);
        let call =
            ApplyCall { application, own_secret, ticket, position: self.position(application.held).await };
        let answer = self.cluster.network().apply(self.find_member()?, call).await?;
        if matches!(answer, Err(ClusterError::JoinRefused(_))) {
            applicant.own_secret = SecretHash(random());
        }
        let decision = answer.ok()?;
        if applicant.last.replace(decision.clone()).as_ref() != Some(&decision) {
            self.tell(format!("applies as {:?}: {decision:?}", application.cause));
        }
        let Decision::Admitted { node_id, by_ticket } = decision else { return None };
        self.cluster.world().count(format!("admitted: {:?}", application.cause));
        let checked = lock(&self.rules).check_admission(&application, node_id);
        checked.map_err(|violation| self.cluster.world().broken(violation)).ok()?;
        let ticket = call.ticket.filter(|_| by_ticket).unwrap_or(call.own_secret);
        Some(Admission { node_id, joiner: application.joiner, ticket })
    }

    /// The running hash at the committed entry, if its node runs with a guard.
    async fn position(&self, held: Held) -> Option<Position> {
        let (node, committed) = self.node().zip(held.committed)?;
        let guard = node.running()?.station.guard()?.clone();
        node.in_process(|_| async move { guard.history().position(committed).await.ok() }).await?
    }

    /// Another node that it reaches, and that knows a leader.
    fn find_member(&self) -> Option<NodeId> {
        let own = self.node().map_or(CLIENTS, |node| node.id());
        let mut nodes = self.cluster.machines();
        nodes.retain(|node| node.running().is_some_and(|running| running.services.replica.has_leader()));
        nodes.retain(|node| node.id() != own && !self.cluster.network().weather().is_cut(own, node.id()));
        (!nodes.is_empty()).then(|| chance::one_of(&nodes).id())
    }

    fn tell(&self, what: String) {
        let node = self.node().map_or(CLIENTS, |node| node.id());
        self.cluster.world().milestone(node, format_args!("host{} {what}", self.number));
    }
}
