//! Makes the node exit if its data directory disappears. Otherwise the node would acknowledge writes that are
//! no longer stored.

use std::time::Duration;

use crate::data_dir::Presence;
use crate::supervisor::TaskResult;

/// Pause between two checks that the data directory still exists. If the directory disappears, this member
/// may lose the writes that it acknowledges until the next check.
const PRESENCE_CHECK_INTERVAL_MS: u64 = 1_000;

/// Periodically checks that the data directory still exists. Returns only if a check fails, with that error.
pub(super) async fn watch(presence: Presence) -> TaskResult {
    let mut ticks = aspen_raft::ticks::every(Duration::from_millis(PRESENCE_CHECK_INTERVAL_MS));
    loop {
        ticks.tick().await;
        let presence = presence.clone();
        tokio::task::spawn_blocking(move || presence.ensure()).await??;
    }
}
