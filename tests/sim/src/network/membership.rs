//! The calls that the reconciler depends on: its poll of the members, and the requests of machines that are not members.

use std::sync::Arc;
use std::time::Duration;

use aspen_membership::application::{ApplyCall, Decision};
use aspen_model::{ClusterError, JoinCall, NodeId, limits};
use aspen_raft::forward::ForwardHandler;
use aspen_raft::service::membership::reconciler::{Poll, Report};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};

use super::{CLIENTS, Handlers, Lane, Network};

/// Time for a member's report, which [`Poll`] prescribes.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for an applicant's call, a little more than the member takes to ask the leader.
const APPLICANT_TIMEOUT: Duration = Duration::from_millis(limits::REQUEST_TIMEOUT_MS + 500);

impl Network {
    /// The poll of a node's reconciler.
    pub fn poll(&self, own: NodeId) -> Poll {
        let network = self.clone();
        Arc::new(move || {
            let network = network.clone();
            Box::pin(async move {
                let members = network.station(own).map(|station| station.members()).unwrap_or_default();
                let reports = members.into_iter().map(|member| network.report(own, member));
                join_all(reports).await.into_iter().flatten().collect()
            })
        })
    }

    async fn report(&self, own: NodeId, member: NodeId) -> Option<(NodeId, Report)> {
        let json = self
            .call((own, member, Lane::Control), "report", &(), REPORT_TIMEOUT, serve_report)
            .await
            .ok()?;
        let declaration = serde_json::from_str(&json).expect("what was encoded can be decoded");
        Some((member, Report { declaration, ..Report::default() }))
    }

    /// Takes an application to a member. Returns nothing if that does not answer.
    pub async fn apply(&self, to: NodeId, call: ApplyCall) -> Option<Result<Decision, ClusterError>> {
        let answer = self.send(CLIENTS, to, "apply", &call, APPLICANT_TIMEOUT, |handlers, call| {
            async move { handlers.service.forwarded.apply(call).await }.boxed()
        });
        answer.await.ok()
    }

    /// Asks a member to add a node, which learns the outcome from its own log.
    pub async fn join(&self, to: NodeId, call: JoinCall) {
        let answer = self.send(CLIENTS, to, "join", &call, APPLICANT_TIMEOUT, |handlers, call| {
            async move { handlers.service.forwarded.join(call).await }.boxed()
        });
        answer.await.ok();
    }
}

fn serve_report(handlers: Handlers, (): ()) -> BoxFuture<'static, String> {
    let declaration = handlers.service.replica.declarations.own();
    async move { serde_json::to_string(&declaration).expect("a declaration is JSON") }.boxed()
}
