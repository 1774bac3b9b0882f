//! One client saturates the cluster with large values, while another reads, writes and renews a lease at the
//! same member.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use etcd_client::{Client, LeaseKeepAliveStream, LeaseKeeper};
use site_programs::values::Values;

use super::workers;
use crate::drive::{STALL_TIMEOUT, Timed, Until, drive};
use crate::figure::{Figure, Figures};

pub const BULK_VALUE_BYTES: usize = 200_000;

const IN_FLIGHT: usize = 256;

const TTL_S: i64 = 10;

/// Pause after each of the other client's requests, which keeps its own load light.
const PAUSE: Duration = Duration::from_millis(10);

/// The member that both clients use, as its position among the endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Member {
    Leader = 0,
    Follower = 1,
}

impl Member {
    pub fn name(self) -> &'static str {
        match self {
            Self::Leader => "the leader",
            Self::Follower => "a follower",
        }
    }
}

/// Returns the timing of the large puts, and the other client's results. Any error, or the end of the lease,
/// fails the load.
pub async fn run(writer: Client, mut other: Client, count: u64) -> anyhow::Result<(Timed, Figures)> {
    let bulk = [writer];
    let values = Values::random(BULK_VALUE_BYTES..BULK_VALUE_BYTES + 1);
    let lease = other.lease_grant(TTL_S, None).await?.id();
    let (mut keeper, mut answers) = other.lease_keep_alive(lease).await?;
    let has_ended = Cell::new(false);
    let large_puts = async {
        let timed = drive(workers(&bulk, IN_FLIGHT), Until::Count(count), async |client, number| {
            // The lease's ID gives the warm-up and the measured run different keys.
            let key = format!("bulk/{lease:016x}/{number}");
            client.put(key, values.get(usize::try_from(number)?), None).await?;
            Ok(())
        })
        .await;
        has_ended.set(true);
        timed
    };
    let gets = p99_ms(&has_ended, async || {
        other.kv_client().get("small", None).await?;
        Ok(())
    });
    let puts = p99_ms(&has_ended, async || {
        other.kv_client().put("small", "value", None).await?;
        Ok(())
    });
    let renewals = p99_ms(&has_ended, async || {
        let answer = loop {
            keeper.keep_alive().await?;
            match answers.message().await {
                Err(error) if is_behind(&error) => (keeper, answers) = reopen(&other, lease).await?,
                answer => break answer?.context("the keep-alive stream ended")?,
            }
        };
        ensure!(answer.ttl() > 0, "the lease has expired");
        Ok(())
    });
    let (timed, gets, puts, renewals) = tokio::try_join!(large_puts, gets, puts, renewals)?;
    Ok((timed, [(Figure::GetP99, gets), (Figure::PutP99, puts), (Figure::RenewalP99, renewals)].into()))
}

/// Whether a saturated etcd has ended the stream of renewals. Its clients open another, and the time counts
/// as latency.
fn is_behind(error: &etcd_client::Error) -> bool {
    error.to_string().contains("waiting for the applied index took too long")
}

async fn reopen(client: &Client, lease: i64) -> anyhow::Result<(LeaseKeeper, LeaseKeepAliveStream)> {
    loop {
        match client.lease_client().keep_alive(lease).await {
            Err(error) if is_behind(&error) => {}
            opened => return Ok(opened?),
        }
    }
}

/// Repeats a request until the large puts have ended.
async fn p99_ms(
    has_ended: &Cell<bool>,
    mut request: impl AsyncFnMut() -> anyhow::Result<()>,
) -> anyhow::Result<f64> {
    let (began, mut latencies) = (Instant::now(), Vec::new());
    while !has_ended.get() {
        let sent = Instant::now();
        tokio::time::timeout(STALL_TIMEOUT, request()).await??;
        latencies.push(sent.elapsed());
        tokio::time::sleep(PAUSE).await;
    }
    Timed::new(latencies, began.elapsed()).percentile_ms(99).context("no request ran beside the large puts")
}
