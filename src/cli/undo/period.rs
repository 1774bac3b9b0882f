//! Turns the period of `aspen undo --since` into a range of revisions.

use aspen_backup::undo::Revisions;
use aspen_client::KvClient;
use aspen_model::{Revision, code};

use crate::args::UndoArgs;
use crate::error::CliError;
use crate::error::undo::UndoError;
use crate::output::Terminal;
use crate::past;
use crate::stored::Stored;

/// The revision of a cluster that no client has written to.
const EMPTY: Revision = Revision(1);

/// Returns the revisions to undo. A period without an end reaches up to the revision `newest`.
pub(super) async fn revisions(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    chain: Option<&Stored<'_>>,
    args: &UndoArgs,
    newest: Revision,
) -> Result<Revisions, CliError> {
    if let Some(revisions) = args.revisions {
        return Ok(revisions);
    }
    let (before, last) = match chain {
        Some(chain) => {
            (chain.revision(terminal, None, args.since)?, chain.revision(terminal, None, args.until)?)
        }
        None => in_history(client, args).await?,
    };
    let before = before.expect("the command requires revisions or --since");
    Ok(Revisions::after(before, last.unwrap_or(newest).min(newest)).ok_or(UndoError::EmptyPeriod)?)
}

async fn in_history(
    client: &KvClient,
    args: &UndoArgs,
) -> Result<(Option<Revision>, Option<Revision>), CliError> {
    let before = match past::revision(client, None, args.since).await {
        // A period may begin before the cluster did. If a part of it was compacted instead, the undo would
        // miss changes, so it fails: here with the earliest time, or else when it reads the keys.
        Err(error) if error.body().code == code::TIME_TOO_OLD => {
            if client.status().await.is_ok_and(|status| status.compacted_revision > EMPTY) {
                return Err(error);
            }
            Some(EMPTY)
        }
        before => before?,
    };
    match past::revision(client, None, args.until).await {
        Err(error) if error.body().code == code::FUTURE_TIME => Ok((before, None)),
        last => Ok((before, last?)),
    }
}
