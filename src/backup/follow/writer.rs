//! Writes one backup chain in rounds. [`Tail`] decides what each file contains.
//!
//! A round gathers changes from a watch, polls the cluster for its current revision, receives the remaining
//! changes up to that revision, and stores them. A round may fail or be cancelled at any point.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use aspen_model::clock::now_ms;
use aspen_model::code;
use aspen_store::copies::backup::Position;
use tokio::time::{Instant, sleep, timeout};

use super::authors::Authors;
use super::draft::Draft;
use super::feed::Feed;
use super::job::{Halt, Job};
use super::poll::Poll;
use super::tail::{End, Tail};
use crate::chain::mark::Kind;
use crate::chain::{self, ChangeFile};

/// Time between two polls of the cluster. The goal is to store each change within ten seconds, and this
/// interval leaves most of that time for a failover and an upload.
const ROUND_MS: u64 = 3_000;

/// If a poll gets no reply for this long, the writer saves the changes received so far in a provisional file,
/// which lacks their exact times. It does not wait longer, because the cluster may never answer again.
const POLL_WAIT_MS: u64 = 4_000;

/// For this long after a successful poll, the writer may store changes from the watch even if the cluster
/// does not answer the next poll. This applies only if all changes up to the successful poll are stored.
/// After this time, storing needs a new poll, because the watch may have reconnected to a cluster that was
/// rolled back.
const FRESH_MS: u64 = 10_000;

const _: () = assert!(ROUND_MS + POLL_WAIT_MS < FRESH_MS);

/// If the chain has not been up to date for this long, the writer looks for later chains before it continues.
const BEHIND_MAX_MS: u64 = 10_000;

/// If the cluster has no changes for this long, the writer stores a file without changes. That file proves
/// that nothing changed during its period.
const IDLE_MAX_MS: u64 = 60_000;

/// Pause before the writer polls again, after an error or after a poll has found that the cluster's users
/// changed.
const RETRY_PAUSE_MS: u64 = 500;

/// Timeout for storing the last changes when a chain is closed.
const CLOSE_TIMEOUT_MS: u64 = 5_000;

pub(super) struct Writer {
    pub(super) tail: Tail,
    /// The position up to which the chain is stored, as a shared copy of `tail.end`. The scrub (the
    /// background check of stored files) reads it while this writer runs.
    pub(super) end: Rc<Cell<Position>>,
    /// Whether the chain's full backup is stored. It is false while that backup is being uploaded.
    pub(super) has_base: bool,
    /// Whether a new chain must be started at once. This chain is then written only until the new one can be
    /// restored.
    pub(super) is_to_be_replaced: bool,
    feed: Feed,
    authors: Authors,
    /// Until this instant, changes from the watch may be stored even if the cluster does not answer a poll.
    /// See `FRESH_MS`.
    fresh_until: Instant,
    /// When the next poll is due.
    due: Instant,
    /// When the next change file is due. From then on, a file is written even if nothing has changed.
    file_due: Instant,
    /// The last instant at which the chain was known to have all of the cluster's changes. It is cleared when
    /// it is reported to the cluster.
    complete_at: Option<Instant>,
    /// When the chain was last up to date, or was found not to be overtaken. It is a time of the wall clock,
    /// because an `Instant` stands still while the machine is suspended.
    current_at_ms: u64,
    last_kind: Kind,
}

impl Writer {
    pub(super) fn new(job: &Job<'_>, tail: Tail) -> Self {
        Self {
            end: Rc::new(Cell::new(tail.end)),
            has_base: false,
            is_to_be_replaced: false,
            feed: Feed::after(job.settings.client, tail.end.revision),
            authors: Authors::none_through(tail.end.revision),
            fresh_until: Instant::now(),
            due: Instant::now() + Duration::from_millis(ROUND_MS),
            file_due: Instant::now(),
            complete_at: None,
            current_at_ms: now_ms(),
            last_kind: Kind::Timed,
            tail,
        }
    }

    pub(super) async fn run(&mut self, job: &Job<'_>) -> Halt {
        loop {
            if let Err(halt) = self.advance(job).await {
                return halt;
            }
        }
    }

    /// Tries for up to `CLOSE_TIMEOUT_MS` to store all changes up to now, and then announces that the chain
    /// is closed. Warns if some changes may be missing.
    pub(super) async fn close(&mut self, job: &Job<'_>) {
        self.complete_at = None;
        let catch_up = async {
            while self.complete_at.is_none() && self.advance_now(job).await.is_ok() {}
            if self.complete_at.is_some() && self.tail.are_users_changing() {
                self.advance_now(job).await.ok();
            }
        };
        timeout(Duration::from_millis(CLOSE_TIMEOUT_MS), catch_up).await.ok();
        if self.complete_at.is_none() {
            job.note(&format!(
                "any changes after revision {} may not be in this chain",
                self.tail.end.revision
            ));
        }
        job.announce("closed", self.tail.id, self.tail.end);
    }

    /// Polls the cluster and stores its changes now, without waiting until the next poll is due. Writes a
    /// file even if nothing has changed.
    pub(super) async fn advance_now(&mut self, job: &Job<'_>) -> Result<(), Halt> {
        (self.due, self.file_due) = (Instant::now(), Instant::now());
        self.advance(job).await
    }

    /// Runs one round: polls the cluster, and stores its changes. Retries without limit while the cluster or
    /// the store is unavailable.
    async fn advance(&mut self, job: &Job<'_>) -> Result<(), Halt> {
        let mut reported = None;
        loop {
            match Box::pin(self.round(job)).await {
                // Retry temporary errors. But if the backup storage is full, return the error, because the
                // caller may be able to free some space.
                Err(Halt::Failed(error)) if job.outlasts(&error) && !error.is_full() => {
                    let code = Some(error.body().code);
                    if reported != code {
                        job.note(&format!("{error}; still trying"));
                        reported = code;
                    }
                    sleep(Duration::from_millis(RETRY_PAUSE_MS)).await;
                }
                Ok(()) if reported.is_some() => {
                    job.note(&format!(
                        "the chain continues, and has reached revision {}",
                        self.tail.end.revision
                    ));
                    return Ok(());
                }
                result => return result,
            }
        }
    }

    async fn round(&mut self, job: &Job<'_>) -> Result<(), Halt> {
        self.feed.gather(self.due).await;
        // If this round fails, or does not store all changes, the next round starts at once.
        self.due = Instant::now();
        let seen = self.feed.seen();
        let polled_ms = now_ms();
        let mut poll = self.poll(job).await?;
        self.tail.observe(&poll, seen).map_err(Halt::Ended)?;
        self.end_if_overtaken(job).await?;
        self.feed.reach(poll.reach()).await;
        if self.feed.failure.is_some() {
            // The watch may have ended because the cluster was restored from a backup. The polled leases and
            // users would then be those of the restored cluster, so they must not be stored.
            poll.catalog = None;
        }
        if self.append(job, &poll).await? {
            self.due +=
                Duration::from_millis(if self.tail.are_users_changing() { RETRY_PAUSE_MS } else { ROUND_MS });
            self.fresh_until = poll.reading.received + Duration::from_millis(FRESH_MS);
            self.complete_at = self.has_base.then_some(poll.reading.sent);
            self.current_at_ms = self.current_at_ms.max(polled_ms);
        }
        match self.feed.failure.take() {
            Some(error) if error.code() == code::COMPACTED => Err(Halt::Ended(End::Compacted)),
            Some(error) if error.code() == code::FUTURE_REVISION => Err(Halt::Ended(End::RolledBack)),
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
    }

    /// Ends the chain if other instances of the command have started several chains while this one was
    /// behind. The newest changes must then go into a recent chain, where a restore looks for them.
    async fn end_if_overtaken(&mut self, job: &Job<'_>) -> Result<(), Halt> {
        if now_ms().abs_diff(self.current_at_ms) <= BEHIND_MAX_MS {
            return Ok(());
        }
        let is_overtaken = chain::is_overtaken(&job.settings.directory, self.tail.id, self.tail.end);
        if self.feed.during(Box::pin(is_overtaken)).await? {
            return Err(Halt::Ended(End::Overtaken));
        }
        self.current_at_ms = now_ms();
        Ok(())
    }

    /// Reports to the cluster how up to date the chain was after the last round, and then polls the cluster,
    /// also for the authors of its new revisions. If the poll fails or is slow, the changes received so far
    /// may be stored in a provisional file.
    async fn poll(&mut self, job: &Job<'_>) -> Result<Poll, Halt> {
        let complete_at = self.complete_at.take();
        let from = self.tail.first_to_poll();
        let (asked, end) = (self.authors.through, self.tail.end.revision);
        let mut asking = pin!(async {
            if let Some(complete_at) = complete_at {
                // The report has a short timeout, so it also makes the client switch away from a member that
                // hangs.
                job.report(complete_at.elapsed()).await;
            }
            let (poll, _) = job.poll(from).await?;
            let authors = Box::pin(Authors::read(job.settings.client, asked, end, poll.reach())).await;
            authors.map(|authors| (poll, authors))
        });
        let early = self.feed.during(timeout(Duration::from_millis(POLL_WAIT_MS), &mut asking)).await.ok();
        if !matches!(early, Some(Ok(_))) {
            if Instant::now() < self.fresh_until && self.feed.seen() > self.tail.end.revision {
                self.store(
                    job,
                    &self.tail.provisional(self.feed.pending(), self.feed.seen(), Instant::now()),
                )
                .await?;
            }
            self.fresh_until = Instant::now();
        }
        let (poll, authors) = match early {
            Some(reply) => reply?,
            None => self.feed.during(asking).await?,
        };
        self.authors.extend(authors);
        Ok(poll)
    }

    /// Stores the changes that the watch has delivered. Returns whether the chain now reaches the poll's
    /// revision.
    async fn append(&mut self, job: &Job<'_>, poll: &Poll) -> Result<bool, Halt> {
        let is_due = Instant::now() >= self.file_due;
        loop {
            let draft =
                self.tail.draft(poll, self.feed.pending(), self.feed.seen().min(self.authors.through));
            if !(draft.has_content() || (draft.is_complete && is_due)) {
                return Ok(draft.is_complete);
            }
            let file = self.store(job, &draft).await?;
            self.tail.stored(&draft, &file);
            self.end.set(file.to);
            self.feed.release(file.to.revision);
            self.authors.release(file.to.revision);
            self.file_due = Instant::now() + Duration::from_millis(IDLE_MAX_MS);
            if std::mem::replace(&mut self.last_kind, draft.kind) == Kind::Timed
                && draft.kind == Kind::Untimed
            {
                job.note(&format!(
                    "the times after revision {} are not known, because they were compacted or a clock was wrong, so the chain has a hole that only --rev can restore",
                    file.from.revision
                ));
            }
            if draft.is_complete {
                return Ok(true);
            }
        }
    }

    async fn store(&mut self, job: &Job<'_>, draft: &Draft) -> Result<ChangeFile, Halt> {
        let encoded = draft.encode(self.feed.pending(), &self.authors, &job.settings.recipients);
        self.feed.during(job.store(self.tail.id, encoded)).await
    }
}
