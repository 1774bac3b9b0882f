//! Keeps a large revision readable for the watches that are sending it, also if a compaction follows at once.
//!
//! # Invariants
//! A revision is retained for `RETAINED_MAX_MS` at most, so a client that stops reading keeps pages from being reused only that long.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use aspen_model::Revision;

use crate::mvcc::tables::Tables;
use crate::state::store::{OpenStore, View};

/// Time for which a revision is retained: enough for a gigabyte on a slow network. Its readers then go on in the newest
/// state, which works unless the revision was compacted.
const RETAINED_MAX_MS: u64 = 120_000;

/// Keeps a revision and the previous values of its keys readable despite a compaction, until a timeout or the last clone's drop.
#[derive(Clone)]
pub(super) struct Retained(Arc<Mutex<Option<View>>>);

impl Retained {
    pub(super) fn new(state: &OpenStore, revision: Revision) -> Self {
        let view = Arc::new(Mutex::new(Some(state.view(Revision(revision.0 - 1)))));
        let unless_released = Arc::downgrade(&view);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(RETAINED_MAX_MS)).await;
            if let Some(view) = unless_released.upgrade() {
                Self(view).view().take();
            }
        });
        Self(view)
    }

    /// Tables that have the revision; `None` once its time is over.
    pub(super) fn tables(&self) -> Option<Tables> {
        self.view().as_ref().map(View::tables)
    }

    fn view(&self) -> MutexGuard<'_, Option<View>> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}

impl PartialEq for Retained {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl fmt::Debug for Retained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Retained")
    }
}
