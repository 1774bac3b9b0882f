//! Applying requests to the tables. Pure: what comes out depends on the tables, the request, and limits that change only
//! with the cluster's version, so every replica ends with the same rows, however requests are batched.
//!
//! It must never look at a clock, at chance, or at anything else that replicas do not share. Members run different
//! programs during an upgrade: a change of this code, or of a limit that it enforces, takes a new cluster version, and
//! the old behaviour stays until the cluster has it.
//!
//! A write that turns out to ask for too much is refused, and what it has changed is taken back: it leaves no trace.
//!
//! # Invariants
//! - The revision grows by one with a request that changes a key; each change of a key has its own number inside the
//!   revision, and one row.
//! - A write deletes, returns and looks at a bounded number of keys and bytes, in all its operations together.

use std::vec;

use aspen_model::request::Op;
use aspen_model::request_op::Request as OneOf;
use aspen_model::response_op::Response;
use aspen_model::{
    AuthError, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, KvError, PutRequest, PutResponse,
    RangeRequest, RangeResponse, Reply, Request, ResponseOp, Revision, TxnRequest, TxnResponse, limits,
    reply,
};
use bytes::Bytes;

use super::audit;
use super::encoding::{self, Change, Changed, Live, Previous};
use super::head::{Head, Revisions};
use super::lease_clock::LeaseChange;
use super::read::{self, Budget, Extent};
use super::tables::{Savepoint, StateError, Table, TableWriter};

mod auth;
mod clients;
mod compaction;
mod comparison;
mod leases;
mod members;
mod restore;
mod sessions;
#[cfg(test)]
#[path = "../../tests/units/store/apply/mod.rs"]
pub(crate) mod tests;

pub(crate) use leases::{Lease, keys_of_lease, lease, lease_id, lease_key, sample_lease};
pub(crate) use sessions::{Answer, SessionRow};

/// How far a restore raises the revision above the newer one of the store and the backup. The cluster of the
/// backup went on after the backup was made, and the store goes on until the restore is committed, and no
/// revision that a client has seen may be used again. A billion revisions are days of writes at any rate, and
/// a millionth of the integers that every JSON parser reads exactly.
pub(crate) const RESTORE_REVISION_GAP: u64 = 1_000_000_000;

/// Changes that one purge request deletes from the history. The leader sends as many requests as are needed.
pub const COMPACT_STEP_MAX_RECORDS: usize = 1_000;

/// Bytes of keys that one write deletes. A row remembers each of them until it is compacted.
pub const DELETE_MAX_BYTES: usize = 16 * 1024 * 1024;

const _: () = assert!(limits::KEY_MAX_BYTES <= DELETE_MAX_BYTES);

/// Applies one request after the other.
pub(crate) struct Applier<'t> {
    tables: &'t mut TableWriter,
    head: Head,
    /// What has become of leases, for whoever counts their time.
    leases: Vec<LeaseChange>,
    /// Loaded when they are first asked for.
    members: Option<members::Members>,
}

/// Where an applier stood before a request.
pub(crate) struct Before {
    savepoint: Savepoint,
    head: Head,
    leases: usize,
}

/// Why a request was not applied.
pub(crate) enum Failure {
    /// The client is told so, by every replica.
    Refused(KvError),
    /// The store is broken.
    Broken(StateError),
}

impl From<KvError> for Failure {
    fn from(error: KvError) -> Self {
        Self::Refused(error)
    }
}

impl From<StateError> for Failure {
    fn from(error: StateError) -> Self {
        Self::Broken(error)
    }
}

/// A write under way, and what it may still do.
struct Run {
    /// Whether `success` runs, for each transaction in the order in which they come.
    choices: vec::IntoIter<bool>,
    next: Change,
    budget: Budget,
    deleted_keys_left: usize,
    deleted_bytes_left: usize,
}

impl Run {
    fn new(revision: Revision) -> Self {
        Self {
            choices: Vec::new().into_iter(),
            next: Change { revision, sub: 0 },
            budget: Budget::WRITE,
            deleted_keys_left: limits::DELETE_MAX_KEYS,
            deleted_bytes_left: DELETE_MAX_BYTES,
        }
    }

    fn has_changes(&self) -> bool {
        self.next.sub > 0
    }

    /// Counts a key that is to be deleted.
    fn delete(&mut self, bytes: usize) -> Result<(), KvError> {
        let left = (self.deleted_keys_left.checked_sub(1), self.deleted_bytes_left.checked_sub(bytes));
        let (Some(keys), Some(bytes)) = left else {
            let (max_keys, max_bytes) = (limits::DELETE_MAX_KEYS, DELETE_MAX_BYTES);
            return Err(KvError::DeletesTooMuch { max_keys, max_bytes });
        };
        (self.deleted_keys_left, self.deleted_bytes_left) = (keys, bytes);
        Ok(())
    }
}

impl<'t> Applier<'t> {
    /// Begins where the tables stand.
    pub(crate) fn begin(tables: &'t mut TableWriter) -> Result<Self, StateError> {
        let head = Head::load(tables)?;
        Ok(Self { tables, head, leases: Vec::new(), members: None })
    }

    /// What [`Self::take_back`] needs to undo what follows.
    pub(crate) fn before(&mut self) -> Before {
        Before { savepoint: self.tables.begin(), head: self.head, leases: self.leases.len() }
    }

    /// Takes back the request that was applied last, or a part of it.
    pub(crate) fn take_back(&mut self, before: &Before) {
        self.tables.take_back(before.savepoint);
        self.head = before.head;
        self.leases.truncate(before.leases);
        self.members = None;
    }

    /// Applies a request. The inner result is the client's, the same on every replica; the outer one
    /// says that the store is broken.
    pub(crate) fn apply(&mut self, request: &Request) -> Result<Answer, StateError> {
        let auth = self.head.auth;
        let rights_apply = auth.is_enabled || request.is_of_client;
        if rights_apply && request.auth_revision.is_some_and(|seen| seen != auth.revision) {
            return Ok(Err(AuthError::Outdated.into()));
        }
        if let Some(record) = &request.audit {
            audit::add(self.tables, record)?;
        }
        match &request.session {
            None => self.run(request),
            Some(session) => self.run_once(session, request),
        }
    }

    /// Writes the facts back that requests changed. Without it the tables are not whole.
    pub(crate) fn finish(self) -> (Head, Vec<LeaseChange>) {
        self.head.store(self.tables);
        (self.head, self.leases)
    }

    fn run(&mut self, request: &Request) -> Result<Answer, StateError> {
        #[cfg(feature = "next-version")]
        if request.runs_twice
            && let Err(refused) = self.run(&Request { runs_twice: false, ..request.clone() })?
        {
            return Ok(Err(refused));
        }
        let done = match request.op() {
            Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_) => self.write(request.op()),
            Op::Compaction(compaction) => self
                .compact(compaction.revision.into())
                .map(|()| reply::Outcome::Compaction(CompactionResponse::default()))
                .map_err(Failure::from),
            Op::HistoryPurge(_) => self.purge().map(reply::Outcome::HistoryPurge).map_err(Failure::from),
            // Tables that are replaced cannot be put back once a later step finds that it needs the disk.
            Op::Restore(_) if !self.tables.has_disk() => return Err(StateError::NotInMemory),
            Op::Restore(step) => return self.restore(step),
            Op::LeaseGrant(grant) => self.grant_lease(grant).map(reply::Outcome::LeaseGrant),
            Op::LeaseRevoke(revoke) => self.revoke_lease(revoke.id).map(reply::Outcome::LeaseRevoke),
            Op::Auth(change) => self.change_auth(change, request.accepted_at_ms).map(reply::Outcome::Auth),
            Op::Noop(noop) => Ok(reply::Outcome::Noop(*noop)),
            Op::Admission(admission) => {
                self.admit(admission, request.accepted_at_ms).map(reply::Outcome::Admission)
            }
        };
        match done {
            Ok(outcome) => Ok(Ok(self.reply(outcome))),
            Err(Failure::Refused(error)) => Ok(Err(error)),
            Err(Failure::Broken(error)) => Err(error),
        }
    }

    fn reply(&self, outcome: reply::Outcome) -> Reply {
        Reply { revision: self.head.revisions.current.into(), replayed: false, outcome: Some(outcome) }
    }

    /// Changes keys, all at one revision or none.
    fn write(&mut self, op: &Op) -> Result<reply::Outcome, Failure> {
        let mut run = Run::new(self.head.revisions.current.next());
        let (savepoint, keys) = (self.tables.savepoint(), self.head.keys);
        let done = match op {
            Op::Put(put) => self.put(put, &mut run).map(reply::Outcome::Put),
            Op::DeleteRange(delete) => self.delete(delete, &mut run).map(reply::Outcome::DeleteRange),
            Op::Txn(txn) => {
                let mut choices = Vec::new();
                comparison::choose(self.tables, txn, &mut run.budget, &mut choices)?;
                run.choices = choices.into_iter();
                self.txn(txn, &mut run).map(reply::Outcome::Txn)
            }
            other => unreachable!("{other:?} changes no key by itself"),
        };
        match &done {
            Ok(_) if run.has_changes() => self.head.revisions.current = run.next.revision,
            Err(Failure::Refused(_)) if run.has_changes() => {
                self.tables.take_back(savepoint);
                self.head.keys = keys;
            }
            _ => {}
        }
        done
    }

    fn txn(&mut self, txn: &TxnRequest, run: &mut Run) -> Result<TxnResponse, Failure> {
        let succeeded = run.choices.next().expect("each transaction that runs was decided on");
        let mut response = TxnResponse { succeeded, ..TxnResponse::default() };
        for op in if succeeded { &txn.success } else { &txn.failure } {
            let done = match op.request.as_ref().expect("a request is validated before it is logged") {
                OneOf::RequestRange(range) => Response::ResponseRange(self.range(range, run)?),
                OneOf::RequestPut(put) => Response::ResponsePut(self.put(put, run)?),
                OneOf::RequestDeleteRange(delete) => Response::ResponseDeleteRange(self.delete(delete, run)?),
                OneOf::RequestTxn(txn) => Response::ResponseTxn(self.txn(txn, run)?),
            };
            response.responses.push(ResponseOp { response: Some(done) });
        }
        Ok(response)
    }

    /// Reads what earlier operations of the write have left or, with a revision, what was there before it.
    fn range(&self, range: &RangeRequest, run: &mut Run) -> Result<RangeResponse, Failure> {
        let Revisions { current, compacted } = self.head.revisions;
        if let Some(requested) = range.at_revision().filter(|requested| *requested > current) {
            return Err(KvError::FutureRevision { requested, current }.into());
        }
        let current = if run.has_changes() { run.next.revision } else { current };
        let revisions = Revisions { current, compacted };
        Ok(read::read_within(self.tables, revisions, range, Extent::Whole, &mut run.budget)??)
    }

    fn put(&mut self, put: &PutRequest, run: &mut Run) -> Result<PutResponse, Failure> {
        let (key, change) = (&*put.key, run.next);
        let before = read::live(self.tables, key)?;
        if before.is_none() && (put.ignore_value || put.ignore_lease) {
            return Err(KvError::KeyNotFound { key: String::from_utf8_lossy(key).into_owned() }.into());
        }
        let mut response = PutResponse::default();
        let mut value = put.value.clone();
        if let Some(before) = before.filter(|_| put.prev_kv || put.ignore_value) {
            let before = read::key_value(key, before, read::value(self.tables, key, &before)?);
            // A value that is kept is written once more, so it counts as one that is returned.
            run.budget.give(read::cost(&before), Extent::Whole)?;
            if put.ignore_value {
                value.clone_from(&before.value);
            }
            response.prev_kv = put.prev_kv.then_some(before);
        }
        let lease = match before.filter(|_| put.ignore_lease) {
            Some(before) => before.lease,
            None => self.living_lease(put.lease)?,
        };
        self.attach(key, before.map_or(0, |before| before.lease), lease);
        let (create_revision, version, previous) = match before {
            Some(before) => (before.create_revision, before.version + 1, Previous::Put(before.changed)),
            None => (change.revision, 1, self.take_tombstone(key)?),
        };
        let live = Live { create_revision, changed: change, version, lease };
        self.tables.put_header(Table::Keys, key, &live);
        self.head.keys += u64::from(before.is_none());
        self.note(run, key, Some(live), previous, &value);
        Ok(response)
    }

    /// Removes the tombstone of a key that is set again, and returns the change that it stands for.
    fn take_tombstone(&mut self, key: &[u8]) -> Result<Previous, StateError> {
        let Some(sealed) = self.tables.get(Table::Tombstones, key)? else { return Ok(Previous::None) };
        let (deleted, _) = encoding::unseal_open(Table::Tombstones, key, &sealed)?;
        self.tables.remove(Table::Tombstones, key);
        Ok(Previous::Deleted(deleted))
    }

    fn delete(&mut self, delete: &DeleteRangeRequest, run: &mut Run) -> Result<DeleteRangeResponse, Failure> {
        let mut keys = Vec::new();
        read::visit_live(self.tables, &delete.range(), |key, live| {
            run.delete(key.len())?;
            keys.push((Bytes::copy_from_slice(key), live));
            Ok::<_, Failure>(true)
        })?;
        let deleted = i64::try_from(keys.len()).expect("a write deletes few keys");
        let mut response = DeleteRangeResponse { deleted, ..DeleteRangeResponse::default() };
        for (key, before) in &keys {
            if delete.prev_kv {
                let before = read::key_value(key, *before, read::value(self.tables, key, before)?);
                run.budget.give(read::cost(&before), Extent::Whole)?;
                response.prev_kvs.push(before);
            }
            self.delete_key(key, *before, run);
        }
        Ok(response)
    }

    fn delete_key(&mut self, key: &[u8], before: Live, run: &mut Run) {
        self.attach(key, before.lease, 0);
        self.tables.remove(Table::Keys, key);
        self.tables.put_header(Table::Tombstones, key, &run.next);
        self.head.keys -= 1;
        self.note(run, key, None, Previous::Put(before.changed), &[]);
    }

    /// Adds the row of the next change.
    fn note(&mut self, run: &mut Run, key: &[u8], live: Option<Live>, previous: Previous, value: &[u8]) {
        let change = run.next.to_key();
        let changed = Changed { key, live, previous };
        self.tables.put(Table::Changes, &change, encoding::seal(Table::Changes, &change, &changed, value));
        run.next.sub += 1;
    }
}
