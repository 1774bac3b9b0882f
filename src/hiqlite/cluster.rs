//! Bootstraps the Hiqlite cluster and changes its members, through Hiqlite's management API.
//!
//! Hiqlite changes the membership one step at a time: promoting, demoting and removing are separate calls. If
//! a change fails halfway, its completed steps remain, and repeating the request continues from there.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aspen_model::json::FinalizedForm;
use aspen_model::status::Explanation;
use aspen_model::{
    ClusterError, ClusterId, ClusterStatus, KvError, MembershipChange, MembershipChanged, NodeId, NodeState,
    OutstandingTicket, Peer, Role, SecretHash, TicketId, limits,
};
use aspen_raft::backend::ClusterController;
use futures::future::{BoxFuture, join_all};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::management::{CallError, Learner, Management};
use super::unsupported;
use crate::connection::{Link, POLL_INTERVAL_MS, Stage, no_quorum};
use crate::management::PING_TIMEOUT_MS;
use crate::raft_metrics::View;

/// Maximum number of log entries by which a learner may lag and still be promoted to a voter.
const PROMOTION_LAG_MAX_ENTRIES: u64 = 1_000;

/// The text in Hiqlite's refusal that shows that another membership change runs. It must stay the same as
/// Hiqlite's.
const CHANGE_IN_PROGRESS: &str = "InProgress";

/// Whether a Hiqlite node that runs inside this process may bootstrap a new cluster.
pub enum BootstrapPolicy {
    /// The node bootstraps a cluster when this `Notify` is signalled, which `init` does.
    OnInit(Arc<Notify>),
    /// The node never bootstraps a cluster. The string says why.
    Never(String),
}

/// Bootstraps the cluster and changes its members.
pub struct HiqliteCluster {
    link: Arc<Link>,
    management: Management,
    bootstrap_policy: BootstrapPolicy,
}

impl HiqliteCluster {
    /// Creates a controller that reads the cluster's state through `link` and changes it through
    /// `management`.
    pub fn new(link: Arc<Link>, management: Management, bootstrap_policy: BootstrapPolicy) -> Self {
        Self { link, management, bootstrap_policy }
    }

    fn view(&self) -> Result<View, ClusterError> {
        match self.link.stage() {
            Stage::Waiting { .. } => Err(KvError::NotInitialized.into()),
            Stage::Connecting { .. } | Stage::Up(_) => {
                self.link.view().map_err(|reason| KvError::hiqlite_unavailable(0, &reason).into())
            }
        }
    }

    /// Finds the leader, waiting for an election if necessary. Returns the leader's API address and the
    /// cluster view fetched from it.
    async fn leader(&self, deadline: Instant) -> Result<(String, View), ClusterError> {
        let mut view = self.view()?;
        if view.leader().is_none() {
            let soon = deadline.min(Instant::now() + Duration::from_millis(limits::REQUEST_TIMEOUT_MS));
            let led = self.link.await_view(soon, |view| view.leader().is_some()).await;
            view = led.ok_or_else(|| no_quorum("its cluster has no leader"))?;
        }
        let leader = view.leader().expect("it was just looked for");
        let addr = view.addresses(leader).map(|addresses| addresses.addr_api.clone());
        let addr = addr.ok_or(ClusterError::UnknownNode { node_id: leader })?;
        let asked = self.management.view(&addr, left(deadline)).await;
        Ok((addr.clone(), asked.map_err(|error| failed(leader, &error))?))
    }

    /// Runs a membership change, and returns the membership as the leader then reports it. Returns
    /// `OutcomeUnknown` if that does not finish within its timeout.
    async fn carry_out<F: Future<Output = Result<(), ClusterError>>>(
        &self,
        change: impl FnOnce(Instant) -> F,
    ) -> Result<MembershipChanged, ClusterError> {
        let timeout_ms = limits::MEMBERSHIP_TIMEOUT_MS;
        // The deadline for a membership change is a little earlier than the timeout of the client's request.
        // That leaves time to send the reply after the last call to Hiqlite.
        let deadline = Instant::now() + Duration::from_millis(timeout_ms - PING_TIMEOUT_MS);
        let work = async move {
            change(deadline).await?;
            self.leader(deadline).await.map(|(_, view)| view.membership())
        };
        let done = tokio::time::timeout(Duration::from_millis(timeout_ms), work).await;
        done.unwrap_or(Err(KvError::OutcomeUnknown { waited_ms: timeout_ms }.into()))
    }

    /// Waits until the Hiqlite node at `addr` answers and accepts the API secret. Stops retrying after
    /// `REQUEST_TIMEOUT_MS`, and fails at once if the secret is rejected. The wait is needed because a
    /// starting node opens its ports last.
    async fn await_answer(&self, addr: &str) -> Result<(), CallError> {
        let until = Instant::now() + Duration::from_millis(limits::REQUEST_TIMEOUT_MS);
        let timeout = Duration::from_millis(PING_TIMEOUT_MS);
        loop {
            match self.management.view(addr, timeout).await {
                // `Refused` counts as success too: the node accepted the secret, but has no cluster to report
                // on.
                Ok(_) | Err(CallError::Refused { .. }) => return Ok(()),
                Err(CallError::SecretRefused { addr }) => return Err(CallError::SecretRefused { addr }),
                Err(error) if Instant::now() >= until => return Err(error),
                Err(_) => {}
            }
            tokio::time::sleep(Duration::from_millis(POLL_INTERVAL_MS)).await;
        }
    }

    /// Waits until the member `node_id` is at most `PROMOTION_LAG_MAX_ENTRIES` behind the leader's log. This
    /// prevents promoting a member that the leader cannot reach, which would count towards the quorum without
    /// ever voting.
    async fn await_log(&self, node_id: NodeId, deadline: Instant) -> Result<(), ClusterError> {
        let waited_ms = limits::REQUEST_TIMEOUT_MS;
        let until = deadline.min(Instant::now() + Duration::from_millis(waited_ms));
        loop {
            let (_, view) = self.leader(deadline).await?;
            let needed = view.last_log_index().saturating_sub(PROMOTION_LAG_MAX_ENTRIES);
            let matched = view.matched_index(node_id);
            if matched >= Some(needed) {
                return Ok(());
            }
            if Instant::now() >= until {
                return Err(match (matched, view.addresses(node_id)) {
                    (Some(matched), _) => ClusterError::CatchingUp { node_id, matched, needed, waited_ms },
                    (None, addresses) => {
                        let at = addresses.map_or("", |addresses| &addresses.addr_raft);
                        let reason = format!(
                            "it is a learner, but the leader could not replicate anything to it at {at} within {waited_ms} ms. Start it with the same hiqlite.secret_raft_file and hiqlite.tls as the other nodes, or remove it"
                        );
                        ClusterError::Unreachable { node_id, reason }
                    }
                });
            }
            tokio::time::sleep(Duration::from_millis(POLL_INTERVAL_MS)).await;
        }
    }

    async fn add(&self, peer: &Peer, deadline: Instant) -> Result<(), ClusterError> {
        let (leader, view) = self.leader(deadline).await?;
        let [raft_addr, api_addr] = peer.info.addresses[..] else {
            return Err(ClusterError::Unreachable {
                node_id: peer.node_id,
                reason: "its ticket has no Hiqlite addresses".to_owned(),
            });
        };
        let (addr_raft, addr_api) = (raft_addr.to_string(), api_addr.to_string());
        if let Some(known) = view.addresses(peer.node_id) {
            let is_same = known.addr_raft == addr_raft && known.addr_api == addr_api;
            if !is_same {
                return Err(ClusterError::NodeIdTaken { node_id: peer.node_id });
            }
            return self.await_log(peer.node_id, deadline).await;
        }
        self.await_answer(&addr_api).await.map_err(|error| failed(peer.node_id, &error))?;
        let learner = Learner { node_id: peer.node_id.0, addr_api, addr_raft };
        let added = self.management.add_learner(&leader, &learner, left(deadline)).await;
        added.map_err(|error| failed(peer.node_id, &error))?;
        self.await_log(peer.node_id, deadline).await
    }

    /// Promotes those of `voters` that are not voters yet.
    async fn promote(&self, voters: &BTreeSet<NodeId>, deadline: Instant) -> Result<(), ClusterError> {
        let (leader, view) = self.leader(deadline).await?;
        let current = view.voters();
        if voters.is_subset(&current) {
            return Ok(());
        }
        for node_id in voters.difference(&current) {
            self.await_log(*node_id, deadline).await?;
        }
        // Hiqlite removes any voter that is not listed, so list the current voters too. Voters that should
        // leave are demoted later, one by one.
        let all: Vec<NodeId> = current.union(voters).copied().collect();
        let set = self.management.set_voters(&leader, &all, left(deadline)).await;
        set.map_err(|error| failed(view.node_id(), &error))
    }

    /// Demotes a node to a learner if `stays` is true, and otherwise removes it from the cluster.
    async fn demote(&self, node_id: NodeId, stays: bool, deadline: Instant) -> Result<(), ClusterError> {
        let (leader, view) = self.leader(deadline).await?;
        let is_done = if stays { !view.voters().contains(&node_id) } else { !view.is_member(node_id) };
        if is_done {
            return Ok(());
        }
        let left_ = self.management.leave(&leader, node_id, stays, left(deadline)).await;
        left_.map_err(|error| failed(node_id, &error))
    }

    /// Fails unless a majority of `voters`, the proposed new voter set, answers a ping.
    async fn check_quorum(&self, voters: &BTreeSet<NodeId>, view: &View) -> Result<(), ClusterError> {
        let timeout = Duration::from_millis(PING_TIMEOUT_MS);
        let asked = voters.iter().map(async |id| {
            let addr = view.addresses(*id).map(|addresses| addresses.addr_api.as_str());
            let answers = match addr {
                Some(addr) => self.management.answers(addr, timeout).await,
                None => false,
            };
            (*id, answers)
        });
        let silent: BTreeSet<NodeId> =
            join_all(asked).await.into_iter().filter(|(_, answers)| !answers).map(|(id, _)| id).collect();
        let needed = voters.len() / 2 + 1;
        if voters.len() - silent.len() < needed {
            return Err(ClusterError::QuorumAtStake { voters: voters.clone(), silent, needed });
        }
        Ok(())
    }

    async fn change(&self, change: &MembershipChange, deadline: Instant) -> Result<(), ClusterError> {
        let (_, view) = self.leader(deadline).await?;
        let current = view.voters();
        let voters = change.voters_after(&current);
        let mut named = change.voters.iter().flatten().chain(&change.promote).chain(&change.remove);
        if let Some(non_member) = named.find(|id| !view.is_member(**id)) {
            return Err(ClusterError::UnknownNode { node_id: *non_member });
        }
        if voters.is_empty() {
            return Err(ClusterError::NoVoters);
        }
        if !change.force {
            self.check_quorum(&voters, &view).await?;
        }
        self.promote(&voters, deadline).await?;
        // Demote the leader last, because any step after that would have to wait for a new leader.
        let leader = view.node_id();
        let goes = |id: &NodeId| !voters.contains(id) || change.remove.contains(id);
        let mut going: Vec<NodeId> = current.union(&change.remove).copied().filter(goes).collect();
        going.sort_by_key(|id| *id == leader);
        for node_id in going {
            self.demote(node_id, !change.remove.contains(&node_id), deadline).await?;
        }
        Ok(())
    }
}

fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

fn failed(node_id: NodeId, error: &CallError) -> ClusterError {
    match error {
        CallError::Refused { reason, .. } if reason.contains(CHANGE_IN_PROGRESS) => {
            ClusterError::ChangeInProgress
        }
        _ => ClusterError::Unreachable { node_id, reason: CallError::told(std::slice::from_ref(error)) },
    }
}

impl ClusterController for HiqliteCluster {
    fn init(&self) -> BoxFuture<'_, Result<ClusterStatus, ClusterError>> {
        Box::pin(async move {
            if let Ok(view) = self.link.view() {
                return Err(ClusterError::AlreadyInitialized { node_id: view.node_id() });
            }
            match &self.bootstrap_policy {
                BootstrapPolicy::Never(waits_for) => {
                    return Err(ClusterError::MakesNoCluster { waits_for: waits_for.clone() });
                }
                BootstrapPolicy::OnInit(bootstrap_requested) => bootstrap_requested.notify_one(),
            }
            let timeout = Duration::from_millis(limits::MEMBERSHIP_TIMEOUT_MS);
            let deadline = Instant::now() + timeout;
            let led = self.link.await_view(deadline, |view| view.leader().is_some()).await;
            led.ok_or(KvError::OutcomeUnknown { waited_ms: limits::MEMBERSHIP_TIMEOUT_MS })?;
            let client = self.link.client(deadline).await?;
            self.link.make_tables(&client, deadline).await?;
            Ok(self.status())
        })
    }

    fn add_learner(&self, peer: Peer) -> BoxFuture<'_, Result<MembershipChanged, ClusterError>> {
        Box::pin(self.carry_out(move |deadline| async move { self.add(&peer, deadline).await }))
    }

    fn issue_ticket(&self, _: SecretHash, _: u64, _: u32) -> BoxFuture<'_, Result<u64, ClusterError>> {
        Box::pin(async move { Err(unsupported("join tickets").into()) })
    }

    fn tickets(&self) -> BoxFuture<'_, Result<Vec<OutstandingTicket>, ClusterError>> {
        Box::pin(async move { Err(unsupported("join tickets").into()) })
    }

    fn revoke_ticket(&self, _: TicketId) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(async move { Err(unsupported("join tickets").into()) })
    }

    fn replace(&self, old: NodeId, new: Peer) -> BoxFuture<'_, Result<MembershipChanged, ClusterError>> {
        Box::pin(self.carry_out(move |deadline| async move {
            let (_, view) = self.leader(deadline).await?;
            if !view.is_member(old) {
                return Err(ClusterError::UnknownNode { node_id: old });
            }
            self.add(&new, deadline).await?;
            if view.voters().contains(&old) {
                self.promote(&[new.node_id].into(), deadline).await?;
            }
            self.demote(old, false, deadline).await
        }))
    }

    fn finalize_upgrade(&self) -> BoxFuture<'_, Result<FinalizedForm, ClusterError>> {
        Box::pin(async move { Err(unsupported("cluster version").into()) })
    }

    fn transfer_leader(&self, _: Option<NodeId>) -> BoxFuture<'_, Result<NodeId, ClusterError>> {
        Box::pin(async move { Err(unsupported("transfer of the leadership").into()) })
    }

    fn change_membership(
        &self,
        change: MembershipChange,
    ) -> BoxFuture<'_, Result<MembershipChanged, ClusterError>> {
        Box::pin(self.carry_out(move |deadline| async move { self.change(&change, deadline).await }))
    }

    fn status(&self) -> ClusterStatus {
        let view = self.link.view();
        let (state, detail) = state(&self.link, &view);
        let node_id = self.link.node_id;
        let mut status = ClusterStatus::default();
        status.node_id = node_id;
        status.state = state;
        status.set_explanation(Explanation::new(detail));
        status.revision = self.link.revision();
        if let Ok(view) = view {
            // This backend keeps no history, so only the newest revision can be read.
            status.compacted_revision = status.revision;
            [status.last_log_index, status.applied_index, status.snapshot_index, status.purged_index] =
                view.indexes();
            status.role = if self.link.is_embedded { view.role() } else { Role::Learner };
            status.term = view.term();
            status.leader = view.leader();
            status.members = view.members();
        }
        status
    }

    /// Returns `None`, because Hiqlite clusters have no ID.
    fn cluster_id(&self) -> Option<ClusterId> {
        None
    }
}

fn state(link: &Link, view: &Result<View, String>) -> (NodeState, String) {
    let id = link.node_id;
    let view = match (link.stage(), view) {
        (Stage::Waiting { reason }, _) => return (NodeState::WaitingForInit, reason),
        (_, Err(reason)) => return (NodeState::NoLeader, reason.clone()),
        (_, Ok(view)) => view,
    };
    if view.is_stopped() {
        return (NodeState::Stopping, "Hiqlite has stopped".to_owned());
    }
    if link.is_embedded && !view.is_member(id) {
        let detail = format!("node {id} was removed from the cluster: stop it, and empty its data directory");
        return (NodeState::Removed, detail);
    }
    let Some(leader) = view.leader() else {
        let detail =
            "the Hiqlite cluster has no leader; waiting for a majority of the voters to reach each other";
        return (NodeState::NoLeader, detail.to_owned());
    };
    let term = view.term();
    let detail = if !link.is_embedded {
        format!("client of a Hiqlite cluster whose leader is node {leader} in term {term}")
    } else if leader == id {
        format!("node {id} leads in term {term}")
    } else {
        format!("node {id} follows {leader} in term {term}")
    };
    match link.stage() {
        Stage::Up(_) => (NodeState::Serving, detail),
        Stage::Waiting { reason } | Stage::Connecting { reason } => (NodeState::NoLeader, reason),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::management::error_message;

    /// Passes a refusal through Hiqlite's own error type, whose JSON is the body of its responses.
    fn refused(change: &Value) -> ClusterError {
        let error = json!({ "ClientWriteError": { "APIError": { "ChangeMembershipError": change } } });
        let error: hiqlite::Error = serde_json::from_value(error).expect("Hiqlite has this error");
        let reason = error_message(&serde_json::to_string(&error).unwrap());
        failed(NodeId(2), &CallError::Refused { addr: "a:1".to_owned(), status: 500, reason })
    }

    #[test]
    fn a_change_in_progress_is_recognized_in_the_error_of_hiqlite() {
        let busy = refused(&json!({ "InProgress": { "committed": null, "membership_log_id": null } }));
        assert!(matches!(busy, ClusterError::ChangeInProgress), "{busy}");
        let other = refused(&json!({ "LearnerNotFound": { "node_id": 2 } }));
        assert!(matches!(other, ClusterError::Unreachable { .. }), "{other}");
    }
}
