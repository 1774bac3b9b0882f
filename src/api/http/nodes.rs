//! The routes under `/nodes/{id}`. Any member can serve them: it passes the request to node `id`'s agent, the
//! component that reports on that node and runs operations there.

use std::sync::Arc;

use aspen_model::json::{LogFilterForm, TransferLeaderForm};
use aspen_model::status::{AgentReply, MemberReport};
use aspen_model::{
    Activity, AgentError, AgentRequest, Election, FilesCompacted, LogFilterSet, NodeId, SnapshotMade,
};
use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::{Extension, Json};
use serde_json::Value;

use super::extract::PathParam;
use crate::Shared;
use crate::admission::body::JsonBody;
use crate::auth::audit::Audit;
use crate::auth::authenticate::Caller;
use crate::error::ApiError;
use crate::policy::Policy;

/// Extracts the node ID from the request's path. If it names another node, refuses the request unless the
/// sender may run operations there.
///
/// While this node has no leader, it may have missed a revocation of permissions. So users and clients may
/// then run operations only on this node.
pub(crate) struct TargetNode(String);

impl FromRequestParts<Arc<Shared>> for TargetNode {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, shared: &Arc<Shared>) -> Result<Self, ApiError> {
        let PathParam(id) = PathParam::from_request_parts(head, shared).await?;
        if id.parse::<NodeId>().is_ok_and(|id| id != shared.api.cluster.status().node_id) {
            let caller = head.extensions.get().expect("an admitted request has its caller");
            Box::pin(shared.authorize(Policy::OPERATION, caller)).await?;
        }
        Ok(Self(id))
    }
}

/// Returns a node's report about itself.
pub(crate) async fn report(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    PathParam(id): PathParam,
) -> Result<Json<MemberReport>, ApiError> {
    let take = |reply| if let AgentReply::Report(report) = reply { Ok(*report) } else { Err(reply) };
    let Json(mut report) = ask(&shared, &id, AgentRequest::Report, take).await?;
    shared.redact(&caller, vec![&mut report]).await;
    Ok(Json(report))
}

/// Returns samples of node `id`'s client load over the last ten minutes.
pub(crate) async fn activity(
    State(shared): State<Arc<Shared>>,
    PathParam(id): PathParam,
) -> Result<Json<Activity>, ApiError> {
    let take = |reply| if let AgentReply::Activity(activity) = reply { Ok(activity) } else { Err(reply) };
    ask(&shared, &id, AgentRequest::Activity, take).await
}

/// Makes node `id` take a snapshot of its state. The request body, if any, is ignored.
pub(crate) async fn snapshot(
    State(shared): State<Arc<Shared>>,
    TargetNode(id): TargetNode,
) -> Result<Json<SnapshotMade>, ApiError> {
    let take = |reply| if let AgentReply::Snapshot(made) = reply { Ok(made) } else { Err(reply) };
    ask(&shared, &id, AgentRequest::Snapshot, take).await
}

/// Defragments a node's state, by copying it into a smaller file.
pub(crate) async fn compact_files(
    State(shared): State<Arc<Shared>>,
    TargetNode(id): TargetNode,
) -> Result<Json<FilesCompacted>, ApiError> {
    let take = |reply| if let AgentReply::CompactFiles(done) = reply { Ok(done) } else { Err(reply) };
    ask(&shared, &id, AgentRequest::CompactFiles, take).await
}

/// Makes a node start an election.
pub(crate) async fn elect(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
    TargetNode(id): TargetNode,
) -> Result<Json<Election>, ApiError> {
    let take = |reply| if let AgentReply::Elect(election) = reply { Ok(election) } else { Err(reply) };
    audit.run("node elect", &format!("node {id}"), ask(&shared, &id, AgentRequest::Elect, take)).await
}

/// Makes a node transfer its leadership.
pub(crate) async fn transfer_leader(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
    TargetNode(id): TargetNode,
    body: JsonBody<TransferLeaderForm>,
) -> Result<Json<Election>, ApiError> {
    let take = |reply| if let AgentReply::TransferLeader(moved) = reply { Ok(moved) } else { Err(reply) };
    let to = body.value.to;
    let transfer = async {
        let Json(election) = ask(&shared, &id, AgentRequest::TransferLeader { to }, take).await?;
        match election.leader {
            Some(node_id) if to.is_some_and(|to| to != node_id) => {
                let reason = "it won the election instead".to_owned();
                Err(ApiError::from(AgentError::NotHandedOver { node_id, reason }))
            }
            _ => Ok(Json(election)),
        }
    };
    audit.run("member transfer-leader", &format!("from node {id}"), transfer).await
}

/// Sets a node's log filter.
pub(crate) async fn set_log_filter(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
    TargetNode(id): TargetNode,
    body: JsonBody<LogFilterForm>,
) -> Result<Json<LogFilterSet>, ApiError> {
    let take = |reply| if let AgentReply::SetLogFilter(set) = reply { Ok(set) } else { Err(reply) };
    let detail = format!("node {id}: {}", body.value.filter.as_deref().unwrap_or("as configured"));
    audit
        .run(
            "node log-filter",
            &detail,
            ask(&shared, &id, AgentRequest::SetLogFilter { filter: body.value.filter }, take),
        )
        .await
}

/// Returns a node's diagnostic data for a bug report.
pub(crate) async fn support_bundle(
    State(shared): State<Arc<Shared>>,
    TargetNode(id): TargetNode,
) -> Result<Json<Value>, ApiError> {
    let take = |reply| if let AgentReply::SupportBundle(bundle) = reply { Ok(bundle) } else { Err(reply) };
    ask(&shared, &id, AgentRequest::SupportBundle, take).await
}

/// Sends `request` to node `id`, and returns that node's reply as JSON. `take` unwraps the expected variant
/// of the reply. Any other variant is an error.
async fn ask<T>(
    shared: &Shared,
    id: &str,
    request: AgentRequest,
    take: impl FnOnce(AgentReply) -> Result<T, AgentReply>,
) -> Result<Json<T>, ApiError> {
    let node_id: NodeId = id.parse()?;
    let reply = shared.api.agents.ask(node_id, request).await?;
    let taken = take(reply).map_err(|_| AgentError::AnswerNotUnderstood {
        node_id,
        reason: "the response is for a different kind of request".to_owned(),
    })?;
    Ok(Json(taken))
}
