//! Writes one chain in rounds, as [`Tail`] decides.
//!
//! A round gathers changes, polls the cluster, receives the changes up to the poll's revision, and stores them. It can fail
//! or be cancelled anywhere.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use aspen_store::copies::backup::Position;
use tokio::time::{Instant, sleep, timeout};

use super::draft::Draft;
use super::feed::Feed;
use super::job::{Halt, Job};
use super::poll::Poll;
use super::tail::{End, Tail};
use crate::chain::ChangeFile;
use crate::chain::mark::Kind;

/// Time between two polls. A change should be stored within ten seconds, and this leaves most of them for a
/// failover and an upload.
const ROUND_MS: u64 = 3_000;

/// Time after which the changes are stored without the poll's reply. The cluster may never answer again.
const POLL_WAIT_MS: u64 = 4_000;

/// Time after a complete round during which changes may be stored without a poll. Later, the watch may have
/// reconnected to a cluster that was rolled back.
const FRESH_MS: u64 = 10_000;

const _: () = assert!(ROUND_MS + POLL_WAIT_MS < FRESH_MS);

/// Time after which an idle cluster gets a file without changes, which proves that there were none.
const IDLE_MAX_MS: u64 = 60_000;

/// Pause after a round that failed, or that found changed users.
const RETRY_PAUSE_MS: u64 = 500;

/// Time to store the last changes when a chain is closed.
const CLOSE_TIMEOUT_MS: u64 = 5_000;

pub(super) struct Writer {
    pub(super) tail: Tail,
    /// The tail's end, for the scrub that runs beside the rounds.
    pub(super) end: Rc<Cell<Position>>,
    /// False while the full backup is uploaded.
    pub(super) has_base: bool,
    /// Whether this chain is written only until a new chain can be restored.
    pub(super) is_to_be_replaced: bool,
    feed: Feed,
    /// Until when changes may be stored without a poll.
    fresh_until: Instant,
    /// When the next poll is due.
    due: Instant,
    /// When a file is written even without changes.
    file_due: Instant,
    /// When the chain last had all changes. It is cleared when that time is reported to the cluster.
    complete_at: Option<Instant>,
    last_kind: Kind,
}

impl Writer {
    pub(super) fn new(job: &Job<'_>, tail: Tail) -> Self {
        Self {
            end: Rc::new(Cell::new(tail.end)),
            has_base: false,
            is_to_be_replaced: false,
            feed: Feed::after(job.settings.client, tail.end.revision),
            fresh_until: Instant::now(),
            due: Instant::now() + Duration::from_millis(ROUND_MS),
            file_due: Instant::now(),
            complete_at: None,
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

    /// Stores the changes up to now, if that is possible in a short time.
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
                // The caller may be able to free some space.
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
        // A round that fails or stays behind is followed by the next one at once.
        self.due = Instant::now();
        let seen = self.feed.seen();
        let mut poll = self.poll(job).await?;
        self.tail.observe(&poll, seen).map_err(Halt::Ended)?;
        self.feed.reach(poll.reach()).await;
        if self.feed.failure.is_some() {
            // If a restore has ended the watch, the catalog is that of the restored cluster.
            poll.catalog = None;
        }
        if self.append(job, &poll).await? {
            self.due +=
                Duration::from_millis(if self.tail.are_users_changing() { RETRY_PAUSE_MS } else { ROUND_MS });
            self.fresh_until = poll.reading.received + Duration::from_millis(FRESH_MS);
            self.complete_at = self.has_base.then_some(poll.reading.sent);
        }
        match self.feed.failure.take() {
            Some(error) if error.code() == "compacted" => Err(Halt::Ended(End::Compacted)),
            Some(error) if error.code() == "future_revision" => Err(Halt::Ended(End::RolledBack)),
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
    }

    /// Reports the last round, and polls for the next one.
    async fn poll(&mut self, job: &Job<'_>) -> Result<Poll, Halt> {
        let complete_at = self.complete_at.take();
        let from = self.tail.first_to_poll();
        let mut asking = pin!(async {
            if let Some(complete_at) = complete_at {
                // The report's short timeout also moves the client away from a member that hangs. If a
                // failure lasts, the poll returns it.
                job.settings.client.report_backup_chain(complete_at.elapsed()).await.ok();
            }
            job.poll(from).await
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
        let (poll, _) = match early {
            Some(reply) => reply?,
            None => self.feed.during(asking).await?,
        };
        Ok(poll)
    }

    /// Stores the changes that have arrived, and returns whether those are all that the poll knows of.
    async fn append(&mut self, job: &Job<'_>, poll: &Poll) -> Result<bool, Halt> {
        let is_due = Instant::now() >= self.file_due;
        loop {
            let draft = self.tail.draft(poll, self.feed.pending(), self.feed.seen());
            if !(draft.has_content() || (draft.is_complete && is_due)) {
                return Ok(draft.is_complete);
            }
            let file = self.store(job, &draft).await?;
            self.tail.stored(&draft, &file);
            self.end.set(file.to);
            self.feed.release(file.to.revision);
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
        let encoded = draft.encode(self.feed.pending(), &job.settings.recipients);
        self.feed.during(job.store(self.tail.id, encoded)).await
    }
}
