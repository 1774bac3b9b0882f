//! Implements `aspen backup --follow`, which keeps a backup chain (a full backup, followed by files of
//! changes) up to date until it is interrupted.
//!
//! The command resumes from the names of the stored files alone, because the machine that writes the files
//! need not be able to decrypt them.
//!
//! # Invariants
//!
//! - A chain is continued only while the cluster still has the history that the chain holds.
//! - A chain that is due to be replaced is still written until the next chain can be restored.
//! - A chain is deleted for `--keep` only once a newer chain can be restored.
//! - Any number of instances of the command can write to one directory. None waits for another, and none
//!   holds a lock.

mod authors;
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
mod visibility;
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
use crate::chain::{self, Chain, Indexed};
use crate::destination::Output;
use crate::error::Error;
use crate::error::storage::StorageError;

/// Pause after the first failed attempt to start a backup chain. It doubles with each further failure, up to
/// `BACKOFF_MAX_MS` or `RENEWAL_BACKOFF_MAX_MS`.
const BACKOFF_MIN_MS: u64 = 1_000;

/// Longest pause between attempts to start a chain, while no other chain is being written.
const BACKOFF_MAX_MS: u64 = 10_000;

/// Longest pause between attempts to start a new chain, while the previous chain is still being written. It
/// is long, because each attempt takes a full backup, which may read all of a node's state.
const RENEWAL_BACKOFF_MAX_MS: u64 = 600_000;

/// Each periodic full backup is delayed at random by up to this fraction of `--full-every`. If several
/// instances of the command write to one directory, the delay lets one of them take the backup first. The
/// others then join its chain instead of taking their own.
const JITTER_SHARE: f64 = 0.05;

/// Keeps a backup chain up to date with the cluster, until `stop` completes or a permanent error occurs. Each
/// Unix signal on `demand` starts a new chain, with a new full backup.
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

/// Writes one backup chain after another, and returns only on a permanent error. It keeps the chain's writer
/// in `current`, and any unfinished full backup in `upload`. So after cancelling this future, the caller can
/// still close the chain and discard the backup.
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
            // The deletions may have hidden the chain.
            let pause = Box::pin(visibility::check(job, id)).await;
            tokio::select! {
                () = due => {}
                never = Box::pin(visibility::keep_checking(job, id, pause)) => match never {},
                _ = demand.recv() => job.wants_new_chain.set(true),
            }
            renew(job, id, upload).await
        };
        *current = tokio::select! {
            halt = writer.run(job) => match halt {
                Halt::Failed(error) if error.is_full() => {
                    // The backup storage is full. Clear `previous`, so that this same chain is resumed once
                    // there is space. `first_chain` never resumes the chain in `previous`.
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
                // Bring the old chain up to the present before it is closed. It must overlap the new chain in
                // time, even if the cluster is idle.
                writer.close(job).await;
                Some(next)
            }
        };
    }
}

fn age(clock: Clock, time_ms: u64) -> Duration {
    Duration::from_millis(clock.ms_at(Instant::now()).saturating_sub(time_ms))
}

/// Prints that a backup chain has ended because it is broken. Also reports the chain's last restorable time
/// to the cluster, so that the cluster's metrics no longer show the chain as more up to date than it is.
async fn report_break(job: &Job<'_>, id: ChainId, clock: Clock, (reason, last): scrub::Break) {
    job.announce_end(id, last.unwrap_or(id.base), &reason);
    job.note("the newest changes cannot be restored until another chain has started");
    job.report(age(clock, last.unwrap_or_default().time_ms)).await;
}

fn jitter(period: Duration) -> Duration {
    period.mul_f64(JITTER_SHARE * (RandomState::new().hash_one(()) as f64 / u64::MAX as f64))
}

/// Resumes a backup chain or starts a new one, for use while no chain is being written. Retries with backoff
/// until it succeeds or an error is permanent.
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

/// Starts or joins the chain that replaces `current`, which is still being written. It retries after every
/// error, because exiting the command would end the current chain too.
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

/// Resumes the cluster's newest backup chain in the directory, which another instance of the command may have
/// started. Starts a new chain instead if that one cannot be resumed.
///
/// `previous` is the chain that this command wrote last, and is never resumed. If `previous` is set, a chain
/// that is unsealed, or that is itself due to be replaced, is not resumed either.
async fn next_chain(
    job: &Job<'_>,
    previous: Option<ChainId>,
    upload: &mut Option<Output>,
) -> Result<Writer, Halt> {
    let Settings { client, directory, full_every, .. } = &job.settings;
    base::discard(job, upload).await;
    abandoned::remove(directory).await;
    let chains = chain::index(directory, chain::PREFIX).await?;
    let (poll, clock) = job.poll(Revision(1)).await?;
    let cluster_id = client.cluster_id().ok_or(StorageError::NoCluster)?;
    let own = || continuable(&chains, cluster_id, poll.revision);
    let is_wanted = |id: ChainId| {
        let is_recent = age(clock, id.base.time_ms) < *full_every && !job.wants_new_chain.get();
        previous.is_none_or(|previous| id != previous && is_recent) && !job.broken.borrow().contains(&id)
    };
    let attempt = async {
        // When replacing a previous chain, join only a chain that has its seal, the file that describes its
        // full backup. A chain without a seal would have to be replaced again at once.
        if let Some(id) = own().next().filter(|id| is_wanted(*id))
            && let chain = chain::list_one(directory, id).await?
            && (previous.is_none() || chain.seal().is_some())
        {
            match resume(job, &chain, clock, poll.users).await {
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
    if matches!(&result, Err(Halt::Failed(error)) if error.is_full()) {
        // The backup storage is too full to start a chain. Delete the old chains that `--keep` no longer
        // keeps, so that an operator can free space by lowering `--keep`.
        for id in own() {
            let Ok(chain) = chain::list_one(directory, id).await else { break };
            if job.is_sound(&chain) {
                Box::pin(expiry::apply(job, id, chain.end())).await.ok();
                break;
            }
        }
    }
    result
}

/// Returns the chains that can be continued while the cluster is at `revision`, the newest first. They are
/// this cluster's chains that have a full backup at or below `revision`. A chain that begins at a higher
/// revision is from before a rollback.
fn continuable(
    chains: &[Indexed],
    cluster_id: ClusterId,
    revision: Revision,
) -> impl Iterator<Item = ChainId> {
    let ids = chains.iter().rev().filter(|chain| chain.has_base).map(|chain| chain.id);
    ids.filter(move |id| id.cluster_id == cluster_id && id.base.revision <= revision)
}

/// Continues a backup chain that is already in the directory. Polls the cluster once, stores the new changes,
/// and then returns the chain's writer.
async fn resume(job: &Job<'_>, chain: &Chain, clock: Clock, users: u64) -> Result<Writer, Halt> {
    let tail = Tail::resume(chain, job.settings.recipients.digest(), clock, users).map_err(Halt::Ended)?;
    if scrub::is_archived(job, chain.id).await {
        return Err(Halt::Ended(End::Archived));
    }
    // The chain must soon be replaced by a new one in two cases. First, it has no seal (the file that
    // describes its full backup), so its files cannot be verified. Second, it ends with a provisional file,
    // written while the cluster did not answer. The cluster may no longer have that file's changes.
    let is_to_be_replaced = chain.seal().is_none() || chain.end().revision > tail.end.revision;
    let mut writer = Writer::new(job, tail);
    (writer.has_base, writer.is_to_be_replaced) = (true, is_to_be_replaced);
    writer.advance_now(job).await?;
    job.announce("resumed", chain.id, writer.tail.end);
    Ok(writer)
}
