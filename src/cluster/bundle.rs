//! The support bundle: one JSON object with everything that is needed to diagnose a node.
//!
//! It must never hold a secret key, a token, or a key or value of the store. So it contains metrics, messages
//! and addresses, and nothing that was read from the store or from a file of secrets.

use std::time::Duration;

use aspen_model::clock::now_ms;
use aspen_raft::backend::ClusterController;
use serde_json::{Value, json};

use super::agent::Agent;
use super::report;

/// Collects this node's support bundle. Only the list of data files needs the disk, and that list is left out
/// if it takes longer than `timeout`.
pub(crate) async fn of(agent: &Agent, timeout: Duration) -> Value {
    let host = &agent.host;
    let mut report = report::of(agent);
    if let Some(declaration) = &mut report.vitals.declaration {
        // Remove the short hash of the cluster secret, because a bundle is passed on to people who do not
        // administer the cluster.
        declaration.secret_check = None;
    }
    let mut bundle = json!({
        "collected_at_ms": now_ms(),
        "version": env!("CARGO_PKG_VERSION"),
        "node_id": agent.node_id(),
        "report": report,
        "cluster": agent.cluster.status(),
        "settings": host.settings(),
        "files": null,
        "recent_problems": null,
        "metrics": host.metrics(),
        "iroh_metrics": agent.dialer.endpoint.metrics_text().unwrap_or_default(),
    });
    match host.recent_problems() {
        Ok(problems) => bundle["recent_problems"] = problems,
        Err(reason) => bundle["recent_problems_missing_because"] = reason.into(),
    }
    match host.files(timeout).await {
        Ok(files) => bundle["files"] = files,
        Err(reason) => bundle["files_missing_because"] = reason.into(),
    }
    bundle
}
