//! The HTTP handlers that bootstrap the cluster, change its members and report on it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aspen_access::declared::findings::hide_grants;
use aspen_model::json::{
    AddLearnerForm, ChangeMembershipForm, FinalizedForm, LeaderForm, NewTicket, NewTicketForm,
    ReplaceMemberForm, RevokedForm, TicketsForm, TransferLeaderForm,
};
use aspen_model::status::{Diagnosis, Overview};
use aspen_model::{
    ClusterError, ClusterStatus, KvError, MembershipChange, MembershipChanged, TicketId, limits,
};
use axum::extract::State;
use axum::{Extension, Json};

use super::backup;
use super::extract::PathParam;
use super::peers::name;
use crate::Shared;
use crate::admission::body::JsonBody;
use crate::auth::audit::Audit;
use crate::auth::authenticate::Caller;
use crate::error::ApiError;
use crate::policy::Audience;

/// Bootstraps a new cluster with this node as its only member. The body, if any, is ignored.
pub(crate) async fn init(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
) -> Result<Json<ClusterStatus>, ApiError> {
    Ok(Json(audit.run("init", "", shared.api.cluster.init()).await?))
}

/// Adds a node to the cluster as a learner. The request body has the node's ticket, a string with its key and
/// addresses.
pub(crate) async fn add_learner(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
    body: JsonBody<AddLearnerForm>,
) -> Result<Json<MembershipChanged>, ApiError> {
    let peer = shared.api.peers.parse_ticket(&body.value.ticket)?;
    Ok(Json(audit.run("member add-learner", &name(&peer), shared.api.cluster.add_learner(peer)).await?))
}

/// Issues a ticket with which new nodes can join the cluster. The request body sets its lifetime and its
/// number of uses.
pub(crate) async fn new_ticket(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
    body: JsonBody<NewTicketForm>,
) -> Result<Json<NewTicket>, ApiError> {
    let NewTicketForm { ttl_s, uses } = body.value;
    ApiError::ensure_within("ttl_s", ttl_s, limits::JOIN_TICKET_TTL_MAX_S)?;
    ApiError::ensure_within("uses", uses.into(), limits::JOIN_TICKET_USES_MAX_COUNT.into())?;
    let (ticket, hash) = shared.api.peers.draw_join_ticket().ok_or(KvError::NotInitialized)?;
    let detail = format!("{} for {ttl_s} s, uses: {uses}", TicketId::of(&hash));
    let expires_at_ms =
        audit.run("ticket new", &detail, shared.api.cluster.issue_ticket(hash, ttl_s * 1_000, uses)).await?;
    Ok(Json(NewTicket { id: TicketId::of(&hash), ticket, expires_at_ms, uses }))
}

/// Lists the join tickets that are still valid.
pub(crate) async fn tickets(State(shared): State<Arc<Shared>>) -> Result<Json<TicketsForm>, ApiError> {
    Ok(Json(TicketsForm { tickets: shared.api.cluster.tickets().await? }))
}

/// Revokes a join ticket.
pub(crate) async fn revoke_ticket(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
    PathParam(id): PathParam,
) -> Result<Json<RevokedForm>, ApiError> {
    let revoked: TicketId = id.parse()?;
    audit.run("ticket revoke", &id, shared.api.cluster.revoke_ticket(revoked)).await?;
    Ok(Json(RevokedForm { revoked }))
}

/// Replaces a member with a new node. The request body has the old member's ID and the new node's ticket (its
/// key and addresses).
pub(crate) async fn replace_member(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
    body: JsonBody<ReplaceMemberForm>,
) -> Result<Json<MembershipChanged>, ApiError> {
    let new = shared.api.peers.parse_ticket(&body.value.ticket)?;
    if new.node_id == body.value.node_id {
        return Err(ApiError::OwnSuccessor { node_id: new.node_id });
    }
    let detail = format!("node {} by {}", body.value.node_id, name(&new));
    Ok(Json(audit.run("member replace", &detail, shared.api.cluster.replace(body.value.node_id, new)).await?))
}

/// Transfers the leadership to another voter.
pub(crate) async fn transfer_leader(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
    body: JsonBody<TransferLeaderForm>,
) -> Result<Json<LeaderForm>, ApiError> {
    let detail = body.value.to.map(|to| format!("to node {to}")).unwrap_or_default();
    let leader = audit
        .run("member transfer-leader", &detail, shared.api.cluster.transfer_leader(body.value.to))
        .await?;
    Ok(Json(LeaderForm { leader }))
}

/// Finalizes an upgrade. Afterwards, members can no longer go back to the older release. The request body, if
/// any, is ignored.
pub(crate) async fn finalize_upgrade(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
) -> Result<Json<FinalizedForm>, ApiError> {
    Ok(Json(audit.run("upgrade finalize", "", shared.api.cluster.finalize_upgrade()).await?))
}

/// Changes the membership: sets the voters, promotes learners or removes members. Refuses a request that asks
/// for none of these.
pub(crate) async fn change_membership(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
    body: JsonBody<ChangeMembershipForm>,
) -> Result<Json<MembershipChanged>, ApiError> {
    let change = MembershipChange::from(body.value);
    // Refuse an empty set of voters, because such a cluster could never recover. Also refuse an empty change,
    // which is most likely the caller's mistake.
    if change.voters.as_ref().is_some_and(BTreeSet::is_empty) {
        return Err(ClusterError::NoVoters.into());
    }
    if change.voters.is_none() && change.promote.is_empty() && change.remove.is_empty() {
        return Err(ApiError::NoChange);
    }
    Ok(Json(
        audit.run("member change", &change.to_string(), shared.api.cluster.change_membership(change)).await?,
    ))
}

/// Returns this node's view of the cluster, and each member's report about itself.
pub(crate) async fn cluster(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
) -> Json<Overview> {
    let (mut nodes, backups) = tokio::join!(shared.api.agents.overview(), backup::status(&shared));
    let reports = nodes.iter_mut().filter_map(|node| node.report.as_mut()).collect();
    shared.redact(&caller, reports).await;
    Json(Overview::new(shared.api.cluster.status(), nodes, backups))
}

/// Diagnoses the cluster for `aspen doctor`: which failures it survives, and what to change.
pub(crate) async fn doctor(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<Diagnosis>, ApiError> {
    let (diagnosis, backups) =
        tokio::join!(shared.api.agents.diagnose(Duration::ZERO), backup::status(&shared));
    let mut diagnosis = diagnosis?;
    diagnosis.backups = backups;
    if shared.caller_among(Audience::Operators, &caller).await.is_err() {
        diagnosis.findings.iter_mut().for_each(hide_grants);
    }
    Ok(Json(diagnosis))
}
