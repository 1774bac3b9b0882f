//! Probes and figures. They answer from what the node knows, at once, whatever state it is in.

use std::sync::Arc;

use aspen_model::NodeState;
use aspen_model::json::HealthForm;
use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::IntoResponse;
use serde_json::json;

use super::Shared;
use super::etcd::ETCD_VERSION;

/// The text format of Prometheus.
const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The node and the cluster in brief; 503 where it cannot serve. Liveness probes of etcd ask with `serializable=true`,
/// which needs no quorum.
pub(super) async fn health(State(shared): State<Arc<Shared>>, uri: Uri) -> impl IntoResponse {
    let form = HealthForm::from(&shared.api.cluster.status());
    let is_local = uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "serializable=true"));
    let passes =
        form.healthy || (is_local && matches!(form.state, NodeState::NoLeader | NodeState::Recovering));
    (serving(passes), Json(HealthForm { health: passes.to_string(), ..form }))
}

/// The process lives: nothing else is asked.
pub(super) async fn livez() -> impl IntoResponse {
    Json(json!({ "alive": true }))
}

/// The node takes reads and writes. It needs no token, so it says no more than the state's name.
pub(super) async fn readyz(State(shared): State<Arc<Shared>>) -> impl IntoResponse {
    let state = shared.api.cluster.status().state;
    let ready = state == NodeState::Serving;
    (serving(ready), Json(json!({ "ready": ready, "state": state })))
}

/// The version of etcd whose API the node serves, for clients that choose by it.
pub(super) async fn version() -> impl IntoResponse {
    Json(json!({ "etcdserver": ETCD_VERSION, "etcdcluster": ETCD_VERSION }))
}

fn serving(serves: bool) -> StatusCode {
    if serves { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

/// The node's load in the last minutes.
pub(super) async fn activity(State(shared): State<Arc<Shared>>) -> impl IntoResponse {
    Json(shared.api.load.activity())
}

/// The node's figures.
pub(super) async fn metrics(State(shared): State<Arc<Shared>>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, METRICS_CONTENT_TYPE)], (shared.api.render_metrics)())
}

/// The figures of the transport and of its iroh endpoint.
pub(super) async fn iroh_metrics(State(shared): State<Arc<Shared>>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, METRICS_CONTENT_TYPE)], (shared.api.render_iroh_metrics)())
}
