//! Schedules and throttles the scrub, which reads the log and the state in the background to find corruption.
//! After each scrub, the state is compared with the other members'.

use std::time::Duration;

use aspen_cluster::comparison::Comparison;
use aspen_store::integrity::scrub::Scrubber;
use aspen_store::limits::SCRUB_STEP_MAX_BYTES;
use futures::future::pending;

/// The delay from the node's start to its first scrub, unless the scrub interval is shorter. The delay lets
/// the node catch up with the leader first. The first scrub checks the data that was not checked when the
/// store was opened.
const SCRUB_FIRST_AFTER_S: u64 = 60;

/// The read rate limit of a scrub. It is a tenth of the read speed of the slowest disk in use, and costs a
/// few percent of one core. Scrubbing 1 GiB takes about four minutes.
const SCRUB_MAX_BYTES_PER_SECOND: u64 = 4 * 1024 * 1024;

/// The read rate limit of the first scrub after a start. It is higher than for later scrubs, because startup
/// does not check a large state for corruption, so the first scrub should end soon. Scrubbing 1 GiB takes
/// half a minute.
const SCRUB_FIRST_MAX_BYTES_PER_SECOND: u64 = 32 * 1024 * 1024;

const _: () = assert!(SCRUB_STEP_MAX_BYTES as u64 <= SCRUB_MAX_BYTES_PER_SECOND);
const _: () = assert!(SCRUB_MAX_BYTES_PER_SECOND <= SCRUB_FIRST_MAX_BYTES_PER_SECOND);

/// Scrubs repeatedly until this future is dropped: reads the log and the state to find corruption, and then
/// compares the state with the other members'. The first scrub starts after at most `SCRUB_FIRST_AFTER_S`,
/// and later ones after a pause of `interval`.
pub(super) async fn scrub(
    scrubber: Scrubber,
    comparison: Comparison,
    interval: Duration,
) -> Result<(), anyhow::Error> {
    let mut pause = interval.min(Duration::from_secs(SCRUB_FIRST_AFTER_S));
    // Run the first scrub at a higher rate, because startup does not check a large state for corruption.
    let mut bytes_per_second = SCRUB_FIRST_MAX_BYTES_PER_SECOND;
    loop {
        tokio::time::sleep(pause).await;
        pause = interval;
        let mut pass = scrubber.begin();
        loop {
            let scrubber = scrubber.clone();
            let stepped = tokio::task::spawn_blocking(move || {
                let read = scrubber.step(&mut pass);
                (pass, read)
            });
            let read;
            (pass, read) = stepped.await?;
            match read {
                Ok(Some(bytes)) => {
                    // Sleep in proportion to the bytes read, so that the scrub stays within its rate limit.
                    tokio::time::sleep(Duration::from_micros(bytes * 1_000_000 / bytes_per_second)).await;
                }
                Ok(None) => break,
                // The scrub has failed. Just wait: the task named `storage` reports the failure, and makes
                // the node exit.
                Err(_) => pending().await,
            }
        }
        let (tally, took) = (pass.tally(), pass.duration());
        tracing::info!(
            records = tally.records,
            blocks = tally.blocks,
            ?took,
            "scrub finished without finding corruption"
        );
        bytes_per_second = SCRUB_MAX_BYTES_PER_SECOND;
        comparison.run(bytes_per_second).await;
    }
}
