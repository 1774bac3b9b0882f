//! Applies requests to the state's tables, deterministically. The result depends only on the tables, the
//! request, and limits that change with the cluster's version. So every replica ends with the same rows,
//! however requests are batched.
//!
//! This code must never use a clock, randomness, or anything else that replicas do not share. Members run
//! different builds during an upgrade. So a change of this code's behaviour or limits needs a new cluster
//! version, and the old behaviour stays until the cluster has that version.
//!
//! If a write is refused for exceeding a limit, all of its changes are undone.
//!
//! # Invariants
//!
//! - Except in a restore or an import, a request that changes any key raises the revision by one. Each change
//!   of a key has its own number within that revision, and is stored as one row.
//! - The keys and bytes that a write deletes, returns and examines are limited. The limits apply to all its
//!   operations together.

use aspen_model::request::Op;
use aspen_model::{AuthError, ClusterVersion, CompactionResponse, KvError, Reply, reply};

use self::lease_clock::LeaseChange;
use crate::mvcc::authors::NewestAuthors;
use crate::mvcc::error::StateError;
use crate::mvcc::head::Head;
use crate::mvcc::logged::{LoggedRequest, Operation, Trailer};
use crate::mvcc::sessions::Answer;
use crate::mvcc::tables::{Savepoint, TableWriter};
use crate::mvcc::{admissions, audit, times};

mod auth;
mod auth_limits;
mod auth_order;
pub mod awaited_writes;
pub(crate) mod batch;
mod budget;
mod clients;
mod compaction;
mod comparison;
pub mod compression;
mod declared;
mod keys;
pub mod lease_clock;
mod leases;
pub(crate) mod legacy;
mod members;
mod restore;
mod sessions;
#[cfg(test)]
pub(crate) mod tests;
mod whole_range;

pub use budget::{COPY_CEILING_BYTES, DELETE_CEILING_BYTES};
pub(crate) use comparison::choose_branches;
pub(crate) use keys::WriteContext;
pub use members::FORMER_MEMBERS_MAX_COUNT;
pub use restore::floor::declared_for_floor;
pub(crate) use restore::with_chunk;
pub(crate) use sessions::Seen;

/// A restore gives its keys a revision this far above the store's or the backup's revision, whichever is
/// higher, or further.
///
/// The gap prevents reusing a revision that a client has seen. Clients may have seen higher revisions than
/// those two: the backup's cluster kept writing after the backup was made, and this store keeps writing until
/// the restore is committed. A billion revisions last for days at any write rate. Yet they are only a
/// millionth of the integer range that every JSON parser reads exactly.
pub(crate) const RESTORE_REVISION_GAP: u64 = 1_000_000_000;

/// The most changes that one purge request deletes from the compacted history. The leader sends as many
/// requests as are needed.
pub const COMPACT_STEP_MAX_RECORDS: usize = 1_000;

/// From cluster version 2 on, a purge request stops reading changes once it has read this many bytes. The
/// limit keeps a purge short, because other writes wait while it is applied.
const COMPACT_STEP_MAX_BYTES: usize = 16 * 1024 * 1024;

/// Applies requests to the tables, one after the other.
pub(crate) struct Applier<'t> {
    pub(crate) tables: &'t mut TableWriter,
    pub(crate) head: Head,
    /// The lease changes applied so far, such as grants and revocations. They are passed on to the lease
    /// clock, which tracks when leases expire.
    leases: Vec<LeaseChange>,
    /// The cluster's members, which are loaded on first use.
    members: Option<members::Members>,
    /// The current request's length before its values were compressed, or zero if none is compressed.
    original_bytes: u64,
    authors: NewestAuthors,
}

/// A savepoint taken before a request, with which `Applier::roll_back` can undo that request.
pub(crate) struct ApplierSavepoint {
    savepoint: Savepoint,
    head: Head,
    leases: usize,
}

/// Why a request was not applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The request is refused. Every replica computes the same error for the client.
    #[error(transparent)]
    Refused(#[from] KvError),
    /// This node's state could not be read or changed. Unlike a refusal, this is a local fault, not a result
    /// that all replicas share.
    #[error(transparent)]
    Broken(#[from] StateError),
}

impl<'t> Applier<'t> {
    /// Creates an applier that continues from the current contents of `tables`, and loads their revisions and
    /// counters.
    pub(crate) fn begin(tables: &'t mut TableWriter) -> Result<Self, StateError> {
        let head = Head::load(tables)?;
        Ok(Self {
            tables,
            head,
            leases: Vec::new(),
            members: None,
            original_bytes: 0,
            authors: NewestAuthors::default(),
        })
    }

    /// Records the current state, so that [`Self::roll_back`] can undo later changes.
    pub(crate) fn before(&mut self) -> ApplierSavepoint {
        ApplierSavepoint { savepoint: self.tables.begin(), head: self.head, leases: self.leases.len() }
    }

    /// Undoes all changes since the savepoint `before`.
    pub(crate) fn roll_back(&mut self, before: &ApplierSavepoint) {
        self.tables.roll_back(before.savepoint);
        self.head = before.head;
        self.leases.truncate(before.leases);
        self.members = None;
    }

    /// Applies a request from the log. The request's trailer (fields appended to it in the log entry) gives
    /// the leader's time, and says whether its values are compressed.
    pub(crate) fn apply_logged(&mut self, logged: &LoggedRequest) -> Result<Answer, StateError> {
        let Trailer {
            proposed_at_ms,
            original_bytes,
            salt: _,
            author: _,
            token_rotation: _,
            declared: _,
            purge_copy_max_bytes: _,
            revoke_max_keys: _,
            rights_change: _,
        } = logged.trailer;
        // The leader's time is recorded even if this request is refused, because later requests without a
        // timestamp take their time from it.
        if proposed_at_ms != 0 {
            times::advance(self.tables, self.head.revisions, proposed_at_ms)?;
        }
        self.original_bytes = original_bytes;
        let applied = self.apply(logged);
        self.original_bytes = 0;
        applied
    }

    /// Applies a request. The inner result, `Answer`, is the reply or refusal for the client, and is the same
    /// on every replica. An outer error means that the tables could not be read or changed.
    fn apply(&mut self, logged: &LoggedRequest) -> Result<Answer, StateError> {
        let request = &logged.request;
        if self.is_outdated(logged)? {
            return Ok(Err(AuthError::Outdated.into()));
        }
        if let Some(record) = &request.audit {
            // A member logs a declared change together with the record of its success. From cluster version 7
            // on, a limit can refuse that change, which then leaves no record.
            if matches!(request.op, Some(Op::Auth(_)))
                && request.session.is_none()
                && admissions::cluster_version(self.tables)? >= ClusterVersion::SEVENTH
            {
                let answer = self.run(logged)?;
                if answer.is_ok() {
                    audit::add(self.tables, record)?;
                }
                return Ok(answer);
            }
            audit::add(self.tables, record)?;
        }
        match &request.session {
            None => self.run(logged),
            Some(session) => self.run_once(session, logged),
        }
    }

    /// Ends the log entry that was applied since `before`, and records `author` for the revisions that it has
    /// made. The entry cannot be rolled back once this has succeeded.
    pub(crate) fn end_entry(&mut self, before: &ApplierSavepoint, author: &[u8]) -> Result<(), StateError> {
        self.authors.follow(self.tables, before.head.revisions, self.head.revisions, author)
    }

    /// Writes the head (the revisions and counters) back to the tables, which are inconsistent until then.
    /// Returns the head and the lease changes that were applied.
    pub(crate) fn finish(self) -> (Head, Vec<LeaseChange>) {
        self.head.store(self.tables);
        self.authors.store(self.tables);
        (self.head, self.leases)
    }

    fn run(&mut self, logged: &LoggedRequest) -> Result<Answer, StateError> {
        let request = &logged.request;
        #[cfg(feature = "next-version")]
        if request.runs_twice {
            let mut once = logged.clone();
            once.request.runs_twice = false;
            if let Err(refused) = self.run(&once)? {
                return Ok(Err(refused));
            }
        }
        let op = match logged.operation() {
            Operation::Released(op) => op,
            Operation::RotateToken(rotation) => {
                let done = self.rotate_token(rotation).map(reply::Outcome::Auth);
                return self.answer(done);
            }
            Operation::ChangeRights(change) => {
                let done = self.change_rights(change).map(reply::Outcome::Auth);
                return self.answer(done);
            }
        };
        let done = match op {
            Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_) => self.write(request),
            Op::Compaction(compaction) => match request.follows_version_2 {
                true => self.compact_and_rewind(compaction.revision.into()),
                false => self.compact(compaction.revision.into()).map_err(Failure::from),
            }
            .map(|()| reply::Outcome::Compaction(CompactionResponse::default())),
            Op::HistoryPurge(_) => {
                let max_bytes = if request.follows_version_2 { COMPACT_STEP_MAX_BYTES } else { usize::MAX };
                let copy_max_bytes = Some(logged.trailer.purge_copy_max_bytes).filter(|bytes| *bytes != 0);
                self.purge(max_bytes, copy_max_bytes).map(reply::Outcome::HistoryPurge).map_err(Failure::from)
            }
            // Fail before a restore step begins if `tables` is limited to memory, because the caller must not
            // block on the disk. A restore step may replace tables, so it could not be undone if it needed
            // the disk halfway through.
            Op::Restore(_) if !self.tables.has_disk() => return Err(StateError::NotInMemory),
            Op::Restore(step) => return self.restore(step, request),
            Op::LeaseGrant(grant) => self.grant_lease(grant).map(reply::Outcome::LeaseGrant),
            Op::LeaseRevoke(revoke) => self.revoke_lease(revoke.id, logged).map(reply::Outcome::LeaseRevoke),
            Op::Auth(change) => self.change_auth(change, request.accepted_at_ms).and_then(|done| {
                self.record_declared(change.change.as_ref(), &logged.trailer.declared)?;
                Ok(reply::Outcome::Auth(done))
            }),
            Op::Noop(noop) => {
                self.record_declared(None, &logged.trailer.declared)?;
                self.renew_leases(&request.renewed_leases);
                Ok(reply::Outcome::Noop(*noop))
            }
            Op::Admission(admission) => {
                self.admit(admission, request.accepted_at_ms).map(reply::Outcome::Admission)
            }
        };
        self.answer(done)
    }

    fn answer(&self, done: Result<reply::Outcome, Failure>) -> Result<Answer, StateError> {
        match done {
            Ok(outcome) => Ok(Ok(self.reply(outcome))),
            Err(Failure::Refused(error)) => Ok(Err(error)),
            Err(Failure::Broken(error)) => Err(error),
        }
    }

    fn reply(&self, outcome: reply::Outcome) -> Reply {
        Reply { revision: self.head.revisions.current.into(), replayed: false, outcome: Some(outcome) }
    }
}
