//! The file that says that a data directory holds committed writes which its cluster lacks.
//!
//! A leader can tell that only until it purges those entries of its log.

use std::path::Path;

use aspen_model::ClusterId;

/// It holds the cluster's ID, so it does not outlast a recovery. The name must stay stable.
const FILE: &str = "diverged";

pub(crate) async fn note(dir: &Path, cluster_id: ClusterId) {
    if !is_noted(dir, cluster_id).await
        && let Err(error) = tokio::fs::write(dir.join(FILE), cluster_id.to_string()).await
    {
        tracing::warn!("cannot write {}: {error}", dir.join(FILE).display());
    }
}

pub(super) async fn is_noted(dir: &Path, cluster_id: ClusterId) -> bool {
    tokio::fs::read_to_string(dir.join(FILE)).await.is_ok_and(|noted| noted == cluster_id.to_string())
}
