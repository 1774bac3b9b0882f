//! Finds the keys that were deleted in a window of revisions, and the values with which they come back.

use aspen_model::KeyValue;

use crate::error::Error;
use crate::history::Event;
use crate::rows::Rows;
use crate::spool::Spool;

/// The changes in the window.
#[derive(Default)]
pub struct Deletions(Spool);

impl Deletions {
    pub fn add(&mut self, event: Event) -> Result<(), Error> {
        match event {
            Event::Change { row, .. } => self.0.push_change(&row),
            Event::Start(_) => Ok(()),
        }
    }

    /// The deleted keys that `start` selects, each with the revision of its deletion as `mod_revision`.
    ///
    /// A key that existed at the window's start has the value of that time. A later one can be a step of the deletion, such
    /// as Kubernetes' `deletionTimestamp`.
    pub async fn into_rows(self, mut start: Rows<'_>) -> Result<Rows<'static>, Error> {
        let (mut changes, mut deleted) = (self.0.finish()?, Spool::default());
        let (mut at_start, mut last_put) = (None, None);
        while let Some(change) = changes.pop()? {
            let (is_same, mod_revision) = (|row: &KeyValue| row.key == change.key, change.mod_revision);
            if change.version != 0 {
                last_put = Some(change);
            } else if start.selection.contains(&change.key) {
                at_start = start.seek(&change.key).await?.or(at_start.filter(is_same));
                let row = at_start.clone().or(last_put.take().filter(is_same));
                let row = row.ok_or(Error::RevisionsMissing { through: mod_revision.into(), fault: None })?;
                deleted.push(0, &KeyValue { mod_revision, ..row })?;
            }
        }
        Rows::of_spool(deleted, start.revision())
    }
}
