//! `aspen backup --follow`: keeps a chain of backups up to date until it is interrupted.
//!
//! Its only state is the names of the files, because the machine that writes them need not be able to decrypt them.
//!
//! # Invariants
//! - A chain is continued only while the cluster still has the history that the chain holds.
//! - A chain is written until the next one is restorable, and only then are older ones deleted.
//! - Any number of copies of the command can write to one directory. None waits for another, and none holds a
//!   lock.

mod base;
mod clock;
mod draft;
mod expiry;
mod feed;
mod job;
mod poll;
mod scrub;
mod tail;
#[cfg(test)]
mod tests;
mod writer;

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use aspen_model::{ClusterId, Revision};
use aspen_store::copies::backup::ChainId;
use futures::future::LocalBoxFuture;
use tokio::signal::unix::Signal;
use tokio::time::{Instant, sleep};

use self::clock::Clock;
use self::job::{Halt, Job};
pub use self::job::{Line, Settings};
use self::tail::{End, Tail};
use self::writer::Writer;
use crate::abandoned;
use crate::chain::{self, Chain};
use crate::destination::Output;
use crate::error::Error;
use crate::error::storage::StorageError;

/// Pause after the first failure to start a chain. It doubles up to the longest.
const BACKOFF_MIN_MS: u64 = 1_000;

/// Longest pause while no chain is written.
const BACKOFF_MAX_MS: u64 = 10_000;

/// Longest pause while the previous chain is still written. Each attempt may read all of a node's state.
const RENEWAL_BACKOFF_MAX_MS: u64 = 600_000;

/// A full backup is delayed at random by up to this share of `--full-every`, so that one of several copies takes it.
const JITTER_SHARE: f64 = 0.05;

/// Follows the cluster until `stop` is ready, or an error arises that waiting does not resolve. Each signal
/// on `demand` starts a new chain.
pub fn run<'r>(
    settings: Settings<'r>,
    stop: LocalBoxFuture<'r, ()>,
    demand: Signal,
) -> LocalBoxFuture<'r, Result<(), Error>> {
    Box::pin(async move {
        let job = Job::new(settings);
        let mut current = None;
        let mut upload = None;
        let result = tokio::select! {
            error = Box::pin(follow(&job, &mut current, &mut upload, demand)) => Err(error),
            () = stop => Ok(()),
        };
        if let (Ok(()), Some(writer)) = (&result, &mut current) {
            writer.close(&job).await;
        }
        base::discard(&job, &mut upload).await;
        result
    })
}

/// Writes one chain after another. The caller owns the chain and the upload, so that it can end both.
async fn follow(
    job: &Job<'_>,
    current: &mut Option<Writer>,
    upload: &mut Option<Output>,
    mut demand: Signal,
) -> Error {
    let mut previous = None;
    let full_every = job.settings.full_every;
    loop {
        let writer = match current {
            Some(writer) => writer,
            None => match first_chain(job, previous, upload).await {
                Ok(writer) => current.insert(writer),
                Err(error) => return error,
            },
        };
        let id = writer.tail.id;
        let end = writer.end.clone();
        previous = Some(id);
        let left = full_every.saturating_sub(age(writer.tail.clock, id.base.time_ms)) + jitter(full_every);
        let is_wanted = !writer.is_to_be_replaced && !job.wants_new_chain.get();
        let renewal = async {
            let due = sleep(if is_wanted { left } else { Duration::ZERO });
            if let Err(error) = Box::pin(expiry::apply(job, id, end.get())).await {
                job.warn_of(&StorageError::Retention(Box::new(error)).into());
            }
            tokio::select! {
                () = due => {}
                _ = demand.recv() => job.wants_new_chain.set(true),
            }
            renew(job, id, upload).await
        };
        *current = tokio::select! {
            halt = writer.run(job) => match halt {
                Halt::Failed(error) if error.is_full() => {
                    // The same chain is resumed once there is space.
                    previous = None;
                    None
                }
                Halt::Failed(error) => return error,
                Halt::Ended(reason) => {
                    job.announce_end(id, end.get(), &reason);
                    None
                }
            },
            found = Box::pin(scrub::run(job, id, &end)) => {
                report_break(job, id, writer.tail.clock, found).await;
                None
            }
            next = Box::pin(renewal) => {
                // The two chains must overlap in time, even if the cluster is idle.
                writer.close(job).await;
                Some(next)
            }
        };
    }
}

fn age(clock: Clock, time_ms: u64) -> Duration {
    Duration::from_millis(clock.ms_at(Instant::now()).saturating_sub(time_ms))
}

/// Ends a broken chain, and moves the cluster's chain metric back to the last time that can still be
/// restored.
async fn report_break(job: &Job<'_>, id: ChainId, clock: Clock, (reason, last): scrub::Break) {
    job.announce_end(id, last.unwrap_or(id.base), &reason);
    job.note("the newest changes cannot be restored until another chain has started");
    job.settings.client.report_backup_chain(age(clock, last.unwrap_or_default().time_ms)).await.ok();
}

fn jitter(period: Duration) -> Duration {
    period.mul_f64(JITTER_SHARE * (RandomState::new().hash_one(()) as f64 / u64::MAX as f64))
}

/// Resumes or starts a chain while none is being written. It retries until an error is permanent.
async fn first_chain(
    job: &Job<'_>,
    previous: Option<ChainId>,
    upload: &mut Option<Output>,
) -> Result<Writer, Error> {
    let mut pause_ms = BACKOFF_MIN_MS;
    loop {
        match Box::pin(next_chain(job, previous, upload)).await {
            Ok(writer) => return Ok(writer),
            Err(Halt::Failed(error)) if !job.outlasts(&error) => return Err(error),
            Err(halt) => job.warn_of_start(&halt),
        }
        sleep(Duration::from_millis(pause_ms)).await;
        pause_ms = BACKOFF_MAX_MS.min(2 * pause_ms);
    }
}

/// Finds the successor of a chain that is still written. No error ends the command, because that chain would end too.
async fn renew(job: &Job<'_>, current: ChainId, upload: &mut Option<Output>) -> Writer {
    let mut pause_ms = BACKOFF_MIN_MS;
    loop {
        let attempt = async {
            base::ensure_space(job, current)?;
            next_chain(job, Some(current), upload).await
        };
        match Box::pin(attempt).await {
            Ok(writer) => return writer,
            Err(halt) => job.warn_of_start(&halt),
        }
        sleep(Duration::from_millis(pause_ms)).await;
        pause_ms = RENEWAL_BACKOFF_MAX_MS.min(2 * pause_ms);
    }
}

/// Continues the newest chain in the directory, which another copy may have started, or else starts one.
async fn next_chain(
    job: &Job<'_>,
    previous: Option<ChainId>,
    upload: &mut Option<Output>,
) -> Result<Writer, Halt> {
    let Settings { client, directory, full_every, .. } = &job.settings;
    base::discard(job, upload).await;
    abandoned::remove(directory).await;
    let chains = chain::list(directory).await?;
    let (poll, clock) = job.poll(Revision(1)).await?;
    let cluster_id = client.cluster_id().ok_or(StorageError::NoCluster)?;
    let own = || continuable(&chains, cluster_id, poll.revision);
    let is_wanted = |id: ChainId| {
        let is_recent = age(clock, id.base.time_ms) < *full_every && !job.wants_new_chain.get();
        previous.is_none_or(|previous| id != previous && is_recent) && !job.broken.borrow().contains(&id)
    };
    let attempt = async {
        // A chain without a seal must itself be replaced, so it cannot succeed the previous chain.
        if let Some(chain) =
            own().next().filter(|it| is_wanted(it.id) && (previous.is_none() || it.seal().is_some()))
        {
            match resume(job, chain, clock, poll.users).await {
                Err(Halt::Ended(End::Incomplete)) => {
                    report_break(job, chain.id, clock, (End::Incomplete, chain.last_restorable())).await;
                }
                Err(Halt::Ended(reason)) => job.announce_end(chain.id, chain.end(), &reason),
                resumed => return resumed,
            }
        }
        Box::pin(base::start_chain(job, &poll, upload)).await
    };
    let result = attempt.await;
    if matches!(&result, Err(Halt::Failed(error)) if error.is_full())
        && let Some(chain) = own().find(|chain| job.is_sound(chain))
    {
        // Apply `--keep` now, because lowering it must free a full store, in which no chain can start.
        expiry::apply(job, chain.id, chain.end()).await.ok();
    }
    result
}

/// Returns the chains that a cluster at this revision may continue, the newest first. A chain that begins at
/// a higher revision is of a history that was rolled back.
fn continuable(chains: &[Chain], cluster_id: ClusterId, revision: Revision) -> impl Iterator<Item = &Chain> {
    chains.iter().rev().filter(move |it| {
        it.id.cluster_id == cluster_id && it.base.is_some() && it.id.base.revision <= revision
    })
}

/// Continues a stored chain, and returns after the first round.
async fn resume(job: &Job<'_>, chain: &Chain, clock: Clock, users: u64) -> Result<Writer, Halt> {
    let tail = Tail::resume(chain, job.settings.recipients.digest(), clock, users).map_err(Halt::Ended)?;
    if scrub::is_archived(job, chain.id).await {
        return Err(Halt::Ended(End::Archived));
    }
    // Without a seal, the chain's files cannot be verified. After a provisional file, the cluster may no
    // longer have the last changes. In both cases a new chain must follow.
    let is_to_be_replaced = chain.seal().is_none() || chain.end().revision > tail.end.revision;
    let mut writer = Writer::new(job, tail);
    (writer.has_base, writer.is_to_be_replaced) = (true, is_to_be_replaced);
    writer.advance_now(job).await?;
    job.announce("resumed", chain.id, writer.tail.end);
    Ok(writer)
}
