//! Aborts a restore or an import that its client has abandoned, so that the keys uploaded so far do not
//! occupy every member's disk.
//!
//! # Invariants
//!
//! - Every member measures how long the restore has been idle, so a change of leader does not reset that
//!   time.
//! - Time without a leader does not count, because the client cannot send anything then.
//! - An abort carries the ID of its restore. So it has no effect if that restore was committed meanwhile, or
//!   another one has begun.

use std::time::Duration;

use aspen_model::{KvError, Request, RestoreStep, key_count};
use aspen_store::state::StagedRestore;
use futures::future::BoxFuture;

use crate::{Services, deadline, unreadable};

/// The default time without new data after which a restore is aborted. A program that is still running sends
/// a chunk within seconds. The timeout is much longer, so that a person can send the restore's requests by
/// hand.
pub const RESTORE_IDLE_TIMEOUT_S: u64 = 600;

/// Pause between two checks of a restore's progress. Each check that finds no change adds this much to the
/// restore's idle time.
const RESTORE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// While this node leads, aborts any restore that has uploaded no data for `timeout`. Runs until this future
/// is dropped.
pub fn abort_when_idle(services: Services, timeout: Duration) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let replica = &services.replica;
        let mut idle = Idle::default();
        loop {
            aspen_raft::ticks::pause(RESTORE_CHECK_INTERVAL).await;
            if !replica.has_leader() {
                continue;
            }
            // A read error is ignored here, because the storage layer reports its own failures.
            let Ok(Some(staged)) = replica.reader.staged_restore().await else { continue };
            if idle.check(staged) >= timeout
                && replica.is_leader()
                && let Err(error) = abort(&services, staged, timeout).await
            {
                tracing::warn!(
                    "the abort of the idle restore {} failed and will be retried: {error}",
                    staged.id
                );
            }
        }
    })
}

async fn abort(services: &Services, idle: StagedRestore, timeout: Duration) -> Result<(), KvError> {
    let Services { replica, state, audit, .. } = services;
    // Catch up and check the restore's progress again before aborting it. A new leader may not have applied
    // the latest uploaded chunks yet.
    state.catch_up().await?;
    if replica.reader.staged_restore().await.map_err(unreadable)? != Some(idle) {
        return Ok(());
    }
    if !state.run(Request::new(RestoreStep::abort(Some(idle.id))), deadline()).await?.replayed {
        let timeout_s = timeout.as_secs();
        tracing::warn!(
            "aborted restore {}, which sent no data for {timeout_s} s (kv.restore_idle_timeout_s), and discarded its upload of {}. The cluster's keys are unchanged; run the restore or the import again",
            idle.id,
            key_count(idle.keys)
        );
        audit.note("leader", "restore abort", &format!("no data for {timeout_s} s"));
    }
    Ok(())
}

/// Tracks how long the restore in progress has been idle, that is, has uploaded no new data.
#[derive(Default)]
struct Idle {
    seen: Option<StagedRestore>,
    time: Duration,
}

impl Idle {
    /// Records one periodic check of the restore's progress, and returns how long the restore has been
    /// unchanged.
    fn check(&mut self, staged: StagedRestore) -> Duration {
        let is_unchanged = self.seen.replace(staged) == Some(staged);
        self.time = if is_unchanged { self.time + RESTORE_CHECK_INTERVAL } else { Duration::ZERO };
        self.time
    }
}

#[cfg(test)]
mod tests {
    use aspen_model::RestoreId;

    use super::*;

    #[test]
    fn new_data_and_another_restore_restart_the_idle_time() {
        let begun = StagedRestore { id: RestoreId::random(), keys: 0, leases: 0 };
        let with_leases = StagedRestore { leases: 1, ..begun };
        let with_keys = StagedRestore { keys: 1, ..with_leases };
        let mut idle = Idle::default();
        for staged in [begun, with_leases, with_keys, StagedRestore { id: RestoreId::random(), ..with_keys }]
        {
            assert_eq!([staged; 3].map(|staged| idle.check(staged).as_secs()), [0, 1, 2]);
        }
    }
}
