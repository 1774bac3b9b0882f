//! Transfers the leadership: on request, before the leader is removed, or before it stops.
//!
//! # Invariants
//!
//! - The leadership is transferred only to a responsive voter. If this node chooses the voter, it prefers one
//!   that it can connect to within `HANDOVER_GREETING_TIMEOUT_MS`.
//! - The caller waits for a new leader no longer than
//!   [`RaftTimings::quorum_lost_after_ms`](aspen_raft::consensus::timings::RaftTimings). If the node is not
//!   stopping, that limit is raised to at least `ELECTION_WAIT`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_model::{ClusterError, KvError, MembershipChange, NodeId};
use aspen_raft::consensus::observe::{self, Metrics};
use aspen_raft::consensus::{disk_reports, membership};
use futures::future::BoxFuture;

use crate::replica::Replica;

/// The timeout for connecting to a voter that is to become the leader. If a voter takes longer, the other
/// voters are tried first, because writes wait meanwhile.
const HANDOVER_GREETING_TIMEOUT_MS: u64 = 100;

/// How long a leadership transfer waits for a new leader to be elected. It must allow for slow disks, because
/// four fsyncs pass before this node learns the winner.
const ELECTION_WAIT: Duration = Duration::from_secs(10);

/// Transfers this node's leadership.
#[derive(Clone)]
pub struct LeaderTransfer {
    pub(crate) replica: Arc<Replica>,
}

impl LeaderTransfer {
    /// Transfers this node's leadership to the voter `to`, or to the best successor if none is given. Returns
    /// the new leader. The caller must compare it with `to`, because another voter may win the election.
    ///
    /// # Errors
    ///
    /// [`ClusterError::UnknownNode`] or [`ClusterError::NotHandedOver`]. A `KvError` if Raft has stopped, or
    /// no leader is elected in time.
    pub fn transfer(&self, to: Option<NodeId>) -> BoxFuture<'_, Result<NodeId, ClusterError>> {
        Box::pin(async move {
            let own = self.replica.node_id();
            let metrics = observe::metrics(&self.replica.raft);
            let to = match to {
                Some(to) if to == own => return Ok(own),
                Some(to) => {
                    self.ensure_can_lead(&metrics, to)?;
                    to
                }
                None => {
                    let best = self.best_successor().ok_or_else(|| {
                        let reason = "no other voter has answered it recently".to_owned();
                        ClusterError::NotHandedOver { node_id: own, reason }
                    })?;
                    self.reachable_successor(best, self.unhealthy()).await
                }
            };
            self.transfer_to(to, ELECTION_WAIT).await
        })
    }

    /// Transfers the leadership if `change` takes this node's vote away and another voter can lead. Returns
    /// whether the leadership was transferred.
    ///
    /// # Errors
    /// If the change is not possible. This node then remains the leader.
    pub(crate) async fn transfer_before_demotion(
        &self,
        change: &MembershipChange,
    ) -> Result<bool, ClusterError> {
        let own = self.replica.node_id();
        if change.voters_after(&BTreeSet::from([own])).contains(&own) {
            return Ok(false);
        }
        membership::ensure_possible(&self.replica.raft, change).await?;
        let successor = disk_reports::successor_without(
            &observe::metrics(&self.replica.raft),
            &change.remove,
            self.answered_within(),
        );
        let Some(to) = successor else { return Ok(false) };
        let to = self.reachable_successor(to, change.remove.clone()).await;
        tracing::info!("node {own} transfers the leadership to node {to} before it is removed as a voter");
        let handed_over = self.transfer_to(to, ELECTION_WAIT).await;
        if let Err(error) = &handed_over {
            tracing::warn!("the leadership transfer failed: {error}");
        }
        Ok(handed_over.is_ok())
    }

    /// Transfers the leadership before this node stops, if it leads and another voter is responsive. Every
    /// wait has a timeout.
    pub fn transfer_before_stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if observe::with_metrics(&self.replica.raft, |metrics| metrics.current_leader != Some(metrics.id))
            {
                return;
            }
            let Some(best) = self.await_successor().await else { return };
            let to = self.reachable_successor(best, self.unhealthy()).await;
            let started = Instant::now();
            match self.transfer_to(to, Duration::ZERO).await {
                Ok(leader) => tracing::info!(
                    "transferred the leadership to node {leader} in {} ms, because this node is stopping",
                    started.elapsed().as_millis()
                ),
                Err(_) => tracing::warn!(
                    "this node stops without a leadership transfer: node {to} did not take over in time"
                ),
            }
        })
    }

    /// Chooses the voter that should lead next. If the other voters with healthy disks form a majority, it
    /// picks one of them. Otherwise it picks the responsive voter with the longest log.
    fn best_successor(&self) -> Option<NodeId> {
        let answering = || {
            let metrics = observe::metrics(&self.replica.raft);
            disk_reports::successor_without(&metrics, &BTreeSet::new(), self.answered_within())
        };
        self.replica.successor(&self.replica.disk_reports.unhealthy(Instant::now())).or_else(answering)
    }

    /// Like [`Self::best_successor`], but first waits briefly for another voter to answer. Just after an
    /// election or a member's restart, no voter may have answered yet.
    async fn await_successor(&self) -> Option<NodeId> {
        let raft = &self.replica.raft;
        let has_others =
            |metrics: &Metrics| metrics.membership_config.voter_ids().any(|voter| voter != metrics.id);
        if !observe::with_metrics(raft, has_others) {
            return None;
        }
        let lately = self.answered_within();
        let answers =
            |metrics: &Metrics| disk_reports::successor_without(metrics, &BTreeSet::new(), lately).is_some();
        // A timeout is no error here: `best_successor` then finds no voter.
        raft.wait(Some(lately)).metrics(answers, "another voter answers").await.ok();
        self.best_successor()
    }

    fn unhealthy(&self) -> BTreeSet<NodeId> {
        self.replica.disk_reports.unhealthy(Instant::now()).into_keys().collect()
    }

    /// Chooses the next leader among the voters that this node can connect to in time. It tries `best` first,
    /// and then the next best voters that are not in `unfit`. If no voter accepts a connection, it returns
    /// `best`.
    ///
    /// The connection is checked because a leadership transfer cannot be withdrawn. A voter that has just
    /// come back may already be receiving log entries, but still be unable to receive the transfer request.
    pub(crate) async fn reachable_successor(&self, best: NodeId, unfit: BTreeSet<NodeId>) -> NodeId {
        let bound = Duration::from_millis(HANDOVER_GREETING_TIMEOUT_MS);
        let mut passed_over = unfit;
        let mut next = Some(best);
        while let Some(to) = next {
            let greeted = tokio::time::timeout(bound, self.replica.peers.connect(to)).await;
            if greeted == Ok(true) {
                return to;
            }
            passed_over.insert(to);
            let metrics = observe::metrics(&self.replica.raft);
            next = disk_reports::successor_without(&metrics, &passed_over, self.answered_within());
        }
        best
    }

    fn answered_within(&self) -> Duration {
        Duration::from_millis(self.replica.timings.election_timeout_max_ms)
    }

    fn ensure_can_lead(&self, metrics: &Metrics, to: NodeId) -> Result<(), ClusterError> {
        if metrics.membership_config.get_node(&to).is_none() {
            return Err(ClusterError::UnknownNode { node_id: to });
        }
        let own = metrics.id;
        let not = |reason: String| Err(ClusterError::NotHandedOver { node_id: own, reason });
        if !metrics.membership_config.voter_ids().any(|voter| voter == to) {
            return not(format!("node {to} is not a voter"));
        }
        if !observe::has_answered_within(metrics, to, self.answered_within()) {
            return not(format!("node {to} has not answered it recently"));
        }
        Ok(())
    }

    async fn transfer_to(&self, to: NodeId, election: Duration) -> Result<NodeId, ClusterError> {
        let raft = &self.replica.raft;
        let own = self.replica.node_id();
        let term = self.replica.term();
        let asked = raft.trigger().transfer_leader(to).await;
        asked.map_err(|fatal| KvError::Stopping { reason: fatal.to_string() })?;
        // A transfer that fails ends with an election, which this node may win.
        let timeout = Duration::from_millis(self.replica.timings.quorum_lost_after_ms()).max(election);
        let has_ended = |metrics: &Metrics| {
            metrics.current_leader.is_some_and(|leader| leader != own || metrics.current_term > term)
        };
        match raft
            .wait(Some(timeout))
            .metrics(has_ended, "a leader is elected")
            .await
            .ok()
            .and_then(|it| it.current_leader)
        {
            Some(leader) if leader != own => Ok(leader),
            Some(_) => Err(ClusterError::NotHandedOver {
                node_id: own,
                reason: format!("node {to} did not become the leader"),
            }),
            None => Err(KvError::OutcomeUnknown { waited_ms: crate::millis(timeout) }.into()),
        }
    }
}
