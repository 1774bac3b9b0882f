//! Compares the old keys with the current ones, and decides what happens to each key. It writes nothing.

use std::cmp::Ordering;

use aspen_backup::rows::{ClusterKeys, OldKeys};
use aspen_client::KvClient;
use aspen_model::{KeyValue, Revision};
use bytes::Bytes;
use indicatif::ProgressBar;
use serde::Serialize;

use super::leases::Leases;
use crate::args::RestoreArgs;
use crate::error::CliError;

/// What happens to a key. The names are in the JSON output, so they must stay stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    Create,
    Overwrite,
    Delete,
    /// It has its old value and lease.
    Unchanged,
    /// `--replace` would overwrite it.
    KeepChanged,
    /// `--replace` would delete it.
    KeepNew,
    LeaseEnded,
    /// A client wrote it during the restore.
    Conflict,
    /// It does not fit into one write.
    TooLarge,
}

impl Action {
    pub(super) fn writes(self) -> bool {
        matches!(self, Self::Create | Self::Overwrite | Self::Delete)
    }
}

/// One key, with the value and the lease to restore.
pub(super) struct Change {
    pub(super) action: Action,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    pub(super) lease: i64,
    /// The revision of the key's last change when it was compared; 0 if it was missing.
    pub(super) seen_revision: i64,
}

pub(super) struct Comparison<'c> {
    client: &'c KvClient,
    old: OldKeys<'c>,
    current: ClusterKeys<'c>,
    leases: Leases,
    replaces: bool,
    progress: ProgressBar,
}

impl<'c> Comparison<'c> {
    pub(super) fn new(
        client: &'c KvClient,
        old: OldKeys<'c>,
        current: ClusterKeys<'c>,
        args: &RestoreArgs,
        progress: ProgressBar,
    ) -> Self {
        Self { client, old, current, leases: Leases::Unknown, replaces: args.replace, progress }
    }

    /// The next key that either side has.
    pub(super) async fn next(&mut self) -> Result<Option<Change>, CliError> {
        let (old, current) = self.next_pair().await?;
        let seen_revision = current.as_ref().map_or(0, |current| current.mod_revision);
        let (mut action, KeyValue { key, value, lease, .. }) = match (old, current) {
            (None, None) => return Ok(None),
            (Some(old), None) => (Action::Create, old),
            (Some(old), Some(now)) if old.value == now.value && old.lease == now.lease => {
                (Action::Unchanged, old)
            }
            (Some(old), Some(_)) if self.replaces => (Action::Overwrite, old),
            (Some(old), Some(_)) => (Action::KeepChanged, old),
            (None, Some(now)) if self.replaces => {
                (Action::Delete, KeyValue { key: now.key, ..KeyValue::default() })
            }
            (None, Some(now)) => (Action::KeepNew, now),
        };
        if action.writes() && Revision::from(seen_revision) > self.current.first_revision() {
            action = Action::Conflict;
        } else if action.writes() && self.leases.has_ended(self.client, lease).await? {
            action = Action::LeaseEnded;
        }
        self.progress.inc(1);
        Ok(Some(Change { action, key, value, lease, seen_revision }))
    }

    /// The old and the current version of the lowest remaining key.
    async fn next_pair(&mut self) -> Result<(Option<KeyValue>, Option<KeyValue>), CliError> {
        let old = self.old.page(|skipped| self.progress.inc(skipped)).await?;
        let current = self.current.page().await?;
        let order =
            old.front().zip(current.front()).map_or(Ordering::Equal, |(old, now)| old.key.cmp(&now.key));
        let old = if order.is_le() { old.pop_front() } else { None };
        Ok((old, if order.is_ge() { current.pop_front() } else { None }))
    }
}
