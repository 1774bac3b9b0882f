//! Compares the old keys with the current ones, and collects the changes in the order of their writes. It writes nothing.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use aspen_client::KvClient;
use aspen_model::limits::RequestLimits;
use aspen_model::{KeyValue, Revision};
use bytes::Bytes;

use super::leases::Leases;
use super::rules::{Action, Basis, Rules};
use crate::error::Error;
use crate::progress::key_counter;
use crate::rows::Rows;
use crate::selection::Selector;
use crate::spool::{Spool, Spooled};

/// Bytes of one comparison and one operation in a transaction at most, beside keys and value.
const CHANGE_OVERHEAD_BYTES: usize = 64;

/// One key, with the value and the lease to restore.
pub struct Change {
    pub action: Action,
    pub key: Bytes,
    pub(super) value: Bytes,
    /// In a dry run, this is the lease that the key has now.
    pub lease: i64,
    /// The revision of the key's last change when it was compared; 0 if it was missing.
    pub(super) seen_revision: i64,
}

impl Change {
    /// In the spool, the action takes the place of the version.
    fn into_row(self) -> KeyValue {
        let Self { action, key, value, lease, seen_revision } = self;
        KeyValue {
            key,
            value,
            lease,
            mod_revision: seen_revision,
            version: action as i64,
            create_revision: 0,
        }
    }

    fn from_row(KeyValue { key, value, lease, mod_revision, version, .. }: KeyValue) -> Self {
        let action = Action::ALL.into_iter().find(|action| *action as i64 == version);
        Self {
            action: action.expect("all actions are listed"),
            key,
            value,
            lease,
            seen_revision: mod_revision,
        }
    }
}

/// The size of a transaction with some changes.
#[derive(Clone, Copy, Default)]
pub(super) struct Size {
    pub(super) changes: usize,
    pub(super) bytes: usize,
}

impl Size {
    pub(super) fn with(self, change: &Change) -> Self {
        let bytes = 2 * change.key.len() + change.value.len() + CHANGE_OVERHEAD_BYTES;
        Self { changes: self.changes + 1, bytes: self.bytes.saturating_add(bytes) }
    }

    pub(super) fn fits(self, limits: RequestLimits) -> bool {
        self.changes <= limits.txn_ops_max_count && self.bytes <= limits.request_max_bytes
    }
}

/// What has been done, or what a dry run would do. It is the JSON output, so the names must stay stable.
#[derive(serde::Serialize)]
pub struct Tally {
    /// An export has none.
    pub source_revision: Option<Revision>,
    /// The cluster's revision when the comparison began.
    pub previous_revision: Revision,
    /// The revision of the last write.
    pub revision: Revision,
    pub writes: u64,
    pub counts: BTreeMap<Action, u64>,
    pub granted_leases: u64,
    /// The keys that an import keeps because they have a lease. `counts` has them as `keep_changed` or as `conflict`.
    pub leased_keys: u64,
    /// Whether a selector matches every key, so that `--replace` would be refused.
    #[serde(skip)]
    pub selects_all: bool,
}

impl Tally {
    pub(super) fn count(&mut self, action: Action) {
        *self.counts.entry(action).or_default() += 1;
    }

    pub fn changed(&self) -> u64 {
        self.counts.iter().filter(|(action, _)| action.writes()).map(|(_, count)| count).sum()
    }
}

pub struct Plan {
    pub tally: Tally,
    /// The selectors without a key in the source, which are probably mistyped.
    pub unmatched: Vec<Selector>,
    /// The first changed key that a prefix matches in the middle of a name, and the number of such keys.
    pub neighbours: Option<(Bytes, u64)>,
    pub(super) rules: Rules,
    pub(super) size: Size,
    changes: Spooled,
}

impl Plan {
    /// Reads both sides to their ends.
    pub async fn new(
        client: &KvClient,
        mut old: Rows<'_>,
        mut current: Rows<'_>,
        rules: Rules,
    ) -> Result<Self, Error> {
        let (selection, began) = (current.selection.clone(), current.revision());
        let mut tally = Tally {
            source_revision: (rules.basis != Basis::Export).then_some(old.revision()),
            previous_revision: began,
            revision: began,
            writes: 0,
            counts: Action::ALL.map(|action| (action, 0)).into(),
            granted_leases: 0,
            leased_keys: 0,
            selects_all: selection.selectors.iter().any(Selector::is_blank),
        };
        let (mut unmatched, mut neighbours, mut granted) =
            (selection.selectors.clone(), None, BTreeSet::new());
        let (mut spool, mut size, mut leases) = (Spool::default(), Size::default(), Leases::Unknown);
        old.progress = key_counter("compare");
        current.progress = old.progress.clone();
        while let Some(Pair { key, old, now }) = next_pair(&mut old, &mut current).await? {
            let Some(mut action) = rules.decide(old.as_ref(), now.as_ref(), began) else { continue };
            if old.is_some() || rules.may_empty() {
                unmatched.retain(|selector| !selector.contains(&key));
            }
            let (old, now) = (old.unwrap_or_default(), now.unwrap_or_default());
            tally.leased_keys += u64::from(rules.basis == Basis::Export && now.lease != 0);
            if action.writes()
                && rules.basis != Basis::FullRestore
                && leases.has_ended(client, old.lease).await?
            {
                if !rules.may_grant(&now) {
                    action = Action::LeaseEnded;
                } else if rules.is_dry_run {
                    tally.granted_leases += u64::from(granted.insert(old.lease));
                }
            }
            let rank = rules.rank(&old);
            let change =
                Change { action, key, value: old.value, lease: old.lease, seen_revision: now.mod_revision };
            if action.writes() {
                size = size.with(&change);
                if rules.replaces && selection.is_neighbour(&change.key) {
                    neighbours.get_or_insert((change.key.clone(), 0)).1 += 1;
                }
            }
            if rules.is_dry_run && action != Action::Unchanged {
                tally.count(action);
                spool.push(rank, &Change { value: Bytes::new(), lease: now.lease, ..change }.into_row())?;
            } else if action.writes() {
                spool.push(rank, &change.into_row())?;
            } else {
                tally.count(action);
            }
        }
        Ok(Self { tally, unmatched, neighbours, rules, size, changes: spool.finish()? })
    }

    /// The next change to write. A dry run has all keys that differ, without their values.
    pub fn pop(&mut self) -> Result<Option<Change>, Error> {
        Ok(self.changes.pop()?.map(Change::from_row))
    }

    pub fn planned(&self) -> usize {
        self.size.changes
    }

    /// Whether a node with the default limits takes all changes in one write.
    pub fn fits_one_write(&self) -> bool {
        self.size.fits(RequestLimits::default())
    }
}

/// The old and the current row of a key.
struct Pair {
    key: Bytes,
    old: Option<KeyValue>,
    now: Option<KeyValue>,
}

/// Takes the lowest key that either side has.
async fn next_pair(old: &mut Rows<'_>, current: &mut Rows<'_>) -> Result<Option<Pair>, Error> {
    let (old, current) = (old.page().await?, current.page().await?);
    let order = old.front().zip(current.front()).map_or(Ordering::Equal, |(old, now)| old.key.cmp(&now.key));
    let old = if order.is_le() { old.pop_front() } else { None };
    let now = if order.is_ge() { current.pop_front() } else { None };
    let key = old.as_ref().or(now.as_ref()).map(|row| row.key.clone());
    Ok(key.map(|key| Pair { key, old, now }))
}
