//! Keeps the history readable for replies that are being sent.
//!
//! Tables that a reader holds keep their layers in memory and their pages from being reused. A slow client must not cause
//! that, so each checkpoint moves all views to the newest tables, where older revisions are read from the history. Only
//! a view whose revision was compacted meanwhile stays where it is.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use aspen_model::Revision;

use crate::mvcc::tables::Tables;
use crate::runtime;

/// Tables that hold the history from some revision on. A clone is the same view.
#[derive(Clone)]
pub struct View(Arc<Held>);

struct Held {
    /// `None` only while the view is being dropped.
    tables: Mutex<Option<Tables>>,
    oldest: Revision,
}

/// All views of a store.
#[derive(Default)]
pub(super) struct Views(Mutex<Vec<Weak<Held>>>);

impl View {
    pub(crate) fn tables(&self) -> Tables {
        lock(&self.0.tables).clone().expect("a view has tables")
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        // The tables may hold the last reference to a replaced file, and closing that file blocks on the
        // disk.
        let tables = lock(&self.tables).take();
        runtime::hand_off(move || drop(tables));
    }
}

impl Views {
    /// A view of tables in which the revision `oldest` is not compacted.
    pub(super) fn open(&self, tables: Tables, oldest: Revision) -> View {
        let held = Arc::new(Held { tables: Mutex::new(Some(tables)), oldest });
        let mut all = lock(&self.0);
        // Dropped views are removed before the list would have to grow.
        if all.len() == all.capacity() {
            all.retain(|held| held.strong_count() > 0);
        }
        all.push(Arc::downgrade(&held));
        View(held)
    }

    /// The views that are open. The tables for [`move_to`] must be taken after this, so that they are newer than all of these.
    pub(super) fn all(&self) -> Vec<View> {
        lock(&self.0).iter().filter_map(Weak::upgrade).map(View).collect()
    }
}

/// Switches each view to `tables`, unless the view needs a revision before `compacted`.
pub(super) fn move_to(views: &[View], tables: &Tables, compacted: Revision) {
    for View(held) in views.iter().filter(|View(held)| compacted <= held.oldest) {
        let old = lock(&held.tables).replace(tables.clone());
        drop(old);
    }
}

/// Ignores poisoning, because no code panics under these locks.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
