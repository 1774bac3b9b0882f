//! The end of one chain, to which a file of changes is added in each round.
//!
//! A round gathers changes, polls the cluster, receives the changes up to the poll's revision, and stores them.
//!
//! # Invariants
//! - The end moves only once a file is stored, so a round can fail or be cancelled anywhere. If its file appears
//!   nevertheless, the next one overlaps it.
//! - A file ends at a poll's time only if it has all changes up to that poll's revision.

use std::io;
use std::pin::pin;
use std::time::Duration;

use aspen_client::{ClientError, KvClient};
use aspen_model::json::CatalogForm;
use aspen_model::{BackupCatalog, Event, EventType, Revision};
use aspen_store::backup::{BackupRow, ChainId, ChangeWriter, Position};
use tokio::time::{Instant, sleep, timeout};

use super::feed::Feed;
use super::job::{End, Halt, Job, is_transient};
use super::mark::{self, Witness};
use super::poll::{Clock, Poll, if_served};
use crate::chain::{Chain, ChangeFile};
use crate::encryption::Encryption;

/// Time between two polls. It leaves most of ten seconds for a failover and an upload.
const ROUND_MS: u64 = 3_000;

/// Time after which the changes are stored without the poll's reply. The cluster may never answer again.
const POLL_WAIT_MS: u64 = 4_000;

/// Time after a complete round in which that is done.
const FRESH_MS: u64 = 10_000;

const _: () = assert!(ROUND_MS + POLL_WAIT_MS < FRESH_MS);

/// Time after which an idle cluster gets a file without changes, which proves that there were none.
const IDLE_MAX_MS: u64 = 60_000;

/// Pause after a round that failed.
const RETRY_PAUSE_MS: u64 = 500;

/// Time to store the last changes when a chain is closed.
const CLOSE_TIMEOUT_MS: u64 = 5_000;

/// How far a chain may be ahead of the cluster's clock. Its times cannot go back, so they are wrong by that much.
const AHEAD_MAX_MS: u64 = 30_000;

/// How far a revision's recorded time may be after its receipt. The clocks of members differ by less.
const RECORDED_AHEAD_MAX_MS: u64 = 5_000;

const _: () = assert!(RECORDED_AHEAD_MAX_MS < AHEAD_MAX_MS);

pub(super) struct Tail {
    id: ChainId,
    end: Position,
    witness: Option<Witness>,
    clock: Clock,
    feed: Feed,
    /// False while the full backup is uploaded.
    pub(super) has_base: bool,
    /// Until when changes may be stored without a poll. They get the time of their receipt, which is wrong for a backlog.
    fresh_until: Instant,
    /// The checksum of the last catalog that was received.
    checksum: Option<u32>,
    /// That catalog, until it is stored.
    catalog: Option<BackupCatalog>,
    /// The next poll.
    due: Instant,
    /// When a file is written even without changes.
    file_due: Instant,
    /// When the chain last had all changes, until the cluster has been notified of it.
    complete_at: Option<Instant>,
    has_warned_of_release: bool,
}

impl Tail {
    /// The end of a new chain, whose full backup is not stored yet.
    pub(super) fn new(client: &KvClient, id: ChainId, clock: Clock) -> Self {
        Self {
            id,
            end: id.base,
            witness: None,
            clock,
            feed: Feed::after(client, id.base.revision),
            has_base: false,
            fresh_until: Instant::now(),
            checksum: None,
            catalog: None,
            due: Instant::now() + Duration::from_millis(ROUND_MS),
            file_due: Instant::now(),
            complete_at: None,
            has_warned_of_release: false,
        }
    }

    /// Continues a stored chain, and returns after the first round.
    pub(super) async fn resume(job: &Job<'_>, chain: &Chain, clock: Clock) -> Result<Self, Halt> {
        let last = chain.last().filter(|_| chain.is_complete()).ok_or(Halt::Ended(End::Incomplete))?;
        if !mark::has_recipients(last.mark, job.recipients.digest()) {
            return Err(Halt::Ended(End::Recipients));
        }
        let mut tail = Self {
            end: last.to,
            witness: mark::witness(last.mark, last.to.revision),
            feed: Feed::after(job.client, last.to.revision),
            has_base: true,
            ..Self::new(job.client, chain.id, clock)
        };
        tail.advance_now(job).await.map(|()| tail)
    }

    pub(super) fn id(&self) -> ChainId {
        self.id
    }

    pub(super) fn end(&self) -> Position {
        self.end
    }

    pub(super) fn age(&self) -> Duration {
        self.clock.since(self.id.base.time_ms)
    }

    pub(super) async fn run(&mut self, job: &Job<'_>) -> Halt {
        loop {
            if let Err(halt) = self.advance(job).await {
                return halt;
            }
        }
    }

    /// Stores the changes up to now, if that is possible in a short time.
    pub(super) async fn close(&mut self, job: &Job<'_>) {
        self.complete_at = None;
        let catch_up = async { while self.complete_at.is_none() && self.advance_now(job).await.is_ok() {} };
        timeout(Duration::from_millis(CLOSE_TIMEOUT_MS), catch_up).await.ok();
        if self.complete_at.is_none() {
            job.note(&format!("any changes after revision {} are not in this chain", self.end.revision));
        }
        job.announce("closed", self.id, self.end);
    }

    /// Completes a round at once, with a file even if nothing has changed.
    pub(super) async fn advance_now(&mut self, job: &Job<'_>) -> Result<(), Halt> {
        (self.due, self.file_due) = (Instant::now(), Instant::now());
        self.advance(job).await
    }

    /// Completes a round, however long the cluster or the store is unavailable.
    async fn advance(&mut self, job: &Job<'_>) -> Result<(), Halt> {
        let mut reported = None;
        loop {
            match Box::pin(self.round(job)).await {
                Err(Halt::Failed(error)) if is_transient(&error) => {
                    let code = Some(error.body().code);
                    if reported != code {
                        job.note(&format!("{error}; still trying"));
                        reported = code;
                    }
                    sleep(Duration::from_millis(RETRY_PAUSE_MS)).await;
                }
                Ok(()) if reported.is_some() => {
                    job.note(&format!("the chain continues, and has reached revision {}", self.end.revision));
                    return Ok(());
                }
                result => return result,
            }
        }
    }

    async fn round(&mut self, job: &Job<'_>) -> Result<(), Halt> {
        self.feed.gather(self.due).await;
        // A round that fails or stays behind is followed by the next one at once.
        self.due = Instant::now();
        let poll = self.poll(job).await?;
        self.feed.reach(poll.reach()).await;
        let revision = self.feed.seen().min(poll.reach()).max(self.end.revision);
        let is_complete = revision >= poll.revision;
        let has_news = self.catalog.is_some() || Instant::now() >= self.file_due;
        if revision > self.end.revision || (is_complete && has_news) {
            self.append(job, revision, Some(&poll)).await?;
        }
        if is_complete {
            self.due += Duration::from_millis(ROUND_MS);
            self.fresh_until = poll.clock.read_at + Duration::from_millis(FRESH_MS);
            self.complete_at = self.has_base.then_some(poll.clock.read_at);
        }
        match self.feed.failure.take() {
            Some(error) if error.code() == "compacted" => Err(Halt::Ended(End::Compacted)),
            Some(error) if error.code() == "future_revision" => Err(Halt::Ended(End::RolledBack)),
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
    }

    /// Polls the cluster, and checks that it continues this chain.
    async fn poll(&mut self, job: &Job<'_>) -> Result<Poll, Halt> {
        let (seen, from) =
            (self.feed.seen(), self.witness.map_or(self.end.revision, |witness| witness.revision));
        let mut asking = pin!(ask(job.client, self.complete_at.take(), from, self.checksum));
        let early = self.feed.during(timeout(Duration::from_millis(POLL_WAIT_MS), &mut asking)).await.ok();
        if !matches!(early, Some(Ok(_))) {
            if Instant::now() < self.fresh_until && self.feed.seen() > self.end.revision {
                self.append(job, self.feed.seen(), None).await?;
            }
            self.fresh_until = Instant::now();
        }
        let (poll, catalog) = match early {
            Some(reply) => reply?,
            None => self.feed.during(asking).await?,
        };
        let is_contradicted = |own: Witness| witness(&poll, own.revision).is_some_and(|other| other != own);
        if poll.revision < seen || self.witness.is_some_and(is_contradicted) {
            return Err(Halt::Ended(End::RolledBack));
        }
        if self.end.time_ms > poll.clock.ms_at(Instant::now()).saturating_add(AHEAD_MAX_MS) {
            return Err(Halt::Ended(End::Clock));
        }
        self.clock = poll.correct(self.clock);
        if let Some(form) = catalog {
            let checksum = Some(form.checksum);
            if let Some(catalog) = form.into_catalog().map_err(ClientError::from)? {
                (self.checksum, self.catalog) = (checksum, Some(catalog));
            }
        } else if !std::mem::replace(&mut self.has_warned_of_release, true) {
            job.note(
                "a node of an earlier release answers, so changes of leases, users and roles are only in the next full backup; upgrade that node",
            );
        }
        Ok(poll)
    }

    /// Stores the changes up to a revision.
    async fn append(&mut self, job: &Job<'_>, revision: Revision, poll: Option<&Poll>) -> Result<(), Halt> {
        // If a restore has ended the watch, the catalog is that of the restored cluster.
        let catalog = self.catalog.as_ref().filter(|_| self.feed.failure.is_none());
        let (to, plaintext) =
            self.encode(revision, poll, catalog).map_err(|error| Halt::Ended(End::Unwritable(error)))?;
        let mut encryption = Encryption::begin(&job.recipients)?;
        let mut content = Vec::from(encryption.convert(plaintext.into()));
        content.extend_from_slice(&encryption.finish());
        let witness = poll.map_or(self.witness, |poll| witness(poll, revision));
        let file = ChangeFile {
            from: self.end,
            to,
            mark: mark::encode(job.recipients.digest(), witness, revision),
            is_encrypted: job.recipients.any(),
            bytes: content.len() as u64,
        };
        self.feed.during(job.directory.join(&file.name(self.id)).put(content.into())).await?;
        // Another copy, or a lifecycle rule of the store, may have deleted the chain.
        if self.has_base && !self.feed.during(job.base(self.id).exists()).await? {
            return Err(Halt::Ended(End::Incomplete));
        }
        if catalog.is_some() {
            self.catalog = None;
        }
        (self.end, self.witness) = (to, witness);
        self.file_due = Instant::now() + Duration::from_millis(IDLE_MAX_MS);
        self.feed.release(revision);
        Ok(())
    }

    fn encode(
        &self,
        revision: Revision,
        poll: Option<&Poll>,
        catalog: Option<&BackupCatalog>,
    ) -> io::Result<(Position, Vec<u8>)> {
        let mut writer = ChangeWriter::begin(Vec::new(), self.id, self.end)?;
        let mut time_ms = self.end.time_ms;
        for pending in self.feed.through(revision) {
            let revision = pending.changes.revision;
            // After a clock was ahead, the cluster goes on recording that future time.
            let received_ms = self.clock.ms_at(pending.received);
            let is_plausible =
                |recorded_ms: &u64| recorded_ms.saturating_sub(received_ms) <= RECORDED_AHEAD_MAX_MS;
            let recorded_ms = poll.and_then(|poll| poll.time_ms(revision)).filter(is_plausible);
            time_ms = time_ms.max(recorded_ms.unwrap_or(received_ms));
            writer.revision(Position { revision, time_ms })?;
            pending.changes.events.iter().try_for_each(|event| add(&mut writer, event))?;
        }
        if let Some(poll) = poll.filter(|poll| revision >= poll.revision) {
            time_ms = time_ms.max(poll.clock.read_ms);
        }
        let to = writer.finish(Position { revision, time_ms }, catalog)?;
        Ok((to, std::mem::take(writer.get_mut())))
    }
}

fn witness(poll: &Poll, revision: Revision) -> Option<Witness> {
    poll.time_ms(revision).map(|time_ms| Witness::new(revision, time_ms))
}

/// Reports the last round, and asks for the next one. The catalog comes last, so it has the leases of all polled revisions.
async fn ask(
    client: &KvClient,
    complete_at: Option<Instant>,
    from: Revision,
    checksum: Option<u32>,
) -> Result<(Poll, Option<CatalogForm>), ClientError> {
    if let Some(complete_at) = complete_at {
        // Its short timeout also moves the client away from a member that hangs. The poll reports any lasting failure.
        client.report_backup_chain(complete_at.elapsed()).await.ok();
    }
    let poll = Poll::take(client, from).await?;
    Ok((poll, if_served(client.backup_catalog(checksum).await)?))
}

fn add(writer: &mut ChangeWriter<Vec<u8>>, event: &Event) -> io::Result<()> {
    let kv = event.kv.as_ref().expect("an event has a key");
    match event.r#type() {
        EventType::Delete => writer.delete(&kv.key),
        EventType::Put => writer.put(&BackupRow {
            key: &kv.key,
            create_revision: kv.create_revision.into(),
            mod_revision: kv.mod_revision.into(),
            version: kv.version.cast_unsigned(),
            lease: kv.lease.cast_unsigned(),
            // A restore takes it from the catalogs.
            lease_ttl_s: 0,
            value: &kv.value,
        }),
    }
}
