//! After the initial copy, mirrors the source etcd's key changes and leases to the destination cluster, until
//! the user interrupts the import.

use std::collections::BTreeSet;
use std::time::Duration;

use aspen_client::KvClient;
use aspen_model::{Event, KeyValue, RestoreId, RestoreStep, code};
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior};

use super::leases::{Leases, TTL_MIN_S};
use super::source::SourceStore;
use super::watch::{Batch, SourceWatch};
use super::{Import, RENUMBERED, changed_in_both, plain};
use crate::Error;

/// After the user has interrupted the import, it gives up if the source sends none of the remaining changes
/// for this long. The whole catch-up has no timeout, because a failed import cannot be resumed.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// Signals that arrive within this time after the first interrupt are ignored as duplicates. A later signal
/// aborts the import.
const SAME_INTERRUPT_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which the source's leases are listed and compared with their copies in the destination
/// cluster. Polling is needed because watches do not report leases. Each poll also checks that the source
/// still responds.
const LEASE_SYNC_INTERVAL: Duration = Duration::from_secs(30);

/// Maximum number of attempts to write leased keys. A write is repeated if a key's lease has expired in the
/// destination cluster.
const ATTEMPTS_MAX_COUNT: usize = 10;

const LEASES_TOO_SHORT: &str = "the copied leases expire faster than their keys can be imported";

/// The way in which the source's changes are written to the destination cluster.
pub(super) enum Target {
    /// The initial copy was uploaded as a restore, and each batch of later changes is sent as one more
    /// request of that restore.
    Mirror {
        id: RestoreId,
        steps: u64,
        revisions_kept: bool,
    },
    Plain(plain::Writer),
}

/// An import whose initial copy is complete.
pub struct Follower<'c> {
    source: &'c SourceStore<'c>,
    client: &'c KvClient,
    leases: &'c Leases,
    target: Target,
    /// The source's revision of the last change that was copied.
    copied: u64,
    /// Whether only some of the changes of revision `copied` have been copied so far.
    is_partial: bool,
}

/// Leases that were copied to the destination cluster, and have since expired or been revoked in the source.
#[derive(Default)]
struct Ended {
    leases: Vec<u64>,
    /// A revision of the source by which all keys of these leases had been deleted.
    by_revision: u64,
}

impl<'c> Follower<'c> {
    pub(super) fn new(import: &'c Import<'c>, target: Target, copied: u64) -> Self {
        let Import { client, source, leases } = import;
        Self { source, client, leases, target, copied, is_partial: false }
    }

    /// The source's revision up to which all changes are copied.
    pub fn revision(&self) -> u64 {
        self.copied - u64::from(self.is_partial)
    }

    /// Ends the import without mirroring any changes.
    pub async fn finish(self) -> Result<(), Error> {
        if self.keeps_revisions() {
            // The source can go on writing, and this cluster must not use the revisions of those writes.
            let raise = RestoreStep::raise_revision(RestoreId::random());
            self.client.admin().restore_step(&raise).await.map_err(|error| Error::unknown_outcome(
                format!("the keys were imported, but this cluster may use revisions that the source uses too: {error}"),
                "restart every program that moves here, or import into a new cluster",
            ))?;
        }
        self.source.fail_fast();
        if self.source.revision().await.is_ok_and(|revision| revision > self.revision()) {
            self.source.progress.note("warning: the source has taken writes since, which this cluster lacks. To get them, import into a new cluster without --once");
        }
        Ok(())
    }

    /// Copies the source's changes as they arrive. After the first interrupt, copies the remaining changes up
    /// to the source's current revision, and returns. A second interrupt aborts with an error. `interrupted`
    /// returns at each interrupt.
    pub async fn follow(&mut self, mut interrupted: impl AsyncFnMut()) -> Result<(), Error> {
        let (source, client, leases) = (self.source, self.client, self.leases);
        let stop = Notify::new();
        source.outlast_outages();
        let interrupted_twice = async {
            interrupted().await;
            // `self.mirror` may be retrying calls to an unavailable source, and does not check `stop`
            // meanwhile. Make those retries give up sooner.
            source.fail_fast();
            stop.notify_one();
            // Only a later, second interrupt aborts the import. Ignore those that follow the first at once,
            // because a launcher such as `timeout` can deliver one interrupt twice.
            let first = Instant::now();
            while first.elapsed() < SAME_INTERRUPT_INTERVAL {
                interrupted().await;
            }
        };
        let mirrored = tokio::select! {
            mirrored = leases.renew_during(client, Box::pin(self.mirror(&stop))) => mirrored,
            () = interrupted_twice => Err(source.failed("the import was interrupted again before it had caught up")),
        };
        source.progress.clear();
        mirrored
    }

    async fn mirror(&mut self, stop: &Notify) -> Result<(), Error> {
        let mut watch = SourceWatch::new(self.source, self.copied + 1).await?;
        let progress = &self.source.progress;
        progress.note("mirroring changes. To switch over, stop the applications, interrupt this command, and then start them against this cluster");
        let mut syncs = tokio::time::interval_at(Instant::now() + LEASE_SYNC_INTERVAL, LEASE_SYNC_INTERVAL);
        syncs.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut ended = Ended::default();
        let mut was_kept = self.keeps_revisions();
        let mut warn_once = |is_kept: bool| {
            if std::mem::replace(&mut was_kept, is_kept) && !is_kept {
                progress.note(RENUMBERED);
            }
        };
        loop {
            progress.mirrored(self.revision());
            tokio::select! {
                batch = watch.next(self.source) => self.take(batch?).await?,
                () = self.leases.some_lost() => self.recopy_lost_keys().await?,
                _ = syncs.tick() => {
                    if self.revision() >= ended.by_revision {
                        self.leases.revoke_unused(self.client, &ended.leases).await?;
                        ended = self.compare_leases().await?;
                    }
                }
                () = stop.notified() => break,
            }
            warn_once(self.keeps_revisions());
        }
        self.catch_up(&mut watch).await?;
        warn_once(self.keeps_revisions());
        Ok(())
    }

    fn keeps_revisions(&self) -> bool {
        matches!(self.target, Target::Mirror { revisions_kept: true, .. })
    }

    async fn catch_up(&mut self, watch: &mut SourceWatch) -> Result<(), Error> {
        let source = self.source;
        let ended = self.compare_leases().await?;
        let last = ended.by_revision;
        let stalled =
            || format!("it sent no change for {PROGRESS_TIMEOUT:?}, although it is at revision {last}");
        while self.revision() < last {
            source.progress.mirrored(self.revision());
            let batch = tokio::time::timeout(PROGRESS_TIMEOUT, watch.next(source)).await;
            self.take(batch.map_err(|_| source.failed(stalled()))??).await?;
        }
        self.leases.revoke_unused(self.client, &ended.leases).await?;
        self.leases.renew_all(self.client).await?;
        self.recopy_lost_keys().await
    }

    /// Compares the source's leases with their copies in the destination cluster, and returns the copied
    /// leases that have ended in the source. With `Target::Mirror`, it also grants in the destination the
    /// leases that only the source has.
    async fn compare_leases(&self) -> Result<Ended, Error> {
        // The source may refuse to list its leases. Ignore that here, because the user was already warned
        // during the initial copy.
        let listed = self.source.optional(self.source.lease_ids().await)?.ok().map(BTreeSet::from_iter);
        let by_revision = self.source.revision().await?;
        let Some(listed) = listed else { return Ok(Ended { leases: Vec::new(), by_revision }) };
        if matches!(self.target, Target::Mirror { .. }) {
            let missing = listed.iter().copied().filter(|lease| !self.leases.has(*lease)).collect();
            self.leases.grant_each(self.client, self.source.lease_ttls_s(missing).await?).await?;
        }
        let leases = self.leases.ids().into_iter().filter(|lease| !listed.contains(lease)).collect();
        Ok(Ended { leases, by_revision })
    }

    async fn take(&mut self, Batch { events, revision, is_partial }: Batch) -> Result<(), Error> {
        self.write(events).await?;
        (self.copied, self.is_partial) = (revision, is_partial);
        Ok(())
    }

    /// Writes keys that were read from the source to the destination cluster.
    pub(super) async fn put(&mut self, kvs: Vec<KeyValue>) -> Result<(), Error> {
        self.write(kvs.into_iter().map(|kv| Event { kv: Some(kv), ..Event::default() }).collect()).await
    }

    /// Writes `events` to the destination cluster, after granting there the leases that they need. Tries
    /// again if one of those leases has expired there meanwhile.
    async fn write(&mut self, events: Vec<Event>) -> Result<(), Error> {
        let leases: BTreeSet<u64> = events.iter().filter_map(|event| event.kv.as_ref()?.lease_id()).collect();
        let mut unwritten = &events[..];
        for _ in 0..ATTEMPTS_MAX_COUNT {
            let missing: Vec<u64> = leases.iter().copied().filter(|lease| !self.leases.has(*lease)).collect();
            let ttls_s = self.source.lease_ttls_s(missing.clone()).await?;
            // A lease that has ended in the source is granted too, because these events still attach keys to
            // it.
            let with_ttl_s = |lease| (lease, ttls_s.get(&lease).copied().unwrap_or(TTL_MIN_S));
            self.leases.grant_each(self.client, missing.into_iter().map(with_ttl_s)).await?;
            match self.send(&mut unwritten).await {
                Err(Error::Client(error)) if error.code() == code::LEASE_NOT_FOUND => {
                    self.leases.renew_each(self.client, leases.iter().copied()).await?;
                }
                sent => return sent,
            }
        }
        Err(self.source.failed(LEASES_TOO_SHORT))
    }

    /// Writes `events`. If that fails, `events` is left with those that are not known to be written.
    async fn send(&mut self, events: &mut &[Event]) -> Result<(), Error> {
        match &mut self.target {
            Target::Plain(writer) => writer.write(self.client, events).await,
            Target::Mirror { id, steps, revisions_kept } => {
                let step = RestoreStep::mirror(*id, *steps, events.to_vec());
                let report = self.client.admin().restore_step(&step).await?.report.unwrap_or_default();
                if report.changed_in_both {
                    return Err(changed_in_both());
                }
                (*steps, *revisions_kept) = (*steps + 1, report.revisions_kept);
                Ok(())
            }
        }
    }

    /// Copies keys from the source again if the destination cluster deleted them because their lease was
    /// "lost". A lease is lost if it ended in the destination although the import did not revoke it.
    pub(super) async fn recopy_lost_keys(&mut self) -> Result<(), Error> {
        for _ in 0..ATTEMPTS_MAX_COUNT {
            let lost = self.leases.take_lost();
            if lost.is_empty() {
                return Ok(());
            }
            for lease in lost {
                // `lease_keys` returns the lease's current keys, but each is read at the last copied
                // revision. If a key was attached or detached since then, the watch on the source delivers
                // that change later.
                for key in self.source.lease_keys(lease).await? {
                    if let Some(kv) = self
                        .source
                        .key(key, self.copied)
                        .await?
                        .filter(|kv| kv.lease.cast_unsigned() == lease)
                    {
                        self.put(vec![kv]).await?;
                    }
                }
            }
        }
        Err(self.source.failed(LEASES_TOO_SHORT))
    }
}
