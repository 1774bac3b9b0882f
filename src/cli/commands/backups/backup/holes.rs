//! Formats the holes in backup chains for `--list` and `--check`. A hole is a period that the chains do not
//! cover, so no point in time within it can be restored.

use aspen_backup::chain::Hole;
use aspen_backup::error::chain::describe;
use serde_json::{Value, json};

pub(super) fn line(hole: &Hole) -> String {
    format!("hole after {} until {}: {}", describe(hole.from), describe(hole.to), hole.why)
}

pub(super) fn to_json(hole: &Hole) -> Value {
    json!({
        "cluster_id": hole.chain.cluster_id.to_string(),
        "from_revision": hole.from.revision.0,
        "from_ms": hole.from.time_ms,
        "to_revision": hole.to.revision.0,
        "to_ms": hole.to.time_ms,
        "reason": hole.why.code(),
    })
}
