//! Checks whether another node's log entry is also part of this node's history (ADR 0064).
//!
//! Log IDs alone cannot show that, because a leader whose disk was rolled back can reuse them for other
//! entries. So this module also compares lineages. A lineage is a running hash of all entries, which the
//! state keeps.
//!
//! # Invariants
//!
//! - Each `Position` and each `Relation` is based on a single version of the log. Computing one fails if
//!   entries are truncated or purged while they are being read.
//! - [`Relation::Twin`] is returned only if the two nodes have different hashes for the same log ID.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use aspen_model::limits;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

pub use crate::mvcc::lineage::Anchor;
use crate::mvcc::lineage::{Applied, Fingerprint};
use crate::state::StateReader;
use crate::types::LogId;
use crate::wal::{DiskLogReader, Slot};

/// The capacity of the cache of running hashes. A running hash covers all log entries up to one index.
/// Several are cached, because each lagging member's history is compared at that member's own index.
const REMEMBERED_MAX_COUNT: usize = 64;

/// The most entries that `LogLineage::tail` returns for comparison with another node's history. It returns
/// one for each leader that wrote uncommitted entries in this log, starting with the most recent leader.
const TAIL_LEADERS_MAX_COUNT: usize = 16;

/// A log entry's ID, with hashes that identify the history up to that entry. It is sent between nodes, so its
/// encoding must stay stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The log entry's ID.
    pub log_id: LogId,
    /// The running hash of all entries up to this one, and the latest anchor at or before this entry. An
    /// anchor records the log ID and running hash of a leader's first entry or first request. The field is
    /// `None` if the hash is unknown, for example below cluster version 5.
    pub lineage: Option<(u64, Anchor)>,
}

impl From<LogId> for Position {
    fn from(log_id: LogId) -> Self {
        Self { log_id, lineage: None }
    }
}

/// Whether a node's history contains a given entry of another node. It is sent between nodes, so its encoding
/// must stay stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    /// The history has the entry. If that index was already purged from the log, this means only that two
    /// weaker checks found no conflict. They compare the order of log IDs, and the hashes that the state
    /// keeps for each leader's first entries (anchors).
    Contains,
    /// The history ends before the entry, or has another ID at its index.
    Lacks,
    /// The history has an entry with the same log ID, but the hash of all entries up to it differs. So the
    /// two histories have diverged.
    Twin,
}

impl Applied {
    fn anchor_at(&self, index: u64) -> Option<Anchor> {
        self.anchors.iter().rev().find(|anchor| anchor.log_id.index <= index).copied()
    }

    /// Decides whether this node's history contains `other`, another node's entry, if this node has already
    /// purged that index from its log. `later` is an entry of this node at or after that index.
    ///
    /// It compares each node's latest anchor at or before the index. An anchor is the log ID and running hash
    /// of one of a leader's first entries. The result is:
    ///
    /// - `Lacks` if the anchors have different log IDs.
    /// - `Twin` if only their hashes differ.
    /// - Otherwise `Lacks` if `other` has a greater log ID than `later`, and `Contains` if not.
    fn relation_to_purged(&self, other: &Position, later: LogId) -> Relation {
        let anchors = self.anchor_at(other.log_id.index).zip(other.lineage.map(|(_, anchor)| anchor));
        match anchors {
            Some((own, other)) if own.log_id != other.log_id => Relation::Lacks,
            Some((own, other)) if own.hash != other.hash => Relation::Twin,
            _ if other.log_id > later => Relation::Lacks,
            _ => Relation::Contains,
        }
    }
}

/// Compares other nodes' entries with this node's history, which consists of its log and its state. Clones
/// share both.
#[derive(Clone)]
pub struct LogLineage {
    log: DiskLogReader,
    state: StateReader,
    /// Caches, by log index, the running hash of all entries up to that index. The lock is held while a
    /// missing hash is computed from the log, which may take seconds.
    remembered: Arc<Mutex<BTreeMap<u64, u64>>>,
}

impl LogLineage {
    /// Creates a `LogLineage` that reads this node's history from `log` and `state`. Its cache of hashes
    /// starts empty.
    pub fn new(log: DiskLogReader, state: StateReader) -> Self {
        Self { log, state, remembered: Arc::default() }
    }

    /// Returns the last entry that this node both has and knows to be committed. That is the later of
    /// `applied` and the log's last known committed ID. The committed ID is ignored if this node's log does
    /// not extend that far yet.
    pub fn committed(&self, applied: Option<LogId>) -> Option<LogId> {
        self.log.committed().filter(|committed| self.log_reaches(*committed)).max(applied)
    }

    /// Returns the position of one of this node's entries: its ID, and the running hash of all entries up to
    /// it. The hash may be missing, for example if the entry is purged.
    ///
    /// # Errors
    ///
    /// If the log or the state cannot be read, or the log has changed meanwhile.
    pub async fn position(&self, log_id: LogId) -> io::Result<Position> {
        let truncations = self.log.truncations();
        let applied = self.state.lineage().await?;
        let is_logged =
            applied.last == Some(log_id) || self.log.slot(log_id.index).await? == Slot::Entry(log_id);
        let lineage = if is_logged { self.lineage_at(log_id.index, &applied).await? } else { None };
        self.ensure_untruncated(truncations)?;
        Ok(Position { log_id, lineage })
    }

    /// Determines whether this node's history contains `other`, an entry of another node.
    ///
    /// # Errors
    ///
    /// Those of [`Self::position`].
    pub async fn relation(&self, other: &Position) -> io::Result<Relation> {
        let truncations = self.log.truncations();
        let index = other.log_id.index;
        let applied = self.state.lineage().await?;
        let slot = match applied.last {
            Some(last) if last.index == index => Slot::Entry(last),
            // The state is ahead of the log, so the log's entry at this index may be outdated and is ignored.
            // This happens while a snapshot is installed, which replaces the state first and purges the log
            // afterwards.
            Some(last) if last.index > index && !self.log_reaches(last) => Slot::Before(last),
            _ => self.log.slot(index).await?,
        };
        let relation = match (slot, other.lineage) {
            (Slot::Entry(own), _) if own != other.log_id => Relation::Lacks,
            (Slot::Entry(_), None) => Relation::Contains,
            (Slot::Entry(_), Some((hash, _))) => match self.lineage_at(index, &applied).await? {
                Some((own, _)) if own != hash => Relation::Twin,
                _ => Relation::Contains,
            },
            (Slot::Before(later), _) => applied.relation_to_purged(other, later),
            (Slot::Beyond, _) => Relation::Lacks,
        };
        self.ensure_untruncated(truncations)?;
        Ok(relation)
    }

    /// Returns the position of each leader's last entry among the log entries after `committed`. The
    /// positions are ordered newest first, and limited to `TAIL_LEADERS_MAX_COUNT`.
    ///
    /// # Errors
    ///
    /// Those of [`Self::position`].
    pub async fn tail(&self, committed: LogId) -> io::Result<Vec<Position>> {
        let mut tail = Vec::new();
        let mut last = self.log.last();
        while let Some(log_id) = last.filter(|last| last.index > committed.index)
            && tail.len() < TAIL_LEADERS_MAX_COUNT
        {
            tail.push(self.position(log_id).await?);
            if log_id.leader_id == committed.leader_id {
                break;
            }
            last = self.last_up_to(LogId { index: 0, ..log_id }).await?;
        }
        Ok(tail)
    }

    /// Finds the last log entry whose ID is at most `limit`. Returns `None` if there is no such entry, or if
    /// it was purged.
    ///
    /// # Errors
    ///
    /// If the log cannot be read.
    pub async fn last_up_to(&self, limit: LogId) -> io::Result<Option<LogId>> {
        let (mut from, mut to) = (0, self.log.last().map_or(0, |last| last.index + 1));
        let mut found = None;
        while from < to {
            let middle = from.midpoint(to);
            match self.log.slot(middle).await? {
                Slot::Entry(log_id) if log_id <= limit => (found, from) = (Some(log_id), middle + 1),
                Slot::Before(purged) => from = purged.index,
                Slot::Entry(_) | Slot::Beyond => to = middle,
            }
        }
        Ok(found)
    }

    async fn lineage_at(&self, index: u64, applied: &Applied) -> io::Result<Option<(u64, Anchor)>> {
        let Some((last, mut lineage)) = applied.last.zip(applied.lineage) else { return Ok(None) };
        if index >= last.index {
            self.visit(last.index + 1..=index, |entry| lineage = lineage.then(entry)).await?;
            return Ok(Some((lineage.hash, lineage.anchor)));
        }
        let Some(anchor) = applied.anchor_at(index) else { return Ok(None) };
        // The hash is computed in its own task, so that it is cached for the next call even if this caller
        // gives up.
        let history = self.clone();
        let newest = (last.index, lineage.hash);
        let hash = tokio::spawn(async move { history.applied_hash(index, newest).await });
        Ok(Some((hash.await.map_err(|error| io::Error::other(error.to_string()))??, anchor)))
    }

    /// Computes and caches the running hash of all entries up to `index`, which is already applied. It starts
    /// from the nearest known hash, and adds or subtracts the entries in between. Known hashes are the cached
    /// ones and `newest`, the last applied index with its hash.
    async fn applied_hash(&self, index: u64, newest: (u64, u64)) -> io::Result<u64> {
        let mut remembered = self.remembered.lock().await;
        let purged = self.log.purged_index();
        remembered.retain(|known, _| Some(*known) > purged);
        let known = remembered.iter().map(|(index, hash)| (*index, *hash)).chain([newest]);
        let (nearest, hash) = known.min_by_key(|(known, _)| known.abs_diff(index)).unwrap_or(newest);
        let mut between = 0_u64;
        let entries = nearest.min(index) + 1..=nearest.max(index);
        self.visit(entries, |entry| between = between.wrapping_add(entry.hash)).await?;
        let hash = if nearest < index { hash.wrapping_add(between) } else { hash.wrapping_sub(between) };
        if remembered.len() >= REMEMBERED_MAX_COUNT {
            remembered.pop_first();
        }
        remembered.insert(index, hash);
        Ok(hash)
    }

    async fn visit(&self, indexes: RangeInclusive<u64>, mut each: impl FnMut(Fingerprint)) -> io::Result<()> {
        let (mut next, last) = indexes.into_inner();
        while next <= last {
            let entries = self.log.read(next..last + 1, limits::APPEND_BATCH_MAX_BYTES).await?;
            if entries.first().is_none_or(|first| first.log_id.index != next) {
                return Err(changed());
            }
            entries.iter().map(Fingerprint::of).for_each(&mut each);
            next += entries.len() as u64;
        }
        Ok(())
    }

    fn log_reaches(&self, log_id: LogId) -> bool {
        self.log.last().is_some_and(|last| last >= log_id && last.index >= log_id.index)
    }

    fn ensure_untruncated(&self, truncations: u64) -> io::Result<()> {
        if self.log.truncations() == truncations { Ok(()) } else { Err(changed()) }
    }
}

fn changed() -> io::Error {
    io::Error::new(io::ErrorKind::Interrupted, "the log has changed while it was compared")
}
