//! Finds the value that each change has replaced, for `aspen history --diff`.
//!
//! The changes are sorted by key, joined with an earlier state of the keys, and sorted back. A long history
//! therefore needs neither a read for each change nor memory for each key.

use aspen_model::{Author, KeyValue, Revision};
use bytes::Bytes;
use prost::Message;

use crate::error::Error;
use crate::rows::Rows;
use crate::spool::Spool;

/// A change of one key. It is a message so that a spool can hold it.
#[derive(prost::Message)]
pub struct Change {
    /// The key after the change. Its version is 0 after a delete.
    #[prost(message, required, tag = "1")]
    pub row: KeyValue,
    #[prost(uint64, optional, tag = "2")]
    pub time_ms: Option<u64>,
    #[prost(bool, tag = "3")]
    pub is_previous_known: bool,
    /// The value before the change. It is `None` if the key did not exist, or if the value is not known.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub previous: Option<Bytes>,
    /// The position of the change in the listing.
    #[prost(uint64, tag = "5")]
    number: u64,
    #[prost(bytes = "vec", tag = "6")]
    stored_author: Vec<u8>,
}

impl Change {
    pub fn new(row: KeyValue, time_ms: Option<u64>, author: Option<&Author>) -> Self {
        Self {
            row,
            time_ms,
            stored_author: author.map(Author::to_bytes).unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Who made the change, if that is known.
    pub fn author(&self) -> Option<Author> {
        Author::from_bytes(&self.stored_author)
    }

    pub(crate) fn to_row(&self) -> KeyValue {
        KeyValue { value: self.encode_to_vec().into(), ..self.row.clone() }
    }
}

/// Collects changes, the oldest first, in order to find their previous values.
#[derive(Default)]
pub struct PreviousValues {
    by_key: Spool,
    count: u64,
}

impl PreviousValues {
    pub fn add(&mut self, change: Change) -> Result<(), Error> {
        self.count += 1;
        self.by_key.push_change(&Change { number: self.count, ..change }.to_row())
    }

    /// Passes the changes to `visit` in the order in which they were added.
    ///
    /// `start` has the keys at a revision after which no change is missing. Only the changes after that
    /// revision get a previous value. If `start` is `None`, the changes begin with an empty store.
    pub async fn list<E: From<Error>>(
        self,
        mut start: Option<Rows<'_>>,
        mut visit: impl FnMut(Change) -> Result<(), E>,
    ) -> Result<(), E> {
        let known_after = start.as_ref().map_or(Revision(0), Rows::revision);
        let mut by_key = self.by_key.finish()?;
        let mut in_order = Spool::default();
        let mut last: Option<KeyValue> = None;
        while let Some(mut change) = by_key.pop_message::<Change>()? {
            change.is_previous_known = Revision::from(change.row.mod_revision) > known_after;
            if change.is_previous_known {
                change.previous = match (last.replace(change.row.clone()), &mut start) {
                    (Some(last), _) if last.key == change.row.key => {
                        (last.version != 0).then_some(last.value)
                    }
                    (_, Some(start)) => start.seek(&change.row.key).await?.map(|row| row.value),
                    (_, None) => None,
                };
            }
            in_order.push(change.number, &change.to_row())?;
        }
        let mut in_order = in_order.finish()?;
        while let Some(change) = in_order.pop_message::<Change>()? {
            visit(change)?;
        }
        Ok(())
    }
}
