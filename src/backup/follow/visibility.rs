//! Checks that a restore would find the chain that is being written.
//!
//! The scrub lists the chain by its name, whereas a restore searches the whole directory. Some stores end
//! such a search early and without an error, when it meets many deleted names of a versioned bucket.
//!
//! # Invariants
//!
//! - A chain that the search misses is not reported as restorable, but is still written.
//! - An unresponsive store never changes the verdict.

use std::convert::Infallible;
use std::time::Duration;

use aspen_store::copies::backup::ChainId;
use tokio::time::sleep;

use super::job::Job;
use super::scrub::CONFIRM_PAUSE_MS;
use crate::chain;
use crate::destination::Destination;

/// The pause after a search, for each chain that it found. A search takes a request for each chain, so this
/// makes about 1,500 requests a day.
const PAUSE_PER_CHAIN: Duration = Duration::from_secs(60);

/// Searches the directory for the chain `id`, and records the result in `job.is_hidden`. Returns the pause
/// until the next search is due.
pub(super) async fn check(job: &Job<'_>, id: ChainId) -> Duration {
    let directory = &job.settings.directory;
    if matches!(directory, Destination::File(_)) {
        // Every listing of a local directory reads all names, so the scrub has seen what a restore sees.
        return Duration::MAX;
    }
    for pause_ms in [0, CONFIRM_PAUSE_MS] {
        sleep(Duration::from_millis(pause_ms)).await;
        let Ok(chains) = chain::index(directory, chain::PREFIX).await else { return PAUSE_PER_CHAIN };
        if chains.iter().any(|chain| chain.id == id && chain.has_base) {
            if job.is_hidden.replace(false) {
                job.note("the store lists the newest chain again, so a restore finds it");
            }
            return PAUSE_PER_CHAIN.saturating_mul(chains.len().try_into().unwrap_or(u32::MAX));
        }
    }
    job.is_hidden.set(true);
    job.note(&format!(
        "warning: the store's listing of {} lacks the newest chain, so a restore of that directory would fail or return an older state, and --keep may delete nothing. If the bucket is versioned, purge its delete markers, or use a bucket without versioning. Until then, restore by the chain's name: {}",
        directory.path().display(),
        directory.join(&chain::stem(id)).path().display()
    ));
    PAUSE_PER_CHAIN
}

/// Repeats the check, first after `pause`. Another instance of the command may delete files at any time.
pub(super) async fn keep_checking(job: &Job<'_>, id: ChainId, mut pause: Duration) -> Infallible {
    loop {
        sleep(pause).await;
        pause = check(job, id).await;
    }
}
