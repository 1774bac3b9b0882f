//! Finds the keys that were deleted in a range of revisions, called the window, and the values to restore
//! them with.

use aspen_model::KeyValue;

use crate::error::Error;
use crate::history::Event;
use crate::rows::Rows;
use crate::spool::Spool;

/// Collects all changes in a range of revisions, in order to find the keys that were deleted in that range.
#[derive(Default)]
pub struct Deletions {
    changes: Spool,
}

impl Deletions {
    pub fn add(&mut self, event: Event) -> Result<(), Error> {
        match event {
            Event::Change { row, .. } => self.changes.push_change(&row),
            Event::Start(_) => Ok(()),
        }
    }

    /// Returns the rows that restore the keys that were deleted in the examined range of revisions. `start`
    /// reads the keys as they were at the start of that range. Only keys that `start` selects are returned.
    /// Each row's `mod_revision` is the revision of its deletion.
    ///
    /// A key that existed at the start of the range gets the value that it had then, not its last value. A
    /// later value may already be a step of the deletion, as when Kubernetes sets `deletionTimestamp`.
    ///
    /// Only the outcome of a transaction counts. If a transaction deletes a key and puts it again, the key
    /// was never deleted. If it creates a key and deletes it again, the key never existed.
    pub async fn into_rows(self, mut start: Rows<'_>) -> Result<Rows<'static>, Error> {
        let mut changes = self.changes.finish()?;
        let mut deleted = Spool::default();
        let mut next = changes.pop()?;
        while let Some(key) = next.as_ref().map(|change| change.key.clone()) {
            let is_selected = start.selection.contains(&key);
            let at_start = if is_selected { start.seek(&key).await? } else { None };
            let mut current = at_start.clone();
            while let Some(mut last) = next.take_if(|change| change.key == key) {
                let (mod_revision, begins_with_delete) = (last.mod_revision, last.version == 0);
                next = changes.pop()?;
                while let Some(later) = next.take_if(|it| it.key == key && it.mod_revision == mod_revision) {
                    (last, next) = (later, changes.pop()?);
                }
                match current.take() {
                    _ if !is_selected => {}
                    _ if last.version != 0 => current = Some(last),
                    Some(row) => {
                        deleted.push(0, &KeyValue { mod_revision, ..at_start.clone().unwrap_or(row) })?;
                    }
                    None if begins_with_delete => {
                        return Err(Error::RevisionsMissing { through: mod_revision.into(), fault: None });
                    }
                    None => {}
                }
            }
        }
        Rows::of_spool(deleted, start.revision())
    }
}
