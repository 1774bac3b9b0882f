//! Finds, for each key, the changes that an undo takes back. An undo by author also finds the write that
//! forbids it. Only the spools do I/O.
//!
//! A *run* is a sequence of selected changes of one key, with no other change between them. If the key
//! expires right after a run, the expiry belongs to that run, because the run has left the key on that lease.

use aspen_model::{Author, AuthorKind, KeyValue, Revision};
use prost::Message;

use super::revisions::Revisions;
use crate::error::Error;
use crate::history::{ByAuthor, Change, Event};
use crate::selection::Selection;
use crate::spool::Spool;

/// A write that an undo leaves in place, or returns a key to. It is a message so that a spool can hold it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PastWrite {
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    #[prost(bytes = "vec", tag = "2")]
    stored_author: Vec<u8>,
}

impl PastWrite {
    pub fn new(revision: Revision, author: Option<&Author>) -> Self {
        Self { revision: revision.0, stored_author: author.map(Author::to_bytes).unwrap_or_default() }
    }

    fn of(change: &Change) -> Self {
        Self::new(change.row.mod_revision.into(), change.author().as_ref())
    }

    /// Who made the write, if that is known.
    pub fn author(&self) -> Option<Author> {
        Author::from_bytes(&self.stored_author)
    }
}

/// Which of an author's changes of one key an undo takes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// All of them, or none if someone else has written the key after the first.
    AllOrNone,
    /// The last run, unless someone else has written the key after it.
    LastRun,
}

/// What the changes of one key mean for an undo. A row with version 0 is a delete.
#[derive(prost::Message)]
pub(super) struct Undone {
    /// The change just before the run, if it lies inside the range. The undo restores that
    /// row, and otherwise the row from before the range.
    #[prost(message, optional, tag = "1")]
    pub(super) preceding: Option<KeyValue>,
    /// The last change of the run.
    #[prost(message, optional, tag = "2")]
    pub(super) last: Option<KeyValue>,
    /// The change after the run that forbids the undo.
    #[prost(message, optional, tag = "3")]
    pub(super) later: Option<PastWrite>,
    /// The newest write of someone else that lies inside the range and after a selected change. It is set
    /// only if the author has written the key last, whether inside the range or after it.
    #[prost(message, optional, tag = "4")]
    pub(super) replaced: Option<KeyValue>,
    /// The write of `preceding`, if an earlier run lies before it. The key is then only partly undone.
    #[prost(message, optional, tag = "5")]
    pub(super) restored: Option<PastWrite>,
}

impl Undone {
    /// Forgets the runs so far, in order to take back only the one that follows the change `other`.
    fn after(other: &Change) -> Self {
        Self { preceding: Some(other.row.clone()), restored: Some(PastWrite::of(other)), ..Self::default() }
    }

    /// Records the key's next change, which the undo takes back.
    fn add_selected(&mut self, row: KeyValue) {
        if self.later.is_none() {
            self.last = Some(row);
        }
    }

    /// Records the key's next change, which must stay.
    fn add_other(&mut self, change: &Change) {
        if self.last.is_none() {
            self.preceding = Some(change.row.clone());
        } else if self.later.is_none() {
            self.later = Some(PastWrite::of(change));
        }
    }

    /// Records that the author has written the key last, with the write `own`. If that lies after the
    /// revision `end` of the range, it is named as the later write. Otherwise a key that holds the author's
    /// value would be listed under another's name.
    fn end_with_own(&mut self, own: PastWrite, other: Option<Change>, end: Revision) {
        let Some(later) = &mut self.later else { return };
        if Revision(own.revision) > end && later.author() != own.author() {
            *later = own;
        }
        self.replaced = other.map(|other| other.row);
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
}

impl AuthoredChanges {
    pub fn new(revisions: Revisions, by: ByAuthor) -> Self {
        Self { revisions, by, by_key: Spool::default() }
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
        self.by_key.push_change(&Change::new(row, None, author.as_ref()).to_row())
    }

    /// Returns the keys that `author` has changed inside the range.
    pub fn of(self, author: &Author, extent: Extent) -> Result<LastChanges, Error> {
        let mut changes = self.by_key.finish()?;
        let mut keys = LastChanges::default();
        let mut next = changes.pop_message::<Change>()?;
        while let Some(key) = next.as_ref().map(|change| change.row.key.clone()) {
            let mut undone = Undone::default();
            // The newest write of someone else that lies inside the range and after a selected change.
            let mut other: Option<Change> = None;
            // The key's newest write, if it is the author's. An expiry counts as a part of that write.
            let mut own = None;
            let mut is_in_run = false;
            while let Some(change) = next.take_if(|change| change.row.key == key) {
                let writer = change.author();
                let is_inside = Revision::from(change.row.mod_revision) <= self.revisions.last;
                let is_expiry = writer.as_ref().is_some_and(|writer| writer.kind == AuthorKind::Expiry);
                let is_own = writer.as_ref() == Some(author);
                if is_own || !is_expiry {
                    own = is_own.then(|| PastWrite::of(&change));
                }
                is_in_run = (is_inside && is_own) || (is_in_run && is_expiry);
                if is_in_run {
                    if let (Extent::LastRun, Some(other), Some(_)) = (extent, &other, &undone.later) {
                        undone = Undone::after(other);
                    }
                    undone.add_selected(change.row);
                } else {
                    undone.add_other(&change);
                    if is_inside && undone.last.is_some() {
                        other = Some(change);
                    }
                }
                next = changes.pop_message()?;
            }
            if let Some(own) = own {
                undone.end_with_own(own, other, self.revisions.last);
            }
            keys.push(&undone)?;
        }
        Ok(keys)
    }
}

#[cfg(test)]
mod tests;
