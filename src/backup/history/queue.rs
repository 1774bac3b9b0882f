//! Holds any number of changes until they may be printed.

use super::previous::Change;
use crate::error::Error;
use crate::spool::Spool;

#[derive(Default)]
pub struct Queue {
    changes: Spool,
    count: u64,
}

impl Queue {
    pub fn push(&mut self, change: &Change) -> Result<(), Error> {
        self.count += 1;
        self.changes.push(self.count, &change.to_row())
    }

    /// Passes the changes to `visit` in the order in which they were pushed.
    pub fn list<E: From<Error>>(self, mut visit: impl FnMut(Change) -> Result<(), E>) -> Result<(), E> {
        let mut changes = self.changes.finish()?;
        while let Some(change) = changes.pop_message::<Change>()? {
            visit(change)?;
        }
        Ok(())
    }
}
