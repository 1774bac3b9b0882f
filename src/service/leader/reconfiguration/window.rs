//! Runs this member's timer for the downgrade window. That window is the time after an upgrade in which
//! members can still return to the old build (ADR 0031).
//!
//! # Invariants
//!
//! The timer advances only while all members are recorded as upgraded. It uses the monotonic clock and never
//! the time of day, so the window can end late but not early.

use std::time::Duration;

use aspen_model::{ClusterVersion, KvError, WindowTimer};
use aspen_store::metadata::Metadata;
use aspen_store::runtime;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::version;
use crate::upgrade::Upgrade;
use crate::{Services, deadline};

/// The shortest pause between two updates of the downgrade timer. The pause starts short, so that a new
/// cluster gets its version soon, and grows to the maximum below.
const POLL_MIN_INTERVAL: Duration = Duration::from_millis(25);
const POLL_MAX_INTERVAL: Duration = Duration::from_secs(5);

/// The first and shortest pause between two writes of the downgrade timer to disk. The pause then grows to
/// the maximum below. It starts short so that a node that keeps restarting loses little of the counted time.
const SAVE_MIN_INTERVAL: Duration = Duration::from_millis(250);
const SAVE_MAX_INTERVAL: Duration = Duration::from_secs(60);

/// The most time that one tick adds to the downgrade window's timer. Without this cap, a jump of the
/// monotonic clock could end the window early. Such a jump can happen when a virtual machine is resumed.
const TICK_MAX_MS: u64 = 10_000;

/// Advances and saves the timer for the downgrade window, the time after an upgrade in which members can
/// still return to the old build. On the leader, it also raises the cluster version when that is due. It ends
/// once the cluster version is the newest that this build supports.
pub fn keep_time(services: Services, metadata: Metadata) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let replica = &services.replica;
        let wait = replica.raft.wait(None);
        if wait.metrics(|metrics| metrics.current_leader.is_some(), "a leader is known").await.is_err() {
            return;
        }
        if let Some(after_ms) = replica.timings.version_raised_after_ms
            && !metadata.window_timer().old_starts.is_empty()
            && replica.cluster_version() != Ok(ClusterVersion::NEWEST)
        {
            tracing::warn!(
                "raft.version_raised_after_ms is set, so while this node leads, the upgrade becomes final {after_ms} ms after the last start of a member. Remove that setting to get rollback_window_s"
            );
        }
        let began = Instant::now();
        let (mut counted_at, mut saved_at) = (None, began);
        while replica.cluster_version().is_ok_and(|version| version < ClusterVersion::NEWEST) {
            let pause = began.elapsed() / 8;
            let is_save_due = saved_at.elapsed() >= pause.clamp(SAVE_MIN_INTERVAL, SAVE_MAX_INTERVAL);
            match tick(&services, &mut counted_at).await {
                Ok(timer) if is_save_due && timer != metadata.window_timer() => {
                    let metadata = metadata.clone();
                    if let Ok(Err(error)) = runtime::blocking(move || metadata.save_window_timer(timer)).await
                    {
                        tracing::warn!(
                            "cannot save the downgrade window, so a restart may extend it: {error}"
                        );
                    }
                    saved_at = Instant::now();
                }
                Ok(_) => {}
                Err(error) => tracing::debug!("the downgrade window is paused: {error}"),
            }
            if replica.is_leader() {
                version::raise(&services.reconfiguration.admissions).await;
            }
            sleep(pause.clamp(POLL_MIN_INTERVAL, POLL_MAX_INTERVAL)).await;
        }
    })
}

/// Advances this member's timer for the downgrade window (the time after an upgrade in which members can
/// return to the old build). Merges the other members' timers into it, publishes the result in this node's
/// status reports, and returns it.
async fn tick(services: &Services, counted_at: &mut Option<Instant>) -> Result<WindowTimer, KvError> {
    let Services { replica, state, .. } = services;
    let before = counted_at.take();
    replica.reports.views(POLL_MIN_INTERVAL).await;
    let mut upgrade = Upgrade::of(replica)?;
    if !upgrade.outdated().is_empty() {
        // Catch up with the leader first. A member that replays its log sees outdated records of the members'
        // builds, and must not mistake them for a downgrade.
        state.await_linearizable(deadline()).await?;
        upgrade = Upgrade::of(replica)?;
    }
    let mut timer = replica.declarations.own().rollback.unwrap_or_default().timer;
    *counted_at = upgrade.is_timer_running().then(Instant::now);
    if let (Some(before), Some(now)) = (before, *counted_at) {
        let passed_ms = u64::try_from(now.saturating_duration_since(before).as_millis()).unwrap_or(u64::MAX);
        timer.elapsed_ms = timer.elapsed_ms.saturating_add(passed_ms.min(TICK_MAX_MS));
    }
    let timer = timer.merge(&upgrade.timer());
    replica.declarations.change(|own| own.rollback.get_or_insert_default().timer.clone_from(&timer));
    Ok(timer)
}
