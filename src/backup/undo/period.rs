//! Turns the period of `aspen undo --since` into a range of revisions.
//!
//! A chain may be younger than the period, and is always some seconds behind its cluster. The cluster's
//! history supplies the times that lie outside the chain.

use aspen_client::{ClientError, KvClient};
use aspen_model::{Revision, code};

use super::revisions::Revisions;
use crate::error::chain::ChainError::{NotCovered, TooEarly};
use crate::moment::Moment;
use crate::progress::Notes;
use crate::stored::Stored;
use crate::{Error, chain, past};

/// The revision of a cluster that no client has written to.
const EMPTY: Revision = Revision(1);

/// Returns the revisions from `since` to `until`, or `None` if the period has none. A period without an end
/// reaches up to the revision `newest`. `chain` is dropped if only the cluster's history has the start of the
/// period.
pub async fn revisions(
    client: &KvClient,
    notes: Notes<'_>,
    chain: &mut Option<Stored<'_>>,
    (since, until): (Moment, Option<Moment>),
    newest: Revision,
) -> Result<Option<Revisions>, Error> {
    let before = start(client, notes, chain, Some(since)).await?.expect("a time has a revision");
    let last = match chain.as_ref().map(|chain| chain.revision(notes, None, until)) {
        None | Some(Err(Error::Chain(NotCovered { .. }))) => end_in_history(client, until).await?,
        Some(last) => last?,
    };
    Ok(Revisions::after(before, last.unwrap_or(newest).min(newest)))
}

/// Returns the last revision before the time `since`.
async fn start(
    client: &KvClient,
    notes: Notes<'_>,
    chain: &mut Option<Stored<'_>>,
    since: Option<Moment>,
) -> Result<Option<Revision>, Error> {
    let Some(stored) = chain else { return Ok(start_in_history(client, since).await?) };
    let outside = match stored.revision(notes, None, since) {
        Err(Error::Chain(outside @ (TooEarly { .. } | NotCovered { .. }))) => outside,
        before => return before,
    };
    // Another cluster's chain may mean that the command has reached the wrong cluster.
    stored.ensure_same_cluster(Some(chain::cluster_id(stored.path, &stored.access)?), client)?;
    match (start_in_history(client, since).await, outside) {
        (Ok(before), _) => {
            notes("the period begins outside the chain, so the cluster's history is read instead");
            *chain = None;
            Ok(before)
        }
        (Err(error), _) if error.code() != code::TIME_TOO_OLD => Err(error.into()),
        // An undo from any later base would miss the changes before it, and could write their values back.
        (Err(_), TooEarly { base, .. }) if base.revision <= EMPTY => Ok(Some(base.revision)),
        (Err(_), outside) => Err(Error::Chain(outside)),
    }
}

async fn start_in_history(client: &KvClient, since: Option<Moment>) -> Result<Option<Revision>, ClientError> {
    match past::revision(client, None, since).await {
        // A period may begin before the cluster did. If a part of it was compacted instead, the undo would
        // miss changes, so it fails: here with the earliest time, or else when it reads the keys.
        Err(error) if error.code() == code::TIME_TOO_OLD => {
            if client.status().await.is_ok_and(|status| status.compacted_revision > EMPTY) {
                return Err(error);
            }
            Ok(Some(EMPTY))
        }
        before => before,
    }
}

/// Returns the last revision before the time `until`, or `None` if the period has not ended yet.
async fn end_in_history(client: &KvClient, until: Option<Moment>) -> Result<Option<Revision>, ClientError> {
    match past::revision(client, None, until).await {
        Err(error) if error.code() == code::FUTURE_TIME => Ok(None),
        last => last,
    }
}
