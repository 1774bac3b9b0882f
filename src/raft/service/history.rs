//! Keeps the history bounded: the leader compacts what is older than the configured number of
//! revisions, and has compacted history deleted, whoever compacted it.

use std::time::Duration;

use aspen_model::reply::Outcome;
use aspen_model::{HistoryPurge, HistoryPurgeReply, KvError, Request, Revision, limits};
use tokio::time::MissedTickBehavior;

use super::{KvService, deadline};
use crate::observe::Route;

/// Time that a compaction waits until the history is deleted. The leader deletes the rest in the background.
pub const COMPACT_WAIT_MS: u64 = 20_000;

const _: () = assert!(COMPACT_WAIT_MS + limits::REQUEST_TIMEOUT_MS < limits::HTTP_REQUEST_TIMEOUT_MS);

const CHECK_INTERVAL_MS: u64 = 1_000;

/// Compacts whenever the history is more than a tenth over `keep_revisions`. Runs until it is dropped.
pub async fn keep_bounded(service: KvService, keep_revisions: u64) {
    let mut ticks = tokio::time::interval(Duration::from_millis(CHECK_INTERVAL_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Up to where this leader has had the history deleted.
    let mut purged = None;
    loop {
        ticks.tick().await;
        if service.route() != Route::Local {
            purged = None;
            continue;
        }
        let reader = &service.0.parts.reader;
        let (newest, oldest) = (reader.revision().0, reader.compacted_revision().0);
        if newest.saturating_sub(oldest) > keep_revisions + keep_revisions / 10 {
            let revision = Revision(newest - keep_revisions);
            if let Err(error) = service.run(Request::compact(revision), deadline()).await {
                tracing::warn!("the history up to revision {revision} was not compacted: {error}");
            }
        }
        let compacted = reader.compacted_revision();
        if purged != Some(compacted) {
            match purge_history(&service).await {
                Ok(()) => purged = Some(compacted),
                Err(error) => {
                    tracing::warn!("the deletion of compacted history failed and is tried again: {error}");
                }
            }
        }
    }
}

/// Has compacted history deleted, step by step.
async fn purge_history(service: &KvService) -> Result<(), KvError> {
    while let Some(Outcome::HistoryPurge(HistoryPurgeReply { more: true })) =
        service.run(Request::new(HistoryPurge {}), deadline()).await?.outcome
    {}
    Ok(())
}

/// Waits until compacted history is deleted, or for `COMPACT_WAIT_MS`: the leader goes on with it then.
pub(super) async fn await_purge(service: &KvService) {
    let bound = Duration::from_millis(COMPACT_WAIT_MS);
    if !matches!(tokio::time::timeout(bound, purge_history(service)).await, Ok(Ok(()))) {
        tracing::debug!("compacted history is deleted in the background");
    }
}
