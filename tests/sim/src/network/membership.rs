//! The calls on membership: the members' reports, those of the initial members, and the requests of machines
//! that are not members.

use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_membership::application::{Answer, ApplyCall, Decision};
use aspen_membership::bootstrap::founding::{BootstrapRefusal, BootstrapView};
use aspen_membership::entry::{Found, JoinError};
use aspen_membership::reconciler::report::NO_DISK_SPACE;
use aspen_model::status::{Finding, MemberReport, MemberView};
use aspen_model::{
    ClusterError, ClusterId, Founding, JoinCall, JoinRefusal, NodeId, NodeInfo, Peer, PublicKey, Severity,
    limits,
};
use aspen_raft::backend::ClusterController;
use aspen_raft::forward::ForwardHandler;
use aspen_service::doctor;
use aspen_service::members::answers::{self, Machine};
use aspen_service::replica::reports::Call;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};

use super::{Address, Handlers, Lane, Network, Station};

/// Time for a member's report, as in the node.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for the answer to a machine, a little more than the member takes to ask the leader.
pub(super) const KNOCK_TIMEOUT: Duration = Duration::from_millis(limits::REQUEST_TIMEOUT_MS + 500);

/// An assigned ID, with the members.
type Welcomed = (NodeId, Vec<Peer>);

impl Network {
    /// Makes the calls that a node's table of reports asks for, until it is dropped.
    pub async fn keep_polling(self, own: Arc<Station>) {
        let Some(handlers) = own.handlers() else { return };
        let (reports, mut calls) = (&handlers.service.replica.reports, FuturesUnordered::new());
        let ask = async |call: Call| {
            let report = if call.node_id == own.id {
                Some(report(&handlers))
            } else {
                self.report(&own, call.node_id).await
            };
            let mut view = MemberView::without_report(call.node_id, None, String::new());
            (view.reachable, view.reason, view.report) = (report.is_some(), None, report);
            reports.note(call, (view, None));
        };
        loop {
            tokio::select! {
                biased;
                Some(()) = calls.next() => {}
                due = reports.due_calls() => calls.extend(due.into_iter().map(|call| ask(call).boxed())),
            }
        }
    }

    async fn report(&self, own: &Station, member: NodeId) -> Option<MemberReport> {
        let json =
            self.call((own.address, member, Lane::Control), "report", &(), REPORT_TIMEOUT, |handlers, ()| {
                async move { serde_json::to_string(&report(&handlers)).expect("a report is JSON") }.boxed()
            });
        Some(serde_json::from_str(&json.await.ok()?).expect("what was encoded can be decoded"))
    }

    /// Asks another initial member for its view.
    pub async fn ask_founder(&self, own: &Station, to: NodeId) -> Result<BootstrapView, String> {
        let (way, limit) = ((own.address, to, Lane::Control), self.0.timeouts.connect);
        let view = self.call(way, "founding", &(), limit, |handlers, ()| {
            async move { handlers.bootstrap_view().await }.boxed()
        });
        view.await.map_err(|error| error.to_string())
    }

    /// Has it agree to a bootstrap.
    pub async fn propose(&self, own: &Station, to: NodeId, founding: Founding) -> Result<(), String> {
        let (way, limit, request) =
            ((own.address, to, Lane::Control), self.0.timeouts.stall, (own.id, founding));
        let answer = self.call(way, "agree", &request, limit, |handlers, (caller, founding)| {
            async move {
                answers::agree(&handlers.bootstrap_view().await, handlers.metadata, Some(caller), founding)
                    .await
            }
            .boxed()
        });
        let agreed: Result<(), BootstrapRefusal> = answer.await.map_err(|error| error.to_string())?;
        agreed.map_err(|refusal| refusal.to_string())
    }

    /// Asks a node for its cluster.
    pub async fn probe(&self, own: Address, info: NodeInfo) -> Option<Found> {
        let key = self.key_at(own);
        let answer = self.knock(own, info.public_key, "probe", &key, |handlers, key| {
            async move { answers::cluster(&handlers.service, &handlers.metadata, handlers.caller(key)) }
                .boxed()
        });
        let Answer::Cluster { cluster_id, has_leader, knows_caller } = answer.await? else { return None };
        Some(Found { info, cluster_id, has_leader, knows_caller })
    }

    /// Takes an application to a member. Returns nothing if that does not answer.
    pub async fn apply(&self, own: Address, member: &Found, call: ApplyCall) -> Option<Answer> {
        self.knock(own, member.info.public_key, "apply", &(member.cluster_id, call), serve_application).await
    }

    /// Takes a ticket to its members, one after the other.
    ///
    /// # Errors
    /// A refusal, or the reason of the last one.
    pub async fn join(
        &self,
        own: Address,
        members: Vec<PublicKey>,
        request: (ClusterId, JoinCall),
    ) -> Result<Welcomed, JoinError> {
        let mut failure = "no member answers".to_owned();
        for key in members.into_iter().filter(|key| *key != request.1.joiner.public_key) {
            match self.knock(own, key, "join", &request, serve_join).await {
                Some(Ok(welcomed)) => return Ok(welcomed),
                Some(Err(ClusterError::JoinRefused(refusal))) => return Err(JoinError::Refused { refusal }),
                Some(Err(error)) => failure = error.to_string(),
                None => {}
            }
        }
        Err(JoinError::NotYet(failure))
    }
}

impl Handlers {
    /// This node's view of a bootstrap.
    pub async fn bootstrap_view(&self) -> BootstrapView {
        answers::bootstrap_view(&self.raft, &self.metadata, self.founders.clone()).await
    }

    fn caller(&self, key: PublicKey) -> Machine {
        let known = self.book.known();
        Machine { key, was_member: known.was_member(&key), is_listed: known.is_listed(&key) }
    }
}

fn report(Handlers { service, cluster, disk, reader, .. }: &Handlers) -> MemberReport {
    let no_space = |_| Finding::new(Severity::Warning, NO_DISK_SPACE, "its disk lacks space", "add space");
    let mut report = doctor::report_of(cluster.status());
    report.vitals.clock_ms = reader.clock().now_ms();
    report.vitals.declaration = Some(service.replica.declarations.own());
    report.vitals.findings = disk.refusal(Instant::now()).map(no_space).into_iter().collect();
    report
}

fn serve_application(
    handlers: Handlers,
    (given, call): (ClusterId, ApplyCall),
) -> BoxFuture<'static, Answer> {
    async move {
        let caller = handlers.caller(call.application.joiner.public_key);
        let mut answer =
            answers::application(&handlers.service, &handlers.metadata, caller, given, call).await;
        if let Answer::Decided(Decision::Admitted { .. }, members) = &mut answer {
            *members = handlers.book.members();
            members.retain(|member| member.info.public_key != caller.key);
        }
        answer
    }
    .boxed()
}

fn serve_join(
    handlers: Handlers,
    (given, call): (ClusterId, JoinCall),
) -> BoxFuture<'static, Result<Welcomed, ClusterError>> {
    async move {
        let own = handlers.metadata.cluster_id();
        if own != Some(given) {
            return Err(JoinRefusal::OtherCluster { given, own }.into());
        }
        Ok((handlers.service.forwarded.join(call).await?, handlers.book.members()))
    }
    .boxed()
}
