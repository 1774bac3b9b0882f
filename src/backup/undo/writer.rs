//! Writes the planned changes in transactions. Each transaction succeeds only if its keys are unchanged since
//! the plan was made.
//!
//! The client does not know a node's request size limits. So it first tries all changes as one transaction,
//! provided that they fit the highest limits that a node can be configured with. Each time the node refuses a
//! transaction as too large, the client makes the following ones smaller.

use std::collections::{BTreeSet, VecDeque};

use aspen_client::txn::{self, Txn};
use aspen_client::{ClientError, KvClient};
use aspen_model::limits::RequestLimits;
use aspen_model::response_op::Response;
use aspen_model::{KeyValue, RangeRequest, RequestOp, ResponseOp, code};
use bytes::Bytes;
use indicatif::ProgressBar;

use super::leases::Leases;
use super::plan::{Change, Plan, Size};
use super::rules::Action;
use crate::error::Error;
use crate::progress::key_bar;

/// The restore gives up after this many transactions in a row fail for no visible reason. After a failure, it
/// reads the keys and leases to find which one has changed. It finds none if, for example, a client has
/// created a key and deleted it again before that read.
const UNEXPLAINED_FAILURES_MAX_COUNT: usize = 20;

/// The codes of the errors that a smaller transaction may avoid. `cluster_version` is among them, because a
/// cluster at version 1 has fixed size limits.
const SIZE_CODES: [&str; 7] = [
    code::TOO_MANY_OPS,
    code::REQUEST_TOO_LARGE,
    code::BODY_TOO_LARGE,
    code::KEY_TOO_LARGE,
    code::VALUE_TOO_LARGE,
    code::READS_TOO_MUCH,
    code::CLUSTER_VERSION,
];

pub struct Writer<'a> {
    client: &'a KvClient,
    plan: &'a mut Plan,
    /// Changes that were read from the plan, and are still to be written.
    pending: VecDeque<Change>,
    limits: RequestLimits,
    unexplained_failures: usize,
    first_too_large: Option<Bytes>,
    /// The progress bar. It is created only once the restore is known to need several transactions.
    bar: Option<ProgressBar>,
}

impl<'a> Writer<'a> {
    pub fn new(client: &'a KvClient, plan: &'a mut Plan) -> Self {
        assert!(!plan.rules.is_dry_run, "the plan of a dry run has no values");
        let size = plan.size;
        Self {
            client,
            plan,
            pending: VecDeque::new(),
            limits: if size.fits(RequestLimits::CEILING) {
                RequestLimits::CEILING
            } else {
                RequestLimits::default()
            },
            unexplained_failures: 0,
            first_too_large: None,
            bar: None,
        }
    }

    /// Writes all changes of the plan. Returns the first key that was left out because it is too large, if
    /// any. If several transactions are needed, `on_split` is called before the first.
    pub async fn run(mut self, mut on_split: impl FnMut(&Plan)) -> Result<Option<Bytes>, Error> {
        loop {
            let batch = self.next_batch()?;
            // Stop when all changes are written. Also stop if the command must fail because a client has
            // changed one of its keys, provided that it has not begun a series of transactions (it then has
            // no progress bar). Nothing has been written in that case.
            if batch.is_empty() || (self.plan.refused_key.is_some() && self.bar.is_none()) {
                self.plan.end_writes()?;
                return Ok(self.first_too_large);
            }
            if !self.pending.is_empty() && self.bar.is_none() {
                on_split(self.plan);
                self.bar.insert(key_bar("restore")).set_length(self.plan.planned() as u64);
            }
            for change in self.send(batch).await?.into_iter().rev() {
                self.pending.push_front(change);
            }
        }
    }

    /// Takes as many changes as fit into the next transaction, but at least one if any remain. Afterwards,
    /// `pending` is empty only if no changes remain.
    fn next_batch(&mut self) -> Result<Vec<Change>, Error> {
        let mut batch = Vec::new();
        let mut size = Size::default();
        loop {
            if self.pending.is_empty() {
                self.pending.extend(self.plan.pop()?);
            }
            let Some(next) = self.pending.front() else { return Ok(batch) };
            size = size.with(next);
            if !batch.is_empty() && !size.fits(self.limits) {
                return Ok(batch);
            }
            batch.extend(self.pending.pop_front());
        }
    }

    /// Sends one transaction, and returns the changes that must be sent again.
    async fn send(&mut self, batch: Vec<Change>) -> Result<Vec<Change>, Error> {
        let guards = batch.iter().map(|change| txn::is_unchanged(&change.key, change.seen_revision));
        match self.client.txn(Txn::new().when(guards).then(batch.iter().map(operation))).await {
            Ok(reply) if reply.succeeded() => {
                self.plan.tally.count_write(reply.revision.into());
                batch.iter().try_for_each(|change| self.settle(change, change.action))?;
                Ok(Vec::new())
            }
            Ok(_) => {
                let changed = self.find_changed(&batch).await?;
                self.leave_out(batch, &changed, Action::Conflict)
            }
            Err(error) if error.is_outcome_unknown() => Err(error.into()),
            Err(error) if error.code() == code::LEASE_NOT_FOUND => {
                let ended = self.find_ended(&batch).await?;
                self.leave_out(batch, &ended, Action::LeaseEnded)
            }
            Err(error) if SIZE_CODES.contains(&error.code()) => {
                if let [only] = &batch[..] {
                    self.first_too_large.get_or_insert_with(|| only.key.clone());
                    return self.leave_out(batch, &[true], Action::TooLarge);
                }
                self.lower_limits(batch.iter().fold(Size::default(), Size::with), &error);
                Ok(batch)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns for each change whether a client has changed its key since the plan was made.
    async fn find_changed(&self, batch: &[Change]) -> Result<Vec<bool>, ClientError> {
        let read =
            |change: &Change| RangeRequest { keys_only: true, ..RangeRequest::get(&change.key) }.into();
        let reply = self.client.txn(Txn::new().then(batch.iter().map(read))).await?;
        let has_changed = |(change, op): (&Change, &ResponseOp)| {
            let Some(Response::ResponseRange(range)) = &op.response else { return false };
            range.kvs.first().map_or(0, |kv| kv.mod_revision) != change.seen_revision
        };
        Ok(batch.iter().zip(reply.responses()).map(has_changed).collect())
    }

    /// Returns, for each change in `batch`, whether its lease has expired or was revoked. If the restore's
    /// rules set `lease_ttl_s`, it first grants such leases again.
    async fn find_ended(&mut self, batch: &[Change]) -> Result<Vec<bool>, ClientError> {
        if let Some(ttl_s) = self.plan.rules.lease_ttl_s {
            let leases: BTreeSet<_> = batch.iter().map(|change| change.lease.cast_unsigned()).collect();
            for lease in leases.into_iter().filter(|lease| *lease != 0) {
                match self.client.grant_lease(ttl_s, Some(lease)).await {
                    Ok(_) => self.plan.tally.granted_leases += 1,
                    Err(error) if error.code() == code::LEASE_EXISTS => {}
                    Err(error) => return Err(error),
                }
            }
        }
        let mut leases = Leases::queried();
        let mut ended = Vec::new();
        for change in batch {
            ended.push(leases.has_ended(self.client, change.lease).await?);
        }
        Ok(ended)
    }

    /// Removes the changes whose entry in `marks` is true from `batch`, and counts them with the outcome
    /// `reason`. Returns the remaining changes.
    fn leave_out(
        &mut self,
        mut batch: Vec<Change>,
        marks: &[bool],
        reason: Action,
    ) -> Result<Vec<Change>, Error> {
        self.unexplained_failures += 1;
        for (change, _) in batch.iter().zip(marks).filter(|(_, is_marked)| **is_marked) {
            self.settle(change, reason)?;
        }
        if self.unexplained_failures >= UNEXPLAINED_FAILURES_MAX_COUNT {
            return Err(Error::PrefixBusy);
        }
        let mut marks = marks.iter();
        batch.retain(|_| marks.next() != Some(&true));
        Ok(batch)
    }

    fn settle(&mut self, change: &Change, action: Action) -> Result<(), Error> {
        self.unexplained_failures = 0;
        if let Some(bar) = &self.bar {
            bar.inc(1);
        }
        self.plan.settle(change, action)
    }

    /// Lowers `limits` after the node has refused a transaction of size `refused` as too large, so that the
    /// next transactions are smaller.
    fn lower_limits(&mut self, refused: Size, error: &ClientError) {
        if !refused.fits(RequestLimits::default()) {
            self.limits = RequestLimits::default();
        } else if error.code() == code::TOO_MANY_OPS {
            self.limits.txn_ops_max_count = refused.changes / 2;
        } else {
            self.limits.request_max_bytes = refused.bytes / 2;
        }
    }
}

/// Whether the cluster refuses this key and value as too large. Sends the put in a transaction whose
/// condition is always false, so nothing is written.
pub(crate) async fn is_too_large(client: &KvClient, KeyValue { key, value, .. }: KeyValue) -> bool {
    let probe = Txn::new().when([txn::is_unchanged(&key, i64::MAX)]).then([txn::put(&key, value)]);
    client.txn(probe).await.is_err_and(|error| SIZE_CODES.contains(&error.code()))
}

fn operation(change: &Change) -> RequestOp {
    match &change.value {
        None => txn::delete(&change.key),
        Some(value) => txn::put_with_lease(&change.key, value, change.lease.cast_unsigned()),
    }
}
