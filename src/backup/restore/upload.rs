//! Stages an upload in the cluster and commits it. A full restore and an import from etcd both end this way.
//!
//! # Invariants
//!
//! An upload is aborted only if it is certain that its commit has not taken effect.

use std::time::Duration;

use aspen_client::KvClient;
use aspen_model::json::RestoreReplyForm;
use aspen_model::{RestoreId, RestoreStep};

use crate::Error;

/// Timeout of the request that aborts a restore. If that request fails, the leader aborts the restore by
/// itself after the restore has been idle for some time.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Awaits `stage`, which uploads the data of the restore `id`, and then sends the commit that it returns.
/// `interrupted` returns when the user asks for a stop, and `what` names the operation in that error.
pub(crate) async fn stage_and_commit<T>(
    client: &KvClient,
    id: RestoreId,
    what: &str,
    stage: impl Future<Output = Result<(T, RestoreStep), Error>>,
    interrupted: &mut impl AsyncFnMut(),
) -> Result<(T, RestoreReplyForm), Error> {
    let admin = client.admin();
    let staged = tokio::select! {
        staged = stage => staged,
        () = interrupted() => Err(Error::refused(
            "interrupted",
            format!("the {what} was interrupted; nothing was changed"),
            &format!("repeat the command to restart the {what}"),
        )),
    };
    let failure = match staged {
        Ok((staged, commit)) => tokio::select! {
            biased;
            reply = admin.restore_step(&commit) => match reply {
                Ok(reply) => return Ok((staged, reply)),
                Err(error) if error.is_outcome_unknown() => return Err(error.into()),
                Err(error) => error.into(),
            },
            () = interrupted() => return Err(Error::write_interrupted()),
        },
        Err(error) => error,
    };
    tokio::time::timeout(ABORT_TIMEOUT, admin.restore_step(&RestoreStep::abort(Some(id)))).await.ok();
    Err(failure)
}
