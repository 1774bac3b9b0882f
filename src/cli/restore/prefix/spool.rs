//! Holds the changes between the comparison and the writes: the first in memory, and the rest in an encrypted temporary file.
//!
//! Only this process reads the file. A row is three numbers (whether it deletes, the lease and the seen revision) and the value.

use std::collections::VecDeque;

use aspen_backup::scratch::{RunReader, RunWriter, Scratch};
use aspen_model::limits::{REQUEST_CEILING_BYTES, RequestLimits};
use bytes::{Buf, Bytes};

use super::comparison::{Action, Change};
use crate::error::CliError;

/// Bytes that stay in memory, so that a restore of one write needs no disk.
const SPOOL_MEMORY_MAX_BYTES: usize = 16 * 1024 * 1024;

/// Bytes of one comparison and one operation in a transaction at most, beside keys and value.
const CHANGE_OVERHEAD_BYTES: usize = 64;

const _: () = assert!(REQUEST_CEILING_BYTES < SPOOL_MEMORY_MAX_BYTES);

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

#[derive(Default)]
pub(super) struct Spool {
    /// Copies of keys and rows. A [`Change`] would keep its whole chunk of the backup in memory.
    first: VecDeque<(Vec<u8>, Vec<u8>)>,
    rest: Option<(Scratch, RunWriter)>,
    size: Size,
}

impl Spool {
    pub(super) fn size(&self) -> Size {
        self.size
    }

    /// Adds a change that writes.
    pub(super) fn push(&mut self, change: &Change) -> Result<(), CliError> {
        let Change { action, key, value, lease, seen_revision } = change;
        let numbers = [i64::from(*action == Action::Delete), *lease, *seen_revision].map(i64::to_be_bytes);
        let row = [numbers.as_flattened(), &value[..]].concat();
        self.size = self.size.with(change);
        if self.size.bytes > SPOOL_MEMORY_MAX_BYTES && self.rest.is_none() {
            let scratch = Scratch::encrypted()?;
            let file = scratch.create().map_err(|error| scratch.failed(error))?;
            self.rest = Some((scratch, file));
        }
        match &mut self.rest {
            Some((scratch, file)) => file.push(key, &row).map_err(|error| scratch.failed(error))?,
            None => self.first.push_back((key.to_vec(), row)),
        }
        Ok(())
    }

    pub(super) fn into_reader(self) -> Result<SpoolReader, CliError> {
        let Some((scratch, file)) = self.rest else {
            return Ok(SpoolReader { first: self.first, rest: None });
        };
        let file = file.finish().and_then(|run| run.open()).map_err(|error| scratch.failed(error))?;
        Ok(SpoolReader { first: self.first, rest: Some((scratch, file)) })
    }
}

/// Returns the changes in the order in which they were added.
pub(super) struct SpoolReader {
    first: VecDeque<(Vec<u8>, Vec<u8>)>,
    rest: Option<(Scratch, RunReader)>,
}

impl SpoolReader {
    pub(super) fn pop(&mut self) -> Result<Option<Change>, CliError> {
        let next = match (self.first.pop_front(), &mut self.rest) {
            (None, Some((scratch, file))) => file.pop().map_err(|error| scratch.failed(error))?,
            (next, _) => next,
        };
        Ok(next.map(|(key, row)| decode(key.into(), row.into())))
    }
}

fn decode(key: Bytes, mut row: Bytes) -> Change {
    let (deletes, lease, seen_revision) = (row.get_i64(), row.get_i64(), row.get_i64());
    let action = match (deletes, seen_revision) {
        (0, 0) => Action::Create,
        (0, _) => Action::Overwrite,
        _ => Action::Delete,
    };
    Change { action, key, value: row, lease, seen_revision }
}
