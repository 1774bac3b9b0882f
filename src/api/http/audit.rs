//! Serves the audit log.

use std::sync::Arc;
use std::time::Duration;

use aspen_model::json::AuditForm;
use axum::Json;
use axum::extract::State;

use super::extract::QueryParams;
use crate::Shared;
use crate::error::ApiError;

/// Number of audit records that are returned if the request has no `limit`.
const RECORDS_DEFAULT_COUNT: usize = 100;

/// Time that a request waits for this node to catch up with the leader. After that the node answers from its
/// own state, because the audit log is needed most when the cluster has no quorum.
const QUORUM_WAIT_MS: u64 = 2_000;

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Query {
    limit: Option<usize>,
}

/// Lists the newest records of the audit log, and says whether this node has caught up with the leader.
pub(crate) async fn list(
    State(shared): State<Arc<Shared>>,
    QueryParams(query): QueryParams<Query>,
) -> Result<Json<AuditForm>, ApiError> {
    let service = shared.service_for("the audit log")?;
    let caught_up =
        tokio::time::timeout(Duration::from_millis(QUORUM_WAIT_MS), service.state.catch_up()).await;
    let records = service.audit.newest(query.limit.unwrap_or(RECORDS_DEFAULT_COUNT)).await?;
    let mut form = AuditForm::default();
    form.records = records.into_iter().map(Into::into).collect();
    form.is_current = matches!(caught_up, Ok(Ok(())));
    Ok(Json(form))
}
