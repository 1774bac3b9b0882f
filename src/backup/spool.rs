//! Collects rows in any order, and returns them sorted. If the rows do not fit into memory, they are kept in
//! encrypted temporary files.

use std::collections::BTreeMap;

use aspen_model::KeyValue;
use aspen_model::limits::REQUEST_CEILING_BYTES;
use prost::Message;

use crate::error::Error;
use crate::scratch::Scratch;
use crate::sort::{ENTRY_OVERHEAD_BYTES, Sorted, Sorter};

/// Maximum size of the rows that are kept in memory before they move to temporary files. It exceeds the
/// largest request size. A restore that fits into one write under the default request limits stays below
/// this, and needs no temporary file.
const SPOOL_MEMORY_MAX_BYTES: usize = 16 * 1024 * 1024;

const _: () = assert!(REQUEST_CEILING_BYTES < SPOOL_MEMORY_MAX_BYTES);

#[derive(Default)]
pub(crate) struct Spool {
    /// The encoded rows, by their sort keys. Encoding copies each row. That is intended: the original row is
    /// a slice of a whole page of rows, and would keep that page in memory.
    memory: BTreeMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
    /// How many rows `push_change` has added.
    added: u64,
    files: Option<(Scratch, Sorter)>,
}

impl Spool {
    /// Adds a row. Rows are returned in the order of `rank`, and then of their keys. A row replaces an
    /// earlier row with the same rank and key.
    pub(crate) fn push(&mut self, rank: u64, row: &KeyValue) -> Result<(), Error> {
        self.insert([&rank.to_be_bytes(), &row.key[..]].concat(), row.encode_to_vec())
    }

    /// Adds a row, like [`Self::push`]. Rows added this way are returned in order of key, then of revision,
    /// and then of their arrival, which orders a key's changes within one revision.
    pub(crate) fn push_change(&mut self, row: &KeyValue) -> Result<(), Error> {
        self.added += 1;
        // Encode the key so that it sorts before every longer key that begins with it, whatever revision is
        // appended. Each zero byte becomes `0, 1`, and `0, 0` ends the key.
        let escaped = Vec::from_iter(row.key.split(|byte| *byte == 0)).join(&[0, 1][..]);
        let order =
            [&escaped[..], &[0, 0], &row.mod_revision.to_be_bytes(), &self.added.to_be_bytes()].concat();
        self.insert(order, row.encode_to_vec())
    }

    fn insert(&mut self, order: Vec<u8>, row: Vec<u8>) -> Result<(), Error> {
        if let Some((scratch, sorter)) = &mut self.files {
            return sorter.push(&order, row).map_err(|error| scratch.failed(error));
        }
        self.bytes += order.len() + row.len() + ENTRY_OVERHEAD_BYTES;
        self.memory.insert(order, row);
        if self.bytes > SPOOL_MEMORY_MAX_BYTES {
            let scratch = Scratch::encrypted()?;
            let mut sorter = Sorter::new(scratch.clone(), SPOOL_MEMORY_MAX_BYTES);
            for (order, row) in std::mem::take(&mut self.memory) {
                sorter.push(&order, row).map_err(|error| scratch.failed(error))?;
            }
            self.files = Some((scratch, sorter));
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<Spooled, Error> {
        let Some((scratch, sorter)) = self.files else { return Ok(Spooled::Memory(self.memory)) };
        let sorted = sorter.finish().map_err(|error| scratch.failed(error))?;
        Ok(Spooled::Files(scratch, sorted))
    }
}

pub(crate) enum Spooled {
    Memory(BTreeMap<Vec<u8>, Vec<u8>>),
    Files(Scratch, Sorted),
}

impl Spooled {
    pub(crate) fn pop(&mut self) -> Result<Option<KeyValue>, Error> {
        let next = match self {
            Self::Memory(rows) => rows.pop_first(),
            Self::Files(scratch, sorted) => sorted.pop().map_err(|error| scratch.failed(error))?,
        };
        Ok(next.map(|(_, row)| KeyValue::decode(&row[..]).expect("this process has encoded the row")))
    }

    /// Removes the next row, and decodes the message that was pushed as its value.
    pub(crate) fn pop_message<M: Message + Default>(&mut self) -> Result<Option<M>, Error> {
        Ok(self.pop()?.map(|row| M::decode(row.value).expect("this process has encoded the message")))
    }
}
