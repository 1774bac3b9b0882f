//! Founding a cluster with the nodes that the configuration names, in whatever order they start.
//!
//! Each node asks all others how they stand. The one with the lowest id founds, and only once every other
//! one has answered that it names the same founders and has no log; they agree to it first, durably, each
//! by the data directory that it has. After a crash at any point the same is done again.
//!
//! # Invariants
//! One cluster at most: one node may found it, and only while nobody has a log. A node that lost its disk
//! meets those that have one, and founds nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aspen_membership::bootstrap::founding::{Answers, Verdict, verdict};
use aspen_model::{ClusterId, Founders, Founding, NodeId, Peer};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::observe;
use aspen_raft::service::membership::RaftCluster;
use aspen_raft::service::membership::applicant::WAITS_TO_JOIN;
use aspen_raft::service::membership::bootstrap_status::BootstrapStatus;
use aspen_raft::service::replica::Replica;
use aspen_store::metadata::Metadata;
use aspen_transport::Dialer;
use aspen_transport::bootstrap::static_cluster::StaticBootstrap;

/// Pause between two rounds of requests to the other founders, until the cluster is founded.
const FOUNDING_INTERVAL_MS: u64 = 250;

/// Founds a cluster, or waits until another node has.
#[derive(Clone)]
pub(crate) struct StaticStart {
    pub dialer: Dialer,
    pub bootstrap: StaticBootstrap,
    pub raft: RaftHandle,
    pub metadata: Metadata,
    pub cluster: Arc<RaftCluster>,
    pub founders: Founders,
    pub progress: BootstrapStatus,
    pub replica: Arc<Replica>,
}

impl StaticStart {
    /// Runs until this node belongs to a cluster.
    pub async fn run(self) {
        while !observe::look(&self.raft, observe::is_initialized) {
            // It has found a cluster, which would count these calls as an unknown peer's.
            if self.replica.findings.first_of(WAITS_TO_JOIN).is_some() {
                tokio::time::sleep(Duration::from_millis(FOUNDING_INTERVAL_MS)).await;
                continue;
            }
            let (verdict, incarnations) = self.look().await;
            let waits_for = match verdict {
                Verdict::Wait(reason) => reason,
                Verdict::Ready(_) if self.founders.first() != self.dialer.node_id() => {
                    format!(
                        "waiting for node {} to bootstrap the cluster of nodes {}",
                        self.founders.first(),
                        self.founders
                    )
                }
                Verdict::Ready(taken) => match self.found(taken, incarnations).await {
                    Ok(()) => return,
                    Err(reason) => reason,
                },
            };
            if self.progress.say(&waits_for) {
                tracing::info!("no cluster yet: {waits_for}");
            }
            tokio::time::sleep(Duration::from_millis(FOUNDING_INTERVAL_MS)).await;
        }
    }

    /// What the others say, and the data directories that they have.
    async fn look(&self) -> (Verdict, BTreeMap<NodeId, u64>) {
        let own_id = self.dialer.node_id();
        let others = self.founders.ids().filter(|node_id| *node_id != own_id);
        let asked =
            others.map(|node_id| async move { (node_id, self.bootstrap.ask_founding(node_id).await) });
        let answers: Answers = futures::future::join_all(asked).await.into_iter().collect();
        let own = self.bootstrap.founding_view(&self.raft).await;
        let views = answers.iter().filter_map(|(node_id, answer)| Some((*node_id, answer.as_ref().ok()?)));
        let incarnations = views.chain([(own_id, &own)]).map(|(node_id, view)| (node_id, view.incarnation));
        (verdict(&own, &self.founders, &answers), incarnations.collect())
    }

    /// Has all others agree, and founds.
    async fn found(
        &self,
        taken: Option<ClusterId>,
        incarnations: BTreeMap<NodeId, u64>,
    ) -> Result<(), String> {
        let founding = self.agree(taken, incarnations).await?;
        let own_id = self.dialer.node_id();
        let mut others: Vec<Peer> = Vec::new();
        for node_id in self.founders.ids().filter(|node_id| *node_id != own_id) {
            let agreed = self.bootstrap.propose_founding(node_id, &founding).await;
            agreed.map_err(|reason| format!("node {node_id} refused to bootstrap the cluster: {reason}"))?;
            let peer = self.dialer.book().lookup(node_id);
            others.push(peer.ok_or_else(|| format!("node {node_id} is no longer a known peer"))?);
        }
        let (metadata, cluster_id) = (self.metadata.clone(), founding.cluster_id);
        let adopted = tokio::task::spawn_blocking(move || metadata.adopt_cluster_id(cluster_id)).await;
        adopted.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        others.iter().for_each(|peer| self.bootstrap.meet_anew(peer));
        let founded = self.cluster.found(founding.cluster_id, others).await;
        founded.map_err(|error| format!("cannot bootstrap the cluster: {error}"))?;
        tracing::info!(cluster_id = %founding.cluster_id, "bootstrapped cluster {} with nodes {}", founding.cluster_id, self.founders);
        Ok(())
    }

    /// Agrees itself, first: what the others are told is used again after a crash.
    async fn agree(
        &self,
        taken: Option<ClusterId>,
        incarnations: BTreeMap<NodeId, u64>,
    ) -> Result<Founding, String> {
        let before = self.metadata.founding().filter(|before| before.founders == self.founders);
        let cluster_id = taken.or(before.map(|before| before.cluster_id)).unwrap_or_else(ClusterId::random);
        let founding = Founding { cluster_id, founders: self.founders.clone(), incarnations };
        let (metadata, agreed) = (self.metadata.clone(), founding.clone());
        let noted = tokio::task::spawn_blocking(move || metadata.agree_to(&agreed)).await;
        noted.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        Ok(founding)
    }
}
