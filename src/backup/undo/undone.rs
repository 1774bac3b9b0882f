//! Finds, for each key, the changes that an undo takes back. An undo by author also finds the write that
//! forbids it. Only the spools do I/O.

use aspen_model::{Author, KeyValue, Revision};
use prost::Message;

use super::revisions::Revisions;
use crate::error::Error;
use crate::history::{ByAuthor, Change, Event};
use crate::selection::Selection;
use crate::spool::{Spool, Spooled};

/// A write that an undo would overwrite. It is a message so that a spool can hold it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LaterWrite {
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    #[prost(bytes = "vec", tag = "2")]
    stored_author: Vec<u8>,
}

impl LaterWrite {
    pub fn new(revision: Revision, author: Option<&Author>) -> Self {
        Self { revision: revision.0, stored_author: author.map(Author::to_bytes).unwrap_or_default() }
    }

    /// Who made the write, if that is known.
    pub fn author(&self) -> Option<Author> {
        Author::from_bytes(&self.stored_author)
    }
}

/// What the changes of one key mean for an undo. A row with version 0 is a delete.
#[derive(prost::Message)]
pub(super) struct Undone {
    /// The change just before the first selected one, if it lies inside the range. The undo restores that
    /// row, and otherwise the row from before the range.
    #[prost(message, optional, tag = "1")]
    pub(super) preceding: Option<KeyValue>,
    /// The last of the selected changes that follow each other directly.
    #[prost(message, optional, tag = "2")]
    pub(super) last: Option<KeyValue>,
    /// The first change after a selected one that is not selected itself.
    #[prost(message, optional, tag = "3")]
    pub(super) later: Option<LaterWrite>,
    /// Whether the key's newest change is a selected one after `later`, and the key then differs from what
    /// the last other write left.
    #[prost(bool, tag = "4")]
    pub(super) has_replaced_other: bool,
}

impl Undone {
    /// Records the key's next change, which the undo takes back. `other` is its newest change that must stay.
    fn add_selected(&mut self, row: KeyValue, other: Option<&KeyValue>) {
        if self.later.is_none() {
            self.last = Some(row);
        } else {
            let state = |row: &KeyValue| (row.version != 0).then(|| (row.value.clone(), row.lease));
            self.has_replaced_other = other.is_some_and(|other| state(other) != state(&row));
        }
    }

    /// Records the key's next change, which must stay.
    fn add_other(&mut self, row: KeyValue, author: Option<&Author>) {
        self.has_replaced_other = false;
        if self.last.is_none() {
            self.preceding = Some(row);
        } else if self.later.is_none() {
            self.later = Some(LaterWrite::new(row.mod_revision.into(), author));
        }
    }

    pub(super) fn pop(spooled: &mut Spooled) -> Result<Option<Self>, Error> {
        Ok(spooled.pop()?.map(|row| Self::decode(row.value).expect("this process has encoded the changes")))
    }
}

/// The keys that an undo covers.
#[derive(Default)]
pub struct LastChanges(pub(super) Spool);

impl LastChanges {
    /// Records a change of an undo that covers all authors, if its key is in `selection`. The changes of one
    /// key must be added oldest first, because each replaces the previous one.
    pub fn add(&mut self, event: Event, selection: &Selection) -> Result<(), Error> {
        match event {
            Event::Change { row, .. } if selection.contains(&row.key) => {
                self.push(&Undone { last: Some(row), ..Undone::default() })
            }
            _ => Ok(()),
        }
    }

    /// Adds a key, unless none of its changes is selected.
    fn push(&mut self, undone: &Undone) -> Result<(), Error> {
        let Some(KeyValue { key, .. }) = &undone.last else { return Ok(()) };
        self.0.push(
            0,
            &KeyValue { key: key.clone(), value: undone.encode_to_vec().into(), ..KeyValue::default() },
        )
    }
}

/// Collects the changes for an undo by author. It needs all changes from the start of the range until now,
/// but the values only inside the range.
pub struct AuthoredChanges {
    revisions: Revisions,
    /// It has seen only the changes inside the range.
    pub by: ByAuthor,
    by_key: Spool,
    count: u64,
}

impl AuthoredChanges {
    pub fn new(revisions: Revisions, by: ByAuthor) -> Self {
        Self { revisions, by, by_key: Spool::default(), count: 0 }
    }

    /// Records a change if its key is in `selection`. The changes of one key must be added oldest first.
    pub fn add(&mut self, event: Event, selection: &Selection) -> Result<(), Error> {
        let Event::Change { mut row, author, .. } = event else { return Ok(()) };
        if !selection.contains(&row.key) {
            return Ok(());
        }
        if Revision::from(row.mod_revision) <= self.revisions.last {
            self.by.add(row.mod_revision.into(), author.as_ref());
        } else {
            row.value.clear();
        }
        self.count += 1;
        self.by_key.push_change(&Change::new(row, None, author.as_ref()).to_row(), self.count)
    }

    /// Returns the keys that `author` has changed inside the range.
    pub fn of(self, author: &Author) -> Result<LastChanges, Error> {
        let mut changes = self.by_key.finish()?;
        let mut keys = LastChanges::default();
        let mut next = Change::pop(&mut changes)?;
        while let Some(key) = next.as_ref().map(|change| change.row.key.clone()) {
            let mut undone = Undone::default();
            let mut other: Option<KeyValue> = None;
            while let Some(change) = next.take_if(|change| change.row.key == key) {
                let writer = change.author();
                let is_inside = Revision::from(change.row.mod_revision) <= self.revisions.last;
                if is_inside && writer.as_ref() == Some(author) {
                    undone.add_selected(change.row, other.as_ref());
                } else {
                    other = Some(change.row.clone());
                    undone.add_other(change.row, writer.as_ref());
                }
                next = Change::pop(&mut changes)?;
            }
            keys.push(&undone)?;
        }
        Ok(keys)
    }
}

#[cfg(test)]
mod tests;
