//! Finds the keys that were deleted in a window of revisions, and the values with which they come back.

use aspen_model::KeyValue;

use crate::error::Error;
use crate::history::Event;
use crate::rows::Rows;
use crate::spool::Spool;

/// The last put and the last delete of each key in the window.
#[derive(Default)]
pub struct Deletions {
    puts: Spool,
    deletes: Spool,
}

impl Deletions {
    /// Takes the changes of each key from old to new.
    pub fn add(&mut self, event: Event) -> Result<(), Error> {
        match event {
            Event::Change { row, .. } if row.version == 0 => self.deletes.push(0, &row),
            Event::Change { row, .. } => self.puts.push(0, &row),
            Event::Start(_) => Ok(()),
        }
    }

    /// The deleted keys that `start` selects, each with the revision of its deletion as `mod_revision`.
    ///
    /// A key that existed at the window's start has the value of that time. A later one can be a step of the deletion, such
    /// as Kubernetes' `deletionTimestamp`.
    pub async fn into_rows(self, mut start: Rows<'_>) -> Result<Rows<'static>, Error> {
        let (mut deletes, mut puts) = (self.deletes.finish()?, Rows::of_spool(self.puts, start.revision())?);
        let mut deleted = Spool::default();
        while let Some(KeyValue { key, mod_revision, .. }) = deletes.pop()? {
            if start.selection.contains(&key) {
                let row = start.seek(&key).await?.or(puts.seek(&key).await?);
                let row = row.ok_or(Error::RevisionsMissing { through: mod_revision.into(), fault: None })?;
                deleted.push(0, &KeyValue { mod_revision, ..row })?;
            }
        }
        Rows::of_spool(deleted, start.revision())
    }
}
