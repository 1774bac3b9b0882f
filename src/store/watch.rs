//! Watches: each change of a range of keys, in order and once.
//!
//! One thread reads what was applied, and puts it into the inboxes of the watches that it concerns. A watch whose client
//! does not keep up leaves them, reads the history at its own pace, and comes back once it has caught up. So does one that
//! begins at an old revision.
//!
//! # Invariants
//! - A watch gets all changes of one revision together.
//! - An inbox has at most `INBOX_MAX_COUNT` entries, and `INBOX_MAX_BYTES` of keys and values and one entry more. They share
//!   their memory with other inboxes and the state.
//! - No lock is held while the disk is read.

mod history;
mod index;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use aspen_model::{Event, EventType, KeyRange, Revision};
use tokio::sync::{Notify, Semaphore};

use self::history::{Changed, Piece};
use self::index::Index;
#[cfg(madsim)]
use super::planted::{self, Bug};
use super::runtime;
use super::state_disk::DiskState;
use super::tables::{StateError, Tables};

/// Revisions that wait for a client on one stream. More are read from the history once it takes them.
const INBOX_MAX_COUNT: usize = 512;

/// Keys and values that wait for a client on one stream.
const INBOX_MAX_BYTES: usize = 4 * 1024 * 1024;

/// Watches that read the history at a time. Each takes a processor meanwhile.
const HISTORY_READERS_MAX_COUNT: usize = 2;

/// What a watch is to tell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watched {
    pub range: KeyRange,
    pub puts: bool,
    pub deletions: bool,
    /// With what each key was before.
    pub with_previous: bool,
}

/// What a stream of watches has to tell.
#[derive(Clone, Debug, PartialEq)]
pub enum News {
    /// All changes for a watch up to a revision, behind those that it had before.
    Changes { id: i64, events: Vec<Event>, up_to: Revision },
    /// The watch has ended, because changes that it has not told are gone. It can begin anew at this revision.
    Compacted { id: i64, oldest: Revision },
    /// All watches have told all changes up to this revision.
    Progress { revision: Revision },
}

/// The watches of one node.
pub(crate) struct Watches {
    registry: Mutex<Registry>,
    /// Whether a thread tells changes.
    is_telling: AtomicBool,
    /// Told whenever all changes up to a further revision are in the inboxes.
    told: Notify,
    /// Taken by whoever reads the history.
    readers: Arc<Semaphore>,
    /// Each open watch holds a clone. The registry cannot count them: it lacks the watches that read the history.
    open: Arc<()>,
}

impl Default for Watches {
    fn default() -> Self {
        Self {
            registry: Mutex::default(),
            is_telling: AtomicBool::default(),
            told: Notify::default(),
            readers: Arc::new(Semaphore::new(HISTORY_READERS_MAX_COUNT)),
            open: Arc::default(),
        }
    }
}

#[derive(Default)]
struct Registry {
    /// All who are registered have the changes up to this revision.
    seen: Revision,
    /// The changes up to this one are being read, with the previous values that were wanted when that began.
    reading: Revision,
    watchers: HashMap<u64, Watcher>,
    index: Index,
    next_number: u64,
}

struct Watcher {
    id: i64,
    watched: Arc<Watched>,
    /// The first revision that it has not had.
    from: Revision,
    inbox: Arc<Inbox>,
}

#[derive(Default)]
struct Inbox {
    queue: Mutex<Queue>,
    news: Notify,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Delivery>,
    bytes: usize,
}

enum Delivery {
    Changes {
        id: i64,
        events: Vec<Event>,
        revision: Revision,
    },
    /// The watch has left the registry, and goes on from here by itself.
    Behind {
        id: i64,
        from: Revision,
    },
}

/// Tells the changes that were applied, in a thread of its own, unless one does already or nobody wants them.
pub(crate) fn tell(state: &Arc<DiskState>) {
    let watches = state.watches();
    if watches.registry().watchers.is_empty() || watches.is_telling.swap(true, Ordering::AcqRel) {
        return;
    }
    let state = state.clone();
    runtime::hand_off(move || {
        let watches = state.watches();
        loop {
            match watches.tell_some(&state) {
                Ok(true) => continue,
                Ok(false) => watches.is_telling.store(false, Ordering::Release),
                // The alarm, which ends the node, is raised already.
                Err(_) => return,
            }
            // Who applied something since the last look has found a thread that tells.
            let is_done = watches.has_told(state.marks().revision());
            if is_done || watches.is_telling.swap(true, Ordering::AcqRel) {
                return;
            }
        }
    });
}

impl Watches {
    pub(crate) fn count(&self) -> u64 {
        Arc::strong_count(&self.open) as u64 - 1
    }

    /// Tells the next changes. Returns whether there may be more.
    fn tell_some(&self, state: &DiskState) -> Result<bool, StateError> {
        // The marks are set behind the tables.
        let newest = state.marks().revision();
        let from = {
            let mut registry = self.registry();
            if registry.watchers.is_empty() || registry.seen >= newest {
                return Ok(false);
            }
            registry.reading = newest;
            registry.seen.next()
        };
        match state.look(|tables| self.read_some(tables, from, newest))? {
            Some((changes, up_to)) => {
                let filled = self.registry().deliver(&changes, up_to);
                #[cfg(madsim)]
                let filled = planted::lost_by(Bug::WatchNotWoken, filled);
                // A task wakes all streams before any of them runs, so that a connection sends their events together.
                if !filled.is_empty() {
                    tokio::spawn(async move { filled.iter().for_each(|inbox| inbox.news.notify_one()) });
                }
            }
            None => self.registry().leave_behind(),
        }
        self.told.notify_waiters();
        Ok(true)
    }

    /// The next changes; none if some of them are gone.
    fn read_some(
        &self,
        tables: &Tables,
        from: Revision,
        newest: Revision,
    ) -> Result<Option<(Vec<Changed>, Revision)>, StateError> {
        let Some(mut piece) = Piece::read(tables, from, newest, |_| true)? else { return Ok(None) };
        let wanted: Vec<bool> = {
            let registry = self.registry();
            piece.changes.iter().map(|change| registry.wants_previous(change)).collect()
        };
        for (change, _) in piece.changes.iter_mut().zip(wanted).filter(|(_, wanted)| *wanted) {
            change.load_previous(tables)?;
        }
        Ok(Some((piece.changes, piece.up_to)))
    }

    fn has_told(&self, revision: Revision) -> bool {
        let registry = self.registry();
        registry.watchers.is_empty() || registry.seen >= revision
    }

    fn registry(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock().expect("no code panics while it holds this lock")
    }
}

impl Registry {
    fn matching(&self, change: &Changed) -> impl Iterator<Item = (u64, &Watcher)> {
        let watchers = self.index.of(&change.key).map(|number| (number, &self.watchers[&number]));
        watchers.filter(|(_, watcher)| {
            let is_wanted = if change.is_put() { watcher.watched.puts } else { watcher.watched.deletions };
            is_wanted && watcher.from <= change.at.revision
        })
    }

    fn wants_previous(&self, change: &Changed) -> bool {
        self.matching(change).any(|(_, watcher)| watcher.watched.with_previous)
    }

    /// Puts changes into the inboxes of their watchers. Returns the inboxes that were empty, whose streams must be woken.
    fn deliver(&mut self, changes: &[Changed], up_to: Revision) -> Vec<Arc<Inbox>> {
        let mut filled = Vec::new();
        for of_revision in changes.chunk_by(|left, right| left.at.revision == right.at.revision) {
            let revision = of_revision[0].at.revision;
            if revision <= self.seen {
                continue;
            }
            let mut wanted: Vec<(u64, &Changed)> = Vec::new();
            for change in of_revision {
                wanted.extend(self.matching(change).map(|(number, _)| (number, change)));
            }
            // Stable: the changes of each watcher stay in their order.
            wanted.sort_by_key(|(number, _)| *number);
            let mut behind = Vec::new();
            for of_watcher in wanted.chunk_by(|(left, _), (right, _)| left == right) {
                let watcher = &self.watchers[&of_watcher[0].0];
                let with_previous = watcher.watched.with_previous;
                let events = of_watcher.iter().map(|(_, change)| change.event(with_previous)).collect();
                #[cfg(madsim)]
                let events = planted::in_new_events(events);
                let mut queue = watcher.inbox.queue();
                if queue.waiting.is_empty() {
                    filled.push(watcher.inbox.clone());
                }
                if !queue.put(watcher.id, events, revision) {
                    behind.push(of_watcher[0].0);
                }
            }
            for number in behind {
                self.remove(number);
            }
        }
        self.seen = self.seen.max(up_to);
        filled
    }

    /// Sends all watchers to the history, where they learn what is gone.
    fn leave_behind(&mut self) {
        let next = self.seen.next();
        for watcher in self.watchers.values() {
            watcher.inbox.leave_behind(watcher.id, watcher.from.max(next));
        }
        (self.watchers, self.index) = Default::default();
    }

    /// Registers a watcher that has had all changes before a revision. It fails if that is too old.
    fn add(&mut self, watcher: Watcher, newest: Revision) -> Option<u64> {
        if self.watchers.is_empty() {
            self.seen = self.seen.max(newest);
        }
        let first = if watcher.watched.with_previous { self.seen.max(self.reading) } else { self.seen };
        if watcher.from <= first {
            return None;
        }
        let number = self.next_number;
        self.next_number += 1;
        self.index.add(&watcher.watched.range, number);
        self.watchers.insert(number, watcher);
        Some(number)
    }

    fn remove(&mut self, number: u64) {
        if let Some(watcher) = self.watchers.remove(&number) {
            self.index.remove(&watcher.watched.range, number);
        }
    }
}

impl Queue {
    /// Adds the changes of a revision. Returns whether the watch stays; if not, there was no room.
    fn put(&mut self, id: i64, events: Vec<Event>, revision: Revision) -> bool {
        let has_room = self.waiting.len() < INBOX_MAX_COUNT && self.bytes < INBOX_MAX_BYTES;
        if has_room {
            self.bytes += bytes_of(&events);
            self.waiting.push_back(Delivery::Changes { id, events, revision });
        } else {
            self.waiting.push_back(Delivery::Behind { id, from: revision });
        }
        has_room
    }

    /// Drops what waits for a watch that has ended. Its id may be used again for another range.
    fn forget(&mut self, ended: i64) {
        self.waiting.retain(|delivery| match delivery {
            Delivery::Changes { id, events, .. } if *id == ended => {
                self.bytes -= bytes_of(events);
                false
            }
            Delivery::Changes { id, .. } | Delivery::Behind { id, .. } => *id != ended,
        });
    }
}

impl Inbox {
    fn leave_behind(&self, id: i64, from: Revision) {
        self.queue().waiting.push_back(Delivery::Behind { id, from });
        self.news.notify_one();
    }

    fn take(&self) -> Option<Delivery> {
        let mut queue = self.queue();
        let next = queue.waiting.pop_front()?;
        if let Delivery::Changes { events, .. } = &next {
            queue.bytes -= bytes_of(events);
        }
        Some(next)
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no code panics while it holds this lock")
    }
}

fn bytes_of(events: &[Event]) -> usize {
    let kvs = events.iter().flat_map(|event| event.kv.iter().chain(&event.prev_kv));
    kvs.map(super::read::cost).sum()
}

/// The watches of one stream.
pub struct WatchStream {
    state: Arc<DiskState>,
    inbox: Arc<Inbox>,
    /// By the ids that the client knows them by.
    known: BTreeMap<i64, Known>,
    /// Those that read the history, and from where on.
    behind: VecDeque<(i64, Revision)>,
    /// The revision whose progress is asked for.
    progress_of: Option<Revision>,
}

struct Known {
    watched: Arc<Watched>,
    /// Its number in the registry; none while it reads the history.
    number: Option<u64>,
    _open: Arc<()>,
}

impl WatchStream {
    pub(crate) fn new(state: Arc<DiskState>) -> Self {
        let (known, behind) = Default::default();
        Self { state, inbox: Arc::default(), known, behind, progress_of: None }
    }

    /// Begins a watch at a revision, or with the next change. Returns the newest revision.
    pub fn add(&mut self, id: i64, watched: Watched, from: Option<Revision>) -> Revision {
        let newest = self.state.marks().revision();
        let open = self.state.watches().open.clone();
        self.known.insert(id, Known { watched: Arc::new(watched), number: None, _open: open });
        #[cfg(madsim)]
        let from = if planted::has(Bug::WatchResumesLate) { from.map(Revision::next) } else { from };
        self.enter(id, from.unwrap_or(newest.next()));
        newest
    }

    /// Ends a watch. It tells nothing more.
    pub fn remove(&mut self, id: i64) -> bool {
        let Some(known) = self.known.remove(&id) else { return false };
        if let Some(number) = known.number {
            self.state.watches().registry().remove(number);
        }
        self.behind.retain(|(behind, _)| *behind != id);
        self.inbox.queue().forget(id);
        true
    }

    /// Has [`Self::next`] say when all watches have told what was applied before this call.
    pub fn ask_progress(&mut self) {
        self.progress_of = self.progress_of.max(Some(self.state.marks().revision()));
    }

    /// What happens next. It waits for that as long as it takes, and can be dropped at any time.
    ///
    /// # Errors
    /// Where the state cannot be read.
    pub async fn next(&mut self) -> Result<News, StateError> {
        #[cfg(madsim)]
        if let Some(revision) = self.progress_of.take_if(|_| planted::has(Bug::ProgressTooEarly)) {
            return Ok(News::Progress { revision });
        }
        loop {
            let (state, inbox) = (self.state.clone(), self.inbox.clone());
            let mut told = pin!(state.watches().told.notified());
            told.as_mut().enable();
            if let Some(news) = self.take() {
                return Ok(news);
            }
            if let Some((id, from)) = self.behind.front().copied() {
                if let Some(news) = self.read_history(id, from).await? {
                    return Ok(news);
                }
                continue;
            }
            if let Some(revision) = self.progress() {
                self.progress_of = None;
                return Ok(News::Progress { revision });
            }
            tokio::select! {
                () = inbox.news.notified() => {}
                () = told, if self.progress_of.is_some() => {}
            }
        }
    }

    /// Takes from the inbox what is for a watch that has not ended.
    fn take(&mut self) -> Option<News> {
        while let Some(delivery) = self.inbox.take() {
            match delivery {
                Delivery::Changes { id, events, revision } if self.known.contains_key(&id) => {
                    return Some(News::Changes { id, events, up_to: revision });
                }
                Delivery::Behind { id, from } => {
                    if let Some(known) = self.known.get_mut(&id) {
                        known.number = None;
                        self.behind.push_back((id, from));
                    }
                }
                Delivery::Changes { .. } => {}
            }
        }
        None
    }

    /// Registers a watch that has had all changes before a revision, or leaves it to the history.
    fn enter(&mut self, id: i64, from: Revision) {
        let known = self.known.get_mut(&id).expect("the watch has not ended");
        let watcher = Watcher { id, watched: known.watched.clone(), from, inbox: self.inbox.clone() };
        let mut registry = self.state.watches().registry();
        // Under the lock: what is applied later finds the watch.
        known.number = registry.add(watcher, self.state.marks().revision());
        drop(registry);
        if known.number.is_none() {
            self.behind.push_back((id, from));
        }
    }

    async fn read_history(&mut self, id: i64, from: Revision) -> Result<Option<News>, StateError> {
        let watched = self.known[&id].watched.clone();
        let readers = self.state.watches().readers.clone();
        let turn = readers.acquire_owned().await.expect("nobody closes the semaphore");
        let state = self.state.clone();
        let read = runtime::blocking(move || {
            let _turn = turn;
            let newest = state.marks().revision();
            state.look(|tables| history::of_watch(tables, &watched, from, newest))
        });
        let piece = read.await.map_err(|ended| StateError::database(redb::Error::Io(ended)))??;
        self.behind.pop_front();
        let Some((events, up_to)) = piece else {
            self.known.remove(&id);
            return Ok(Some(News::Compacted { id, oldest: self.state.marks().compacted() }));
        };
        self.enter(id, up_to.next());
        #[cfg(madsim)]
        let events = planted::in_history(events);
        Ok((!events.is_empty()).then_some(News::Changes { id, events, up_to }))
    }

    /// How far all watches have come, if that is as far as was asked for.
    fn progress(&self) -> Option<Revision> {
        let asked = self.progress_of?;
        if self.known.is_empty() {
            return Some(self.state.marks().revision());
        }
        let registry = self.state.watches().registry();
        let has_all = registry.seen >= asked && self.inbox.queue().waiting.is_empty();
        has_all.then_some(registry.seen)
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let mut registry = self.state.watches().registry();
        self.known.values().filter_map(|known| known.number).for_each(|number| registry.remove(number));
    }
}

/// Whether an event sets a key.
pub fn is_put(event: &Event) -> bool {
    event.r#type() == EventType::Put
}
