//! `aspen backup --follow`: keeps a chain of backups up to date until it is interrupted.
//!
//! Its only state is the names of the files, because the machine that writes them need not be able to decrypt them.
//!
//! # Invariants
//! - A chain is continued only while the cluster still has the history that the chain holds.
//! - A chain is written until the next one is restorable, and only then are older ones deleted.
//! - Any number of copies can write to one directory. None waits for another, and none holds a lock.

mod base;
mod expiry;
mod feed;
mod job;
mod mark;
mod poll;
mod tail;

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use aspen_model::Revision;
use aspen_store::backup::ChainId;
use futures::future::LocalBoxFuture;
use tokio::time::sleep;

use self::job::{Halt, is_disk_full, is_transient};
pub use self::job::{Job, Line};
use self::poll::Poll;
use self::tail::Tail;
use super::destination::Output;
use super::{chain, retention};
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

/// Follows the cluster until `stop` is ready, or an error arises that waiting does not resolve.
pub async fn run(job: &Job<'_>, stop: LocalBoxFuture<'_, ()>) -> Result<(), Error> {
    let (mut current, mut upload) = (None, None);
    let result = tokio::select! {
        error = Box::pin(follow(job, &mut current, &mut upload)) => Err(error),
        () = stop => Ok(()),
    };
    if let (Ok(()), Some(tail)) = (&result, &mut current) {
        tail.close(job).await;
    }
    base::discard(job, &mut upload).await;
    result
}

/// Writes one chain after another. The caller owns the chain and the upload, so that it can end both.
async fn follow(job: &Job<'_>, current: &mut Option<Tail>, upload: &mut Option<Output>) -> Error {
    let mut previous = None;
    loop {
        let tail = match current {
            Some(tail) => tail,
            None => match first_chain(job, previous, upload).await {
                Ok(tail) => current.insert(tail),
                Err(error) => return error,
            },
        };
        let (id, end, age) = (tail.id(), tail.end(), tail.age());
        previous = Some(id);
        let renewal = async {
            let due = sleep(job.full_every.saturating_sub(age) + jitter(job.full_every));
            if let Err(error) = expiry::apply(job, id, end).await {
                job.warn_of(&StorageError::Retention(Box::new(error)).into());
            }
            due.await;
            renew(job, id, upload).await
        };
        *current = tokio::select! {
            halt = tail.run(job) => match halt {
                Halt::Failed(error) if is_disk_full(&error) => {
                    // The same chain is resumed once there is space.
                    previous = None;
                    None
                }
                Halt::Failed(error) => return error,
                Halt::Ended(reason) => {
                    job.announce_end(id, tail.end(), &reason);
                    None
                }
            },
            next = renewal => {
                // The two chains must overlap in time, even if the cluster is idle.
                tail.close(job).await;
                Some(next)
            }
        };
    }
}

fn jitter(period: Duration) -> Duration {
    period.mul_f64(JITTER_SHARE * (RandomState::new().hash_one(()) as f64 / u64::MAX as f64))
}

/// Finds a chain to write while there is none.
async fn first_chain(
    job: &Job<'_>,
    previous: Option<ChainId>,
    upload: &mut Option<Output>,
) -> Result<Tail, Error> {
    let mut pause_ms = BACKOFF_MIN_MS;
    loop {
        match Box::pin(next_chain(job, previous, upload)).await {
            Ok(tail) => return Ok(tail),
            Err(Halt::Failed(error)) if !is_transient(&error) && !is_disk_full(&error) => return Err(error),
            Err(halt) => job.warn_of_start(&halt),
        }
        sleep(Duration::from_millis(pause_ms)).await;
        pause_ms = BACKOFF_MAX_MS.min(2 * pause_ms);
    }
}

/// Finds the successor of a chain that is still written. No error ends the command, because that chain would end too.
async fn renew(job: &Job<'_>, current: ChainId, upload: &mut Option<Output>) -> Tail {
    let mut pause_ms = BACKOFF_MIN_MS;
    loop {
        let attempt = async {
            base::ensure_space(job, current)?;
            next_chain(job, Some(current), upload).await
        };
        match Box::pin(attempt).await {
            Ok(tail) => return tail,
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
) -> Result<Tail, Halt> {
    base::discard(job, upload).await;
    retention::remove_abandoned(&job.directory).await;
    let chains = chain::list(&job.directory).await?;
    let poll = Poll::take(job.client, Revision(1)).await?;
    let cluster_id = job.client.cluster_id().ok_or(StorageError::NoCluster)?;
    let own = chains.into_iter().filter(|chain| chain.id.cluster_id == cluster_id && chain.base.is_some());
    // A chain that begins after the cluster's revision is of a history that was rolled back.
    let newest = own.rev().find(|chain| chain.id.base.revision <= poll.revision);
    let is_wanted = |id: ChainId| {
        previous.is_none_or(|previous| id != previous && poll.clock.since(id.base.time_ms) < job.full_every)
    };
    if let Some(chain) = newest.filter(|chain| is_wanted(chain.id)) {
        match Tail::resume(job, &chain, poll.clock).await {
            Err(Halt::Ended(reason)) => job.announce_end(chain.id, chain.end(), &reason),
            Err(full @ Halt::Failed(Error::OutputFile { .. })) => {
                // A lower `--keep` must free a full disk, on which nothing can be written first.
                expiry::apply(job, chain.id, chain.end()).await.ok();
                return Err(full);
            }
            resumed => return resumed.inspect(|tail| job.announce("resumed", chain.id, tail.end())),
        }
    }
    base::start_chain(job, poll.clock, upload).await
}
