//! Plans a restore: compares the keys of the source, such as a backup, with the cluster's current keys, and
//! collects the changes in the order in which they will be written. It writes nothing.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use aspen_client::KvClient;
use aspen_model::limits::RequestLimits;
use aspen_model::{Author, KeyValue, Revision};
use bytes::Bytes;
use prost::Message;

use super::leases::Leases;
use super::plan_id::{PlanId, PlanIdBuilder};
use super::revisions::Revisions;
use super::rules::{Action, Basis, Rules, decide_undone};
use super::undone::{LastChanges, PastWrite, Undone};
use crate::error::Error;
use crate::history::Count;
use crate::progress::key_counter;
use crate::rows::{At, Reading, Rows};
use crate::selection::{Selection, Selector};
use crate::spool::{Spool, Spooled};

/// An upper bound on the bytes that each change adds to a transaction, besides its key and value. A change
/// takes one comparison and one operation.
const CHANGE_OVERHEAD_BYTES: usize = 64;

/// What a restore plans to do with one key, including the value and the lease to write.
pub struct Change {
    pub action: Action,
    pub key: Bytes,
    /// The value to restore. It is `None` if the source lacks the key, or in a dry run that does not print
    /// values.
    pub value: Option<Bytes>,
    /// The value that the key has now. It is present only if the key exists, and a dry run prints the values.
    pub current_value: Option<Bytes>,
    /// The lease to restore. If nothing is written, it is the lease that the key has now.
    pub lease: i64,
    /// The write for which an undo by author keeps the key.
    pub later: Option<PastWrite>,
    /// The write to which an undo by author returns the key, if the author has changed it before that too.
    /// The key is then partly undone.
    pub restored: Option<PastWrite>,
    /// The key's `mod_revision` in the cluster when the plan was made, or 0 if the key did not exist. The
    /// change is written only if the key still has this revision.
    pub(super) seen_revision: i64,
}

/// The fields of a [`Change`] that have no counterpart in `KeyValue`. A `Spool` can hold only `KeyValue`
/// rows, so these fields are encoded into the row's value.
#[derive(prost::Message)]
struct SpooledChange {
    #[prost(int64, tag = "1")]
    action: i64,
    #[prost(bytes = "bytes", optional, tag = "2")]
    value: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    current_value: Option<Bytes>,
    #[prost(message, optional, tag = "4")]
    later: Option<PastWrite>,
    #[prost(message, optional, tag = "5")]
    restored: Option<PastWrite>,
}

impl Change {
    fn into_row(self) -> KeyValue {
        let Self { action, key, value, current_value, lease, later, restored, seen_revision } = self;
        let value = SpooledChange { action: action as i64, value, current_value, later, restored }
            .encode_to_vec()
            .into();
        KeyValue { key, value, lease, mod_revision: seen_revision, ..KeyValue::default() }
    }

    fn from_row(KeyValue { key, value, lease, mod_revision, .. }: KeyValue) -> Self {
        let SpooledChange { action, value, current_value, later, restored } =
            SpooledChange::decode(value).expect("this process has encoded the change");
        let action = Action::ALL.into_iter().find(|it| *it as i64 == action).expect("all actions are listed");
        Self { action, key, value, current_value, lease, later, restored, seen_revision: mod_revision }
    }
}

/// The size of a transaction: its number of changes, and an upper bound on its bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct Size {
    pub(super) changes: usize,
    pub(super) bytes: usize,
}

impl Size {
    pub(super) fn with(self, change: &Change) -> Self {
        let bytes =
            2 * change.key.len() + change.value.as_ref().map_or(0, Bytes::len) + CHANGE_OVERHEAD_BYTES;
        Self { changes: self.changes + 1, bytes: self.bytes.saturating_add(bytes) }
    }

    pub(super) fn fits(self, limits: RequestLimits) -> bool {
        self.changes <= limits.txn_ops_max_count && self.bytes <= limits.request_max_bytes
    }
}

/// A summary of what a restore has done, or what a dry run would do. It is printed as JSON, so the field
/// names must stay stable.
#[derive(Default, serde::Serialize)]
pub struct Tally {
    /// The revision of the data that is restored. It is `None` if that data comes from a file that
    /// `aspen export` wrote.
    pub source_revision: Option<Revision>,
    /// The cluster's revision before the restore, taken when the command began to read the cluster's current
    /// keys.
    pub previous_revision: Revision,
    /// The revision of this command's last write. It equals `previous_revision` if nothing was written.
    pub revision: Revision,
    pub writes: u64,
    pub counts: BTreeMap<Action, u64>,
    pub granted_leases: u64,
    /// The number of keys in the imported file that are left alone because they have a lease in the cluster.
    /// `counts` includes them under `keep_changed` or `conflict`.
    pub leased_keys: u64,
    /// The range of revisions that this command has written. It is `None` if the command wrote nothing, or if
    /// another client wrote between two of its writes.
    pub own_revisions: Option<Revisions>,
    /// The author whose changes an undo by author takes back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub author: Option<Author>,
    /// The changes that an undo by author has left in place because their author is unknown, if there are
    /// any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unknown_authors: Option<Count>,
    /// How many of the changed keys an undo by author has only partly undone, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partly_undone: Option<u64>,
    /// The value with which an import can demand the changes of this comparison.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<PlanId>,
    /// Whether an import's changes fit into one transaction under the default limits, which makes it atomic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fits_one_write: Option<bool>,
    /// The revision of this command's first write.
    #[serde(skip)]
    pub first_write: Option<Revision>,
}

impl Tally {
    pub(super) fn count_write(&mut self, revision: Revision) {
        self.own_revisions = match self.own_revisions {
            None if self.writes == 0 => Some(Revisions { first: revision, last: revision }),
            Some(own) if own.last.0 + 1 == revision.0 => Some(Revisions { last: revision, ..own }),
            _ => None,
        };
        self.first_write.get_or_insert(revision);
        self.writes += 1;
        self.revision = revision;
    }

    pub fn changed(&self) -> u64 {
        self.sum(&[Action::Create, Action::Overwrite, Action::Delete])
    }

    pub fn sum(&self, actions: &[Action]) -> u64 {
        actions.iter().map(|action| self.counts[action]).sum()
    }
}

pub struct Plan {
    pub tally: Tally,
    pub rules: Rules,
    pub selectors: Vec<Selector>,
    /// The requested keys, prefixes and patterns that match no key in the source. They are probably mistyped.
    /// If `Rules::may_empty` is true, those that match a key in the cluster are not listed.
    pub unmatched: Vec<Selector>,
    /// The first key to be changed that the user may have selected by accident. Such a key matches only a
    /// prefix that ends in the middle of a path segment, as `shop-test` matches the prefix `shop`.
    pub neighbour: Option<Bytes>,
    /// The first key that makes an undo or an import with a demanded plan fail, because a later revision has
    /// written it again.
    pub refused_key: Option<Bytes>,
    /// The later write of `refused_key`, if the plan has read it.
    pub refused_by: Option<PastWrite>,
    /// Whether a key to be written has a lease or gets one. An undo of those writes must then include such
    /// keys.
    pub writes_leased: bool,
    pub(super) size: Size,
    changes: Spooled,
    /// The keys to list after the writes: those that an undo has skipped or only partly undone, and those of
    /// an import that differed.
    listed: Spool,
}

impl Plan {
    /// Builds the plan by reading all of `old` (the source) and `current` (the cluster), and comparing them.
    /// For an undo, `last_changes` has the keys that the undone revisions changed, and only those keys are
    /// compared.
    pub async fn new(
        client: &KvClient,
        mut old: Rows<'_>,
        mut current: Rows<'_>,
        last_changes: Option<LastChanges>,
        rules: Rules,
    ) -> Result<Self, Error> {
        let selection = current.selection.clone();
        let began = current.revision();
        let mut plan = Self {
            tally: Tally {
                source_revision: (rules.basis != Basis::Export).then_some(old.revision()),
                previous_revision: began,
                revision: began,
                counts: Action::ALL.map(|action| (action, 0)).into(),
                ..Tally::default()
            },
            rules,
            selectors: selection.selectors.clone(),
            unmatched: selection.selectors.clone(),
            neighbour: None,
            refused_key: None,
            refused_by: None,
            writes_leased: false,
            size: Size::default(),
            changes: Spool::default().finish()?,
            listed: Spool::default(),
        };
        let mut last_changes = last_changes.map(|changes| changes.0.finish()).transpose()?;
        let mut spool = Spool::default();
        let mut granted = BTreeSet::new();
        let mut leases = Leases::Unknown;
        let unchanged_since = rules.demanded.map_or(began, |dry_run| dry_run.revision);
        let flags = [rules.replaces, rules.overwrites];
        let mut id = (rules.basis == Basis::Export)
            .then(|| PlanIdBuilder::new(unchanged_since, client.cluster_id(), selection.ranges(), flags));
        old.progress = key_counter("compare");
        current.progress = old.progress.clone();
        while let Some(pair) = next_pair(&mut old, &mut current, last_changes.as_mut()).await? {
            if let Some((id, imported)) = id.as_mut().zip(pair.old.as_ref()) {
                id.add(imported, pair.now.as_ref());
            }
            let decision = match &pair.undone {
                Some(undone) => Some(decide_undone(pair.old.as_ref(), undone, pair.now.as_ref())),
                None => rules.decide(pair.old.as_ref(), pair.now.as_ref(), unchanged_since),
            };
            let Some(action) = decision else { continue };
            if pair.old.is_some() || rules.may_empty() {
                plan.unmatched.retain(|selector| !selector.contains(&pair.key));
            }
            let [old, now] = [&pair.old, &pair.now].map(|row| row.clone().unwrap_or_default());
            plan.tally.leased_keys += u64::from(rules.basis == Basis::Export && now.lease != 0);
            let has_ended = action.writes()
                && rules.basis != Basis::FullRestore
                && leases.has_ended(client, old.lease).await?;
            let action = rules.respect_leases(action, old.lease, now.lease, has_ended);
            if action.writes() {
                assert!(!rules.spares_leased || now.lease == 0, "a key with a lease is spared");
                plan.writes_leased |= old.lease != 0 || now.lease != 0;
                plan.tally.granted_leases +=
                    u64::from(has_ended && rules.is_dry_run && granted.insert(old.lease));
            }
            // An import names each key that it puts, so only its deletions can be an accident.
            let is_named = rules.basis == Basis::Export && action != Action::Delete;
            if action.writes() && !is_named && plan.neighbour.is_none() && selection.is_neighbour(&pair.key) {
                plan.neighbour = Some(pair.key.clone());
            }
            let Undone { later, restored, .. } = pair.undone.unwrap_or_default();
            let change = Change {
                action,
                key: pair.key,
                value: pair.old.map(|row| row.value),
                current_value: pair.now.filter(|_| rules.shows_values).map(|row| row.value),
                lease: if action.writes() && !rules.is_dry_run { old.lease } else { now.lease },
                later: later.filter(|_| action == Action::KeepChanged),
                restored: restored.filter(|_| action.writes()),
                seen_revision: now.mod_revision,
            };
            plan.add(change, rules.rank(&old), &mut spool)?;
        }
        plan.tally.plan = id.map(PlanIdBuilder::finish);
        plan.tally.fits_one_write = plan.tally.plan.map(|_| plan.fits_one_write());
        Ok(Self { changes: spool.finish()?, ..plan })
    }

    /// Returns the first key to be created that existed at `revision`, so that a client has deleted it since.
    /// It needs the cluster's history, and uses up the plan.
    pub async fn first_deleted(
        mut self,
        client: &KvClient,
        revision: Revision,
    ) -> Result<Option<Bytes>, Error> {
        let reading = Reading { keys_only: true, ..At::Revision(revision).into() };
        let mut earlier = Rows::of_cluster(client, Selection::new(self.selectors.clone()), reading).await?;
        while let Some(Change { action, key, .. }) = self.pop()? {
            if action == Action::Create && earlier.seek(&key).await?.is_some() {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Adds a change to the plan. If the change will be written, or a dry run must list it, it is pushed to
    /// `spool`, which sorts by `rank`. If it will not be written, it is counted in `tally` now. Otherwise,
    /// the writer counts it later.
    fn add(&mut self, mut change: Change, rank: u64, spool: &mut Spool) -> Result<(), Error> {
        if change.action.writes() {
            self.size = self.size.with(&change);
        }
        if self.rules.is_dry_run && change.action != Action::Unchanged {
            self.settle(&change, change.action)?;
            change.value.take_if(|_| !self.rules.shows_values);
        } else if !change.action.writes() {
            return self.settle(&change, change.action);
        }
        spool.push(rank, &change.into_row())
    }

    /// Counts `action` in `tally` as the final outcome for the key of `change`, and saves the key if it is to
    /// be listed later. The first key that makes the command fail is recorded in `refused_key`.
    pub(super) fn settle(&mut self, change: &Change, action: Action) -> Result<(), Error> {
        *self.tally.counts.entry(action).or_default() += 1;
        if self.rules.refuses(change.action, action, change.seen_revision) && self.refused_key.is_none() {
            (self.refused_key, self.refused_by) = (Some(change.key.clone()), change.later.clone());
        }
        let restored = change.restored.clone().filter(|_| action.writes());
        if restored.is_some() {
            *self.tally.partly_undone.get_or_insert(0) += 1;
        }
        let is_listed = match self.rules.basis {
            Basis::Undo(_) => action != Action::Unchanged && (!action.writes() || restored.is_some()),
            Basis::Export => !matches!(action, Action::Unchanged | Action::KeepNew),
            _ => false,
        };
        if self.rules.is_dry_run || !is_listed {
            return Ok(());
        }
        let key = change.key.clone();
        let later = change.later.clone();
        let named = Change { action, key, value: None, current_value: None, later, restored, ..*change };
        self.listed.push(0, &named.into_row())
    }

    /// Ends the writing phase, and discards any changes that were not written. From then on, [`Self::pop`]
    /// returns the keys to list.
    pub(super) fn end_writes(&mut self) -> Result<(), Error> {
        self.changes = std::mem::take(&mut self.listed).finish()?;
        Ok(())
    }

    /// Returns the next change to write. In a dry run, it returns the next key that differs between the
    /// source and the cluster. After `end_writes`, it returns the next key to list.
    pub fn pop(&mut self) -> Result<Option<Change>, Error> {
        Ok(self.changes.pop()?.map(Change::from_row))
    }

    pub fn planned(&self) -> usize {
        self.size.changes
    }

    /// Whether all changes fit into one transaction under a node's default request limits.
    pub fn fits_one_write(&self) -> bool {
        self.size.fits(RequestLimits::default())
    }
}

/// One key's row in the source, and its current row in the cluster.
struct Pair {
    key: Bytes,
    old: Option<KeyValue>,
    now: Option<KeyValue>,
    /// In an undo, these are the key's changes in the undone revisions.
    undone: Option<Undone>,
}

/// Returns the next key to compare, with its old and its current row. For an undo, that is the next key of
/// `last_changes`. Otherwise, it is the lowest remaining key of `old` or `current`.
async fn next_pair(
    old: &mut Rows<'_>,
    current: &mut Rows<'_>,
    last_changes: Option<&mut Spooled>,
) -> Result<Option<Pair>, Error> {
    if let Some(last_changes) = last_changes {
        let Some(mut undone) = last_changes.pop_message::<Undone>()? else { return Ok(None) };
        let key = undone.last.as_ref().expect("an undo covers only keys with a selected change").key.clone();
        let old = match undone.preceding.take() {
            Some(row) => (row.version != 0).then_some(row),
            None => old.seek(&key).await?,
        };
        let now = current.seek(&key).await?;
        return Ok(Some(Pair { key, old, now, undone: Some(undone) }));
    }
    let (old, current) = (old.page().await?, current.page().await?);
    let order = old.front().zip(current.front()).map_or(Ordering::Equal, |(old, now)| old.key.cmp(&now.key));
    let old = if order.is_le() { old.pop_front() } else { None };
    let now = if order.is_ge() { current.pop_front() } else { None };
    let key = old.as_ref().or(now.as_ref()).map(|row| row.key.clone());
    Ok(key.map(|key| Pair { key, old, now, undone: None }))
}
