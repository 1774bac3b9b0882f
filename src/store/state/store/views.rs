//! Views, which keep past revisions readable while a reply or watch events are being sent.
//!
//! The state's tables consist of pages on disk and of in-memory layers of recent changes. A reader that holds
//! an old version of the tables keeps those layers from being freed, and those pages from being reused. To
//! keep a slow client from doing that, each checkpoint switches all views to the newest tables, whose history
//! also has the older revisions. A view keeps its old tables only if its revision was compacted meanwhile.
//!
//! # Invariants
//!
//! One memory limit covers both the layers of the newest tables and the layers that only views keep alive. If
//! that memory is short, the oldest views are closed, so applying an entry never waits for a reader.

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};

use aspen_model::Revision;
use tokio::time::Instant;

use crate::mutex::lock_anyway;
use crate::mvcc::tables::Tables;
use crate::runtime;

/// A reader's handle to the state's tables, which keeps a given revision and all later ones readable. Clones
/// refer to the same view.
#[derive(Clone, derive_more::Debug)]
#[debug("a view from revision {}", _0.oldest)]
pub struct View(Arc<Held>);

struct Held {
    /// The tables that this view reads from, or `None` once the view is closed.
    tables: Mutex<Option<Tables>>,
    oldest: Revision,
    /// After this time, the view is closed if its revision is compacted, even if there is enough memory to
    /// keep its old tables.
    expires_at: Option<Instant>,
}

/// Tracks the store's open views, each of which keeps past revisions readable for one reader.
#[derive(Default)]
pub(super) struct Views {
    /// The open views, the oldest first.
    open: Mutex<Vec<Weak<Held>>>,
    /// The bytes of memory that were kept alive by views alone, as of the last call of [`Self::move_to`].
    retained_bytes: AtomicUsize,
}

impl View {
    /// Returns the view's tables, or `None` if the view was closed. A view is closed only after its revision
    /// was compacted.
    pub(crate) fn tables(&self) -> Option<Tables> {
        lock_anyway(&self.0.tables).clone()
    }

    fn replace(&self, tables: Option<Tables>) {
        let old = std::mem::replace(&mut *lock_anyway(&self.0.tables), tables);
        // Freeing the old tables' in-memory changes takes time, so do it after the lock is released.
        drop(old);
    }
}

impl PartialEq for View {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        // Drop the tables on another thread. They may hold the last reference to a replaced state file, and
        // closing that file blocks on the disk.
        let tables = lock_anyway(&self.tables).take();
        runtime::hand_off(move || drop(tables));
    }
}

impl Views {
    /// Opens a view that keeps the revisions from `oldest` on readable. `oldest` must not be compacted in
    /// `tables`.
    pub(super) fn open(&self, tables: Tables, oldest: Revision, expires_at: Option<Instant>) -> View {
        let held = Arc::new(Held { tables: Mutex::new(Some(tables)), oldest, expires_at });
        let mut all = lock_anyway(&self.open);
        // Dropped views are removed before the list would have to grow.
        if all.len() == all.capacity() {
            all.retain(|held| held.strong_count() > 0);
        }
        all.push(Arc::downgrade(&held));
        View(held)
    }

    /// Returns the open views. Call this before taking the newest tables for [`Self::move_to`], so that no
    /// returned view has newer tables than those.
    pub(super) fn all(&self) -> Vec<View> {
        lock_anyway(&self.open).iter().filter_map(Weak::upgrade).map(View).collect()
    }

    pub(super) fn retained_bytes(&self) -> usize {
        self.retained_bytes.load(Ordering::Relaxed)
    }

    /// Switches each view to the tables `newest`, unless the view needs a revision before `compacted`.
    ///
    /// A view that needs such a revision keeps its old tables, or is closed if it has expired or memory is
    /// short. The in-memory changes that only such views keep alive may take `max_bytes` in total, and newer
    /// views have priority.
    pub(super) fn move_to(&self, views: &[View], newest: &Tables, compacted: Revision, max_bytes: usize) {
        let mut counted: HashSet<usize> = newest.allocations().map(|(address, _)| address).collect();
        let mut retained_bytes = 0;
        for view in views.iter().rev() {
            let Some(own) = view.tables() else { continue };
            if compacted <= view.0.oldest {
                view.replace(Some(newest.clone()));
                continue;
            }
            let own = own.without_cache();
            let uncounted = own.allocations().filter(|(address, _)| !counted.contains(address));
            let added_bytes: usize = uncounted.map(|(_, bytes)| bytes).sum();
            let has_expired = view.0.expires_at.is_some_and(|at| at <= Instant::now());
            if has_expired || retained_bytes + added_bytes > max_bytes {
                view.replace(None);
                continue;
            }
            retained_bytes += added_bytes;
            counted.extend(own.allocations().map(|(address, _)| address));
            view.replace(Some(own));
        }
        self.retained_bytes.store(retained_bytes, Ordering::Relaxed);
    }
}
