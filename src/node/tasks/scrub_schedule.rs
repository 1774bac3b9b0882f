//! Schedules and throttles the scrub, which reads the log and the state in the background to find corruption.
//! After each scrub, the state is compared with the other members'.

use std::time::Duration;

use aspen_cluster::comparison::Comparison;
use aspen_store::integrity::scrub::Scrubber;
use aspen_store::limits::SCRUB_STEP_MAX_BYTES;
use futures::future::pending;

/// Time from the node's start to its first scrub, which checks the data that was not checked when the store was opened. By then
/// the node has caught up with the leader.
const SCRUB_FIRST_AFTER_S: u64 = 60;

/// Bytes that a scrub reads in a second: a tenth of what the slowest disk in use reads, and a few percent of
/// one core. A store of 1 GiB takes about four minutes.
const SCRUB_MAX_BYTES_PER_SECOND: u64 = 4 * 1024 * 1024;

/// Bytes that the first scrub reads in a second. It is faster, because a large state is not checked at the
/// start. It takes half a minute for 1 GiB.
const SCRUB_FIRST_MAX_BYTES_PER_SECOND: u64 = 32 * 1024 * 1024;

const _: () = assert!(SCRUB_STEP_MAX_BYTES as u64 <= SCRUB_MAX_BYTES_PER_SECOND);
const _: () = assert!(SCRUB_MAX_BYTES_PER_SECOND <= SCRUB_FIRST_MAX_BYTES_PER_SECOND);

/// Runs a scrub after each `interval`, until it is dropped.
pub(super) async fn scrub(
    scrubber: Scrubber,
    comparison: Comparison,
    interval: Duration,
) -> Result<(), anyhow::Error> {
    let mut pause = interval.min(Duration::from_secs(SCRUB_FIRST_AFTER_S));
    // A large state was not checked at the start: the first pass makes up for that.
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
                    // Keeps the scrub within its budget.
                    tokio::time::sleep(Duration::from_micros(bytes * 1_000_000 / bytes_per_second)).await;
                }
                Ok(None) => break,
                // The scrub has failed. Just wait: the task named `storage` reports the failure, and makes the node exit.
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
