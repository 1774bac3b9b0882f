//! Finds the age of the history that was written before this process started, from the stored times of its
//! revisions.
//!
//! # Invariants
//!
//! - The wall clock decides only once, after it has had time to be set. A later jump of the clock changes no
//!   age.
//! - History is only as old as a majority of the voters' clocks says, so one clock that is ahead ages
//!   nothing.
//! - Revisions that are written after the node has first caught up get no age from here. Their stored times
//!   may come from a clock that was not set yet.

use std::time::Duration;

use aspen_model::Revision;
use aspen_model::clock::{now_ms, whole_second_ms};
use aspen_raft::consensus::observe;
use aspen_raft::ticks;
use aspen_store::mvcc::error::StateError;
use aspen_store::state::StateReader;
use tokio::time::Instant;

use super::CHECK_INTERVAL_MS;
use crate::replica::Replica;
use crate::routing::replicated_state::ReplicatedState;

/// The longest wait for the clock to be set after a boot. A machine with a network needs far less.
const CLOCK_WAIT_MAX_S: u64 = 15 * 60;

/// The wait for the clock is at most `min_age` divided by this number, so that it adds little to the kept
/// history.
const CLOCK_WAIT_DIVISOR: u32 = 10;

/// The number of steps into which `min_age` is divided. Each costs one lookup, and history is kept for at
/// most one step too long.
const STEPS_COUNT: u32 = 256;

/// Waits until the clock can be trusted. Returns revisions, each with the time from which it is at least
/// `min_age` old.
pub(super) async fn read(
    state: &ReplicatedState,
    min_age: Duration,
) -> Result<Vec<(Instant, Revision)>, StateError> {
    while !state.replica.has_leader() || state.catch_up().await.is_err() {
        ticks::pause(Duration::from_millis(CHECK_INTERVAL_MS)).await;
    }
    let reader = state.replica.reader();
    let inherited = reader.revision();
    // The wait begins only now, because a network that was down since the boot has kept the time servers away
    // too.
    tokio::time::sleep(clock_wait(min_age)).await;
    state.replica.reports.await_time().await;
    loop {
        if let Some(reached_ms) = certain_time_ms(&state.replica) {
            return look_up(reader, inherited, min_age, reached_ms).await;
        }
        ticks::pause(Duration::from_millis(CHECK_INTERVAL_MS)).await;
    }
}

/// Returns a time that has surely been reached, or `None` while too few clocks are known. The cluster's time
/// is not enough: while a voter is down, it is the later of the two other clocks.
fn certain_time_ms(replica: &Replica) -> Option<u64> {
    let (own, voters) = observe::with_metrics(&replica.raft, |metrics| {
        (metrics.id, metrics.membership_config.membership().voter_ids().collect::<Vec<_>>())
    });
    let read = |node_id| {
        if node_id == own {
            return Some(now_ms());
        }
        let (at, clock_ms) = replica.reports.last(node_id)?.clock?;
        clock_ms.checked_add(u64::try_from(at.elapsed().as_millis()).ok()?)
    };
    let reached_ms = reached_by_majority(voters.iter().copied().filter_map(read).collect(), voters.len())?;
    Some(replica.reader().clock().now_ms().min(reached_ms))
}

/// Returns the latest time that the clocks of a majority have reached, or `None` if fewer are known.
fn reached_by_majority(mut clocks_ms: Vec<u64>, voters_count: usize) -> Option<u64> {
    clocks_ms.sort_unstable();
    clocks_ms.get(clocks_ms.len().checked_sub(voters_count / 2 + 1)?).copied()
}

fn clock_wait(min_age: Duration) -> Duration {
    (min_age / CLOCK_WAIT_DIVISOR).min(Duration::from_secs(CLOCK_WAIT_MAX_S))
}

async fn look_up(
    reader: &StateReader,
    up_to: Revision,
    min_age: Duration,
    now_ms: u64,
) -> Result<Vec<(Instant, Revision)>, StateError> {
    let now = Instant::now();
    let mut found = Vec::new();
    for step in 0..STEPS_COUNT {
        let left = min_age * step / STEPS_COUNT;
        let age_ms = u64::try_from(min_age.saturating_sub(left).as_millis()).unwrap_or(u64::MAX);
        // There is no revision for a time before the history begins, or for one that a wrong clock has made
        // ambiguous.
        if let Ok(revision) = reader.revision_at(whole_second_ms(now_ms.saturating_sub(age_ms))).await? {
            found.push((now + left, revision.min(up_to)));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minority_of_clocks_that_are_ahead_ages_nothing() {
        for (clocks_ms, voters_count, reached_ms) in [
            (&[5][..], 1, Some(5)),
            (&[900, 5], 2, Some(5)),
            (&[900, 5], 3, Some(5)),
            (&[900, 5, 0], 3, Some(5)),
            (&[900, 900, 5], 5, Some(5)),
            (&[900], 3, None),
            (&[900, 900], 5, None),
        ] {
            assert_eq!(reached_by_majority(clocks_ms.to_vec(), voters_count), reached_ms, "{clocks_ms:?}");
        }
    }

    #[test]
    fn the_clock_is_trusted_after_a_tenth_of_the_setting_or_fifteen_minutes() {
        for (min_age_s, wait_s) in [(60, 6), (900, 90), (9_000, 900), (30 * 86_400, 900)] {
            assert_eq!(clock_wait(Duration::from_secs(min_age_s)), Duration::from_secs(wait_s));
        }
    }
}
