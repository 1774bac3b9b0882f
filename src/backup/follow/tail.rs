//! Decides what the next change file of a backup chain contains. It opens no socket or file, and reads no
//! clock.
//!
//! # Invariants
//!
//! - From cluster version 4 on, each revision is stored with its write time from the cluster's log, or else
//!   in a file that is marked as having no times.
//! - A reading of the cluster's clock becomes a file's end time only if the reading is trusted, and the file
//!   has all changes up to that time.
//! - A file marks the cluster's users as known at a revision and time only if two polls of the cluster, one
//!   before and one after that point, found the same users.
//! - The chain's end advances only once a file is stored, so it is safe for an upload to fail at any point.
//!   If a failed upload has stored its file after all, the next file overlaps that file.

use std::collections::VecDeque;
use std::io;

use aspen_model::Revision;
use aspen_model::clock::SECOND_MS;
use aspen_store::copies::backup::{ChainId, Position};
use tokio::time::Instant;

use super::clock::{Clock, SKEW_MAX_MS, Trend};
use super::draft::Draft;
use super::feed::Pending;
use super::poll::Poll;
use crate::chain::mark::{Kind, USERS_MODULUS, Users, Witness};
use crate::chain::{Chain, ChangeFile};

/// The backup command stops writing a chain if the chain's end time is more than this far ahead of the
/// cluster's clock. Times in a chain never decrease, so changes made until the clock catches up could not be
/// restored by time.
const AHEAD_MAX_MS: u64 = 30_000;

/// A new revision's time is accepted even if it is up to this much earlier than the chain's end time. Such a
/// time is normal: the leader stamps a write when it proposes it, rounded down to a second, but the write
/// commits later.
const EARLY_MAX_MS: u64 = 6_000;

/// Why a chain cannot be continued.
#[derive(Debug, thiserror::Error)]
pub(super) enum End {
    #[error("the cluster has compacted the next changes, or was restored")]
    Compacted,
    #[error("the cluster was rolled back, and no longer has the chain's last changes")]
    RolledBack,
    #[error("its times are ahead of the cluster's clock")]
    Clock,
    #[error("several later chains have begun since this command last wrote to it")]
    Overtaken,
    #[error("one of its files is missing or truncated")]
    Incomplete,
    #[error("its file {0} is corrupt")]
    Corrupt(String),
    #[error("the store has archived one of its files")]
    Archived,
    #[error("it was written for other recipients, or by another release")]
    Recipients,
    #[error("a change cannot be added to it: {0}")]
    Unwritable(io::Error),
}

pub(super) struct Tail {
    pub(super) id: ChainId,
    pub(super) end: Position,
    pub(super) clock: Clock,
    witness: Option<Witness>,
    /// Whether the time of the chain's last revision is unknown. If so, that revision may have been written
    /// later than `end.time_ms`.
    is_in_hole: bool,
    /// For revisions up to this one, ignore the write times that the cluster reports. Those revisions may
    /// have been written while the cluster's clock was behind. The times in the log stand still during such a
    /// period, so they would be wrong.
    untimed_through: Revision,
    /// A digest of the cluster's users at the chain's end. It is `None` if those users are unknown, or if a
    /// later poll has found them changed.
    users: Option<u64>,
    /// The cluster's count of changes to users, roles and clients, as each of the last two polls returned it.
    /// The newer count is first.
    polled_users: [Option<u64>; 2],
    /// The checksum of the last catalog (leases, users and roles) that was stored in the chain. An unchanged
    /// catalog is not stored again. It is cleared when the users change.
    checksum: Option<u32>,
}

impl Tail {
    /// Creates the state for appending to a new chain. `users` is the cluster's count of user changes, polled
    /// before the chain's full backup was made.
    pub(super) fn new(id: ChainId, clock: Clock, users: u64) -> Self {
        Self {
            id,
            end: id.base,
            clock,
            witness: None,
            is_in_hole: !clock.is_certain(),
            untimed_through: Revision(0),
            users: Some(users % USERS_MODULUS),
            polled_users: [Some(users), None],
            checksum: None,
        }
    }

    /// Creates the state for appending to a chain that is already stored, or returns why that chain cannot be
    /// continued. `users` is the cluster's count of user changes, from a poll that was just made.
    pub(super) fn resume(chain: &Chain, recipients: u64, clock: Clock, users: u64) -> Result<Self, End> {
        if !chain.is_intact() {
            return Err(End::Incomplete);
        }
        if !chain.has_recipients(recipients) {
            return Err(End::Recipients);
        }
        let last = chain.last_final();
        Ok(Self {
            end: last.map_or(chain.id.base, |last| last.to),
            witness: last.and_then(|last| last.mark.witness(last.to.revision)),
            is_in_hole: last.is_none_or(|last| last.mark.kind() == Kind::Untimed),
            users: last.and_then(|last| last.mark.users().digest),
            ..Self::new(chain.id, clock, users)
        })
    }

    /// Returns the first revision whose write time the next poll of the cluster must request. Normally, it is
    /// the chain's last revision, whose time is read again to detect a rollback.
    pub(super) fn first_to_poll(&self) -> Revision {
        self.witness.map_or(self.end.revision, |witness| witness.revision)
    }

    /// Records a poll's clock reading and users. Fails if the chain cannot be continued, because the cluster
    /// was rolled back or its clock is far behind the chain. `seen` is the revision that the watch had
    /// reached before the poll.
    pub(super) fn observe(&mut self, poll: &Poll, seen: Revision) -> Result<(), End> {
        let is_contradicted = |own: Witness| witness(poll, own.revision).is_some_and(|other| other != own);
        if poll.revision < seen || self.witness.is_some_and(is_contradicted) {
            return Err(End::RolledBack);
        }
        let before = self.clock.trend;
        self.clock.observe(poll.reading);
        let now_ms = self.clock.ms_at(poll.reading.received);
        if self.clock.is_certain() && self.end.time_ms > now_ms.saturating_add(AHEAD_MAX_MS) {
            return Err(End::Clock);
        }
        if before == Trend::Behind || matches!(self.clock.trend, Trend::Behind | Trend::Set) {
            self.untimed_through = poll.revision;
        }
        self.is_in_hole |= self.clock.trend == Trend::Set;
        self.polled_users = [Some(poll.users), self.polled_users[0]];
        if self.are_users_changing() || self.users != Some(poll.users % USERS_MODULUS) {
            (self.users, self.checksum) = (None, None);
        }
        Ok(())
    }

    /// Whether the cluster's users changed between the last two polls. If so, it is unknown which users
    /// existed at the last poll's revision, and another poll is needed to find out.
    pub(super) fn are_users_changing(&self) -> bool {
        self.polled_users[0] != self.polled_users[1]
    }

    /// Plans the next change file. `poll` must already have been passed to `observe`. `pending` has all
    /// changes from the chain's end up to the revision `seen`.
    pub(super) fn draft(&self, poll: &Poll, pending: &VecDeque<Pending>, seen: Revision) -> Draft {
        let limit = seen.min(poll.reach()).max(self.end.revision);
        let available = pending.iter().take_while(|it| it.changes.revision <= limit);
        let mut times: Vec<_> = available.map(|it| self.time_ms(poll, it)).collect();
        let is_hole = self.is_in_hole || times.first() == Some(&None);
        // Find where the file must end, because a file either records the times of all its changes, or is
        // marked as untimed. An untimed file ends with the first revision whose time is known. A timed file
        // ends before the first revision whose time is unknown.
        let turn = times.iter().position(|time| time.is_some() == is_hole);
        let count = turn.map_or(times.len(), |turn| turn + usize::from(is_hole));
        let revision = if turn.is_some() { pending[count - 1].changes.revision } else { limit };
        times.truncate(count);
        let is_complete = turn.is_none() && revision >= poll.revision;
        let is_dated = is_complete && self.clock.is_certain();
        let reading_ms = match is_hole {
            // The member may have read its clock before the polled revision was written, so the reading may
            // be too early as the file's end time. Use an upper bound instead: the cluster's estimated time
            // when the reply arrived, rounded up to a second.
            true => self.clock.ms_at(poll.reading.received).next_multiple_of(SECOND_MS),
            false => poll.reading.ms,
        };
        let known_ms = times.last().copied().flatten().max(is_dated.then_some(reading_ms));
        let time_ms = known_ms.unwrap_or(self.end.time_ms);
        let are_users_known = is_dated && !self.are_users_changing() && poll.catalog.is_some();
        let digest = self.users.or(are_users_known.then_some(poll.users % USERS_MODULUS));
        Draft {
            kind: if is_hole { Kind::Untimed } else { Kind::Timed },
            times_ms: times.into_iter().map(|time| time.unwrap_or(time_ms)).collect(),
            users: Users { may_differ: self.users.is_none(), digest },
            witness: witness(poll, revision),
            catalog: poll.catalog.clone().filter(|(checksum, _)| Some(*checksum) != self.checksum),
            ends_in_hole: is_hole && known_ms.is_none(),
            is_complete,
            ..Draft::between(self.id, self.end, Position { revision, time_ms })
        }
    }

    /// Plans a provisional file, which saves the pending changes with estimated times. It is used when the
    /// cluster does not answer a poll, and may never answer again.
    pub(super) fn provisional(&self, pending: &VecDeque<Pending>, seen: Revision, now: Instant) -> Draft {
        let times_ms: Vec<_> = pending.iter().map(|it| self.clock.ms_at(it.received)).collect();
        let time_ms = times_ms.last().copied().unwrap_or(self.clock.ms_at(now));
        Draft { times_ms, ..Draft::between(self.id, self.end, Position { revision: seen, time_ms }) }
    }

    /// Advances the chain's end to the end of `file`. Called once the file that [`Self::draft`] has planned
    /// is stored.
    pub(super) fn stored(&mut self, draft: &Draft, file: &ChangeFile) {
        assert!(file.from == self.end && file.is_final(), "a chain is continued from its end");
        (self.end, self.witness, self.is_in_hole) = (file.to, draft.witness, draft.ends_in_hole);
        self.users = draft.users.digest;
        // Treat the catalog (leases, users and roles) as stored only if the file's name contains a digest of
        // the users. Readers of the chain ignore the users in a file without that digest, so the catalog must
        // then be stored again.
        if let (Some((checksum, _)), Some(_)) = (&draft.catalog, self.users) {
            self.checksum = Some(*checksum);
        }
    }

    fn time_ms(&self, poll: &Poll, pending: &Pending) -> Option<u64> {
        if poll.times.is_none() {
            return self.clock.is_certain().then(|| self.clock.ms_at(pending.received));
        }
        // Treat a write time that lies in the future as unknown. If a clock was once ahead, the cluster's log
        // goes on stamping new writes with that future time.
        let latest_ms = self.clock.ms_at(poll.reading.received).saturating_add(SKEW_MAX_MS);
        let possible_ms = self.end.time_ms.saturating_sub(EARLY_MAX_MS)..=latest_ms;
        let revision = pending.changes.revision;
        poll.time_ms(revision).filter(|ms| revision > self.untimed_through && possible_ms.contains(ms))
    }
}

fn witness(poll: &Poll, revision: Revision) -> Option<Witness> {
    poll.time_ms(revision).map(|time_ms| Witness::new(revision, time_ms))
}
