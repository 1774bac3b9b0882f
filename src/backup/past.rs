//! Resolves `--at` or `--rev` to a revision of the cluster.

use aspen_client::{ClientError, KvClient};
use aspen_model::{Revision, code};

use crate::moment::{Moment, time_of};

/// The revision that `--rev` or `--at` names, if one of them is given.
pub async fn revision(
    client: &KvClient,
    rev: Option<u64>,
    at: Option<Moment>,
) -> Result<Option<Revision>, ClientError> {
    let found = match at {
        None => return Ok(rev.map(Revision)),
        Some(Moment::At(time_ms)) => client.revision_at(time_ms).await,
        Some(Moment::Ago(ago)) => client.revision_ago(ago).await,
    };
    Ok(Some(Revision(found.map_err(explain)?.revision)))
}

/// Adapts a node's error about a past revision or time for command-line users. It adds readable timestamps,
/// and advice in terms of `aspen`'s commands and flags. Other errors are returned unchanged.
pub fn explain(mut failure: ClientError) -> ClientError {
    let ClientError::Refused { error, .. } = &mut failure else { return failure };
    if let Some(earliest_ms) = error.number("earliest_ms") {
        error.message = format!("{}; the earliest time is {}", error.message, time_of(earliest_ms));
    } else if let Some(now_ms) = error.number("now_ms") {
        error.message = format!("{}; the cluster's time is {}", error.message, time_of(now_ms));
    } else if error.code == code::CLUSTER_VERSION {
        error.message = format!("revisions have no times yet, because {}", error.message);
        error.action = format!(
            "find the revision with `aspen history`, and pass it to --rev. To give later revisions times, {}",
            error.action
        );
    }
    failure
}
