//! The HTTP handlers for health probes and metrics. They answer at once from memory, whatever state the node
//! is in. Only the named checks of [`super::checks`] read the store.

use std::sync::Arc;

use aspen_model::NodeState;
use aspen_model::json::HealthForm;
use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;

use super::checks;
use crate::Shared;
use crate::etcd::ETCD_VERSION;

/// The text format of Prometheus.
pub(crate) const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The content type of the OpenMetrics format, in which iroh writes its metrics.
pub(crate) const OPEN_METRICS_CONTENT_TYPE: &str =
    "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Serves `/health`: a summary of the node and the cluster, with status 503 if the node cannot serve. With
/// `serializable=true`, which etcd's liveness probes send, a node also passes while it has no leader, catches
/// up, or is in a separate cluster, because a restart would not help.
pub(crate) async fn health(State(shared): State<Arc<Shared>>, uri: Uri) -> impl IntoResponse {
    let mut form = HealthForm::from(&shared.api.cluster.status());
    form.healthy = shared.api.is_healthy(form.state);
    let is_local = uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "serializable=true"));
    let passes = form.healthy
        || (is_local
            && matches!(form.state, NodeState::Serving | NodeState::NoLeader | NodeState::Recovering));
    form.health = passes.to_string();
    (serving(passes), Json(form))
}

/// Serves `/livez`, which succeeds as long as the process runs. With the query parameter `verbose` or
/// `exclude`, it runs etcd's named liveness checks instead.
pub(crate) async fn livez(State(shared): State<Arc<Shared>>, uri: Uri) -> Response {
    let checked = checks::all_if_asked(&shared, checks::LIVE, &uri).await;
    checked.unwrap_or_else(|| Json(json!({ "alive": true })).into_response())
}

/// Reports whether the node is ready. With the query parameter `verbose` or `exclude`, it runs etcd's named
/// readiness checks instead. The route needs no token, so it reveals little: the name of the node's state, or
/// why a check failed.
pub(crate) async fn readyz(State(shared): State<Arc<Shared>>, uri: Uri) -> Response {
    if let Some(checked) = checks::all_if_asked(&shared, checks::READY, &uri).await {
        return checked;
    }
    let state = shared.api.cluster.status().state;
    let ready = shared.api.is_ready(state);
    (serving(ready), Json(json!({ "ready": ready, "state": state }))).into_response()
}

/// Reports the etcd version whose API the node serves. Clients use that version to decide which features they
/// can use.
pub(crate) async fn version() -> impl IntoResponse {
    Json(json!({ "etcdserver": ETCD_VERSION, "etcdcluster": ETCD_VERSION }))
}

fn serving(serves: bool) -> StatusCode {
    if serves { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

/// Returns samples of this node's client load over the last ten minutes.
pub(crate) async fn activity(State(shared): State<Arc<Shared>>) -> impl IntoResponse {
    Json(shared.api.load.activity())
}

/// Serves the node's metrics in Prometheus's text format.
pub(crate) async fn metrics(State(shared): State<Arc<Shared>>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, METRICS_CONTENT_TYPE)], (shared.api.render_metrics)())
}

/// Serves the metrics of the transport and of its iroh endpoint, in OpenMetrics format.
pub(crate) async fn iroh_metrics(State(shared): State<Arc<Shared>>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, OPEN_METRICS_CONTENT_TYPE)], open_metrics(&(shared.api.render_iroh_metrics)()))
}

/// Converts a page of metrics that is partly in Prometheus's text format to OpenMetrics. Removes the suffix
/// `_total` from the names in `HELP` and `TYPE` lines, removes empty lines, and ends the page with `# EOF`.
pub(crate) fn open_metrics(page: &str) -> String {
    let family = |line: &str| match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        ["#", kind @ ("HELP" | "TYPE"), name, rest] => {
            format!("# {kind} {} {rest}\n", name.strip_suffix("_total").unwrap_or(name))
        }
        _ => format!("{line}\n"),
    };
    let lines = page.lines().filter(|line| !line.is_empty() && *line != "# EOF");
    lines.map(family).collect::<String>() + "# EOF\n"
}
