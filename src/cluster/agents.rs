//! The agents of all members, as one node calls them.
//!
//! # Invariants
//! A call ends within the time for its kind of request. Calls to different nodes never wait for each other.

use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_model::clock::now_ms;
use aspen_model::{
    AgentError, AgentReply, AgentRequest, ClusterStatus, Declaration, Diagnosis, NodeId, NodeReport,
    NodeState, NodeView,
};
use aspen_raft::backend::{ClusterController, NodeAgents};
use aspen_raft::clock_offset::ClockOffset;
use aspen_raft::doctor;
use aspen_raft::service::membership::reconciler::Poll;
use aspen_raft::service::replica::Replica;
use async_trait::async_trait;
use futures::future::BoxFuture;

use super::clocks::Clocks;
use super::control_plane::ActorCluster;
use super::handler::timeout_of;
use super::legacy::REQUEST_MAX_BYTES;
use super::messages::AgentAnswer;
use super::reachability::Lost;

/// Pause between two updates of the cluster's time. A node that has just started uses its own clock for so long.
const CLOCK_INTERVAL_MS: u64 = 250;

/// The same once this node serves and has read all voters. The time advances by itself in between.
const CLOCK_SETTLED_INTERVAL_MS: u64 = 1_000;

/// Longest log filter that can be set.
const LOG_FILTER_MAX_BYTES: usize = 1_024;

const _: () = assert!(LOG_FILTER_MAX_BYTES * 8 <= REQUEST_MAX_BYTES);

/// Calls the agents of members, this node's own among them.
pub struct Agents {
    actors: ActorCluster,
    cluster: Arc<dyn ClusterController>,
    replica: Arc<Replica>,
    clocks: Clocks,
}

impl Agents {
    /// Calls the agents through the control actors of their nodes.
    pub fn new(actors: ActorCluster, cluster: Arc<dyn ClusterController>, replica: Arc<Replica>) -> Self {
        Self { actors, cluster, replica, clocks: Clocks::default() }
    }

    /// The reconciler's way to the members.
    pub fn declarations(self: Arc<Self>) -> Poll {
        Arc::new(move || {
            let agents = self.clone();
            Box::pin(async move {
                let views = agents.overview().await.into_iter();
                views.filter_map(|view| Some((view.node_id, declaration_of(&view)?))).collect()
            })
        })
    }

    /// Keeps the cluster's time. It asks each voter once, and the periodic diagnosis renews the readings. It never ends.
    pub fn keep_time(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                let status = self.cluster.status();
                let unread = self.clocks.unread(&status).into_iter();
                let is_settled = unread.len() == 0 && status.state == NodeState::Serving;
                futures::future::join_all(unread.map(|node_id| self.view(node_id))).await;
                self.replica.reader().clock().confine(self.clocks.range_ms(&status));
                let pause_ms = if is_settled { CLOCK_SETTLED_INTERVAL_MS } else { CLOCK_INTERVAL_MS };
                aspen_raft::ticks::pause(Duration::from_millis(pause_ms)).await;
            }
        })
    }

    async fn call(&self, node_id: NodeId, request: AgentRequest) -> AgentAnswer {
        let timeout = timeout_of(&request);
        self.actors.operate(node_id, request, timeout).await
    }

    async fn view(&self, node_id: NodeId) -> (NodeView, Option<ClockOffset>) {
        let (sent_ms, began) = (now_ms(), Instant::now());
        let answer = self.call(node_id, AgentRequest::Report).await;
        let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        let is_own = node_id == self.actors.own.node_id();
        let view = view_of(node_id, answer, || (!is_own).then(|| self.actors.lost(node_id)));
        if let Some(report) = &view.report {
            self.clocks.note(node_id, report.vitals.as_ref().map(|vitals| vitals.clock_ms));
        }
        let clock = view.report.as_ref().and_then(|report| report.vitals.as_ref()).map(|vitals| {
            if is_own {
                ClockOffset::default()
            } else {
                ClockOffset::measure(sent_ms, took_ms, vitals.clock_ms)
            }
        });
        (view, clock)
    }

    /// Asks all members at once for their reports.
    async fn poll(&self, status: &ClusterStatus) -> Vec<(NodeView, Option<ClockOffset>)> {
        let views = status.members.iter().map(|member| self.view(member.node_id));
        let mut views = futures::future::join_all(views).await;
        if status.state == NodeState::Removed {
            // To one that was removed, members look as if they had lost their data.
            for reason in views.iter_mut().filter_map(|(view, _)| view.reason.as_mut()) {
                "it no longer admits this node".clone_into(reason);
            }
        }
        let declared: Vec<_> = views.iter().map(|(view, _)| (view.node_id, declaration_of(view))).collect();
        self.replica.declarations.note(declared.iter().map(|(node_id, said)| (*node_id, said.as_ref())));
        let committed = views.iter().filter_map(|(view, _)| view.report.as_ref()?.committed_index).max();
        for report in views.iter_mut().filter_map(|(view, _)| view.report.as_mut()) {
            NodeReport::count_lag_from(report, committed);
        }
        views
    }

    fn is_member(&self, node_id: NodeId) -> bool {
        // A node without a cluster can be asked about itself.
        node_id == self.actors.own.node_id()
            || self.cluster.status().members.iter().any(|member| member.node_id == node_id)
    }
}

/// What a member has declared in its report. An older version declares nothing.
fn declaration_of(view: &NodeView) -> Option<Declaration> {
    Some(
        view.report
            .as_ref()?
            .vitals
            .as_ref()
            .and_then(|vitals| vitals.declaration.clone())
            .unwrap_or_default(),
    )
}

/// A member by the answer of its agent. Where there is none, `lost` says since when; this node itself is never lost.
fn view_of(node_id: NodeId, answer: AgentAnswer, lost: impl FnOnce() -> Option<Lost>) -> NodeView {
    let (unreachable_since_ms, reason) = match answer {
        Ok(AgentReply::Report(report)) => {
            let (unreachable_since_ms, reason, report) = (None, None, Some(*report));
            return NodeView { node_id, reachable: true, unreachable_since_ms, reason, report };
        }
        Err(AgentError::Unreachable { since_ms, reason, .. }) => (Some(since_ms), reason),
        Err(AgentError::NoAnswer { waited_ms, .. }) => match lost() {
            Some(Lost { since_ms, reason }) => (Some(since_ms), reason),
            None => (None, format!("its agent gave no answer within {waited_ms} ms")),
        },
        // It is there, but does not say how it is.
        Ok(_) => (None, "it sent the response to a different request".to_owned()),
        Err(error) => (None, error.to_string()),
    };
    let reachable = unreachable_since_ms.is_none();
    NodeView { node_id, reachable, unreachable_since_ms, reason: Some(reason), report: None }
}

#[async_trait]
impl NodeAgents for Agents {
    async fn overview(&self) -> Vec<NodeView> {
        self.poll(&self.cluster.status()).await.into_iter().map(|(view, _)| view).collect()
    }

    async fn diagnose(&self) -> Result<Diagnosis, AgentError> {
        let mut status = self.cluster.status();
        let (own, joint_voters) = (status.node_id, self.cluster.joint_voters());
        let mut answers = self.poll(&status).await;
        // A node that is no member knows why.
        if status.members.iter().all(|member| member.node_id != own) {
            answers.push(self.view(own).await);
        }
        // The reports may have brought names.
        for member in status.members.iter_mut().filter(|member| member.name.is_none()) {
            member.name = self.replica.name_of(member.node_id);
        }
        Ok(doctor::diagnose(own, &status.members, &joint_voters, &answers))
    }

    async fn ask(&self, node_id: NodeId, request: AgentRequest) -> Result<AgentReply, AgentError> {
        if !self.is_member(node_id) {
            return Err(AgentError::NotAMember { node_id });
        }
        if let AgentRequest::SetLogFilter { filter: Some(filter) } = &request
            && filter.len() > LOG_FILTER_MAX_BYTES
        {
            let reason = format!("it has more than {LOG_FILTER_MAX_BYTES} bytes");
            return Err(AgentError::BadLogFilter { filter: filter.chars().take(80).collect(), reason });
        }
        self.call(node_id, request).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_node_does_not_call_itself_unreachable() {
        let no_answer = || Err(AgentError::NoAnswer { node_id: NodeId(1), waited_ms: 600 });
        let own = view_of(NodeId(1), no_answer(), || None);
        assert_eq!((own.reachable, own.unreachable_since_ms), (true, None));
        assert_eq!(own.reason.as_deref(), Some("its agent gave no answer within 600 ms"));
        let lost = Lost { since_ms: 7, reason: "it is silent".to_owned() };
        let other = view_of(NodeId(1), no_answer(), || Some(lost));
        assert_eq!((other.reachable, other.unreachable_since_ms), (false, Some(7)));
    }
}
