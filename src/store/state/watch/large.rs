//! Revisions that are too large to be held in memory, such as the deletion of a million keys.
//!
//! The thread that serves live watches scans such a revision once, to find the span of it that concerns each watch. A watch
//! then reads its span in chunks, as fast as its client takes them.
//!
//! # Invariants
//! A reader holds one chunk, however slow its client is.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use aspen_model::{Event, ReplyShare, Revision};

use super::history::{Batch, Candidate, History, Interest, Span};
use super::index::Index;
use super::reservations::Recipient;
use super::task::read_history;
use super::{Watched, WatchedState};
use crate::mvcc::error::StateError;
use crate::state::store::View;

/// The most memory for one chunk, not counting its last event. An HTTP stream buffers more than that anyway.
pub(super) const CHUNK_MAX_BYTES: usize = 128 * 1024;

/// How long a large revision stays readable for a watch even if it is compacted. That is enough to send a gigabyte over a slow
/// network. It also limits how long a stalled client keeps the database from reusing pages.
const RETAINED_MAX_MS: u64 = 120_000;

/// Keeps a revision and the previous values of its keys readable for the watches that are sending it.
pub(super) fn retain(state: &WatchedState, revision: Revision) -> View {
    state.view(Revision(revision.0 - 1), Duration::from_millis(RETAINED_MAX_MS))
}

/// Refers to the events of one watch in one large revision, without holding them in memory. There is at least one event.
/// [`super::WatchStream::chunks`] reads them.
#[derive(Clone, Debug, PartialEq)]
pub struct LargeRevision {
    pub(super) watched: Arc<Watched>,
    pub(super) span: Span,
    pub(super) retained: View,
}

impl LargeRevision {
    /// The revision of all its events.
    pub fn revision(&self) -> Revision {
        self.span.first.revision
    }
}

/// Why the rest of a large revision cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ChunkError {
    /// The revision was compacted, and the time or the memory to keep it readable for watches has run out.
    #[error("the revision was compacted while its events were read; the oldest revision is {oldest}")]
    Compacted {
        /// The oldest revision that can be watched.
        oldest: Revision,
    },
    /// The state cannot be read.
    #[error(transparent)]
    State(#[from] StateError),
}

/// Reads the events of a large revision in chunks. A clone continues from the same position.
///
/// Two readers can return the same event with and without its previous value. That happens if the history is compacted at
/// exactly this revision: the previous values can then be read only until the view that retains them is closed.
#[derive(Clone)]
pub struct Chunks {
    state: Arc<WatchedState>,
    pub(super) large: LargeRevision,
    rest: Option<Span>,
    recipient: Recipient,
    /// The memory reservation for the chunk that was read last.
    pub(super) memory: ReplyShare,
}

impl Chunks {
    pub(super) fn new(state: Arc<WatchedState>, recipient: Recipient, large: LargeRevision) -> Self {
        Self { state, rest: Some(large.span), large, recipient, memory: ReplyShare::default() }
    }

    /// The next events, at least one; `None` after the last.
    ///
    /// # Errors
    /// [`ChunkError`].
    pub async fn next(&mut self) -> Result<Option<Vec<Event>>, ChunkError> {
        self.recipient.end_sending();
        while let Some(span) = self.rest {
            let large = self.large.clone();
            let read = move |newest: &History<'_>| {
                let tables = large.retained.tables();
                let history = History { tables: tables.as_ref().unwrap_or(newest.tables), ..*newest };
                history.batch(span, CHUNK_MAX_BYTES, |change| large.watched.interest(change))
            };
            self.memory = ReplyShare::default();
            let batch = read_history(&self.state, self.recipient, read, |batch| {
                batch.as_ref().map_or(&[], |batch| &batch.changes)
            });
            let (Some(Batch { changes, rest }), memory) = batch.await? else {
                return Err(ChunkError::Compacted { oldest: self.state.summary().compacted() });
            };
            (self.rest, self.memory) = (rest, memory);
            if !changes.is_empty() {
                let events = Vec::from_iter(changes.iter().map(|change| change.event(true)));
                self.recipient.begin_sending(&events);
                return Ok(Some(events));
            }
        }
        Ok(None)
    }

    /// Whether all of the revision was read.
    pub fn is_done(&self) -> bool {
        self.rest.is_none()
    }
}

/// For each watch, the first and the last change of a large revision that concern it. Watches with the same range and options
/// share one entry.
pub(super) struct Spans {
    whole: Span,
    numbers: HashMap<Arc<Watched>, usize>,
    index: Index<usize>,
    found: Vec<(Arc<Watched>, Option<Span>)>,
}

impl Spans {
    /// Scans a revision to find the span of each of these watches. It blocks. Returns `None` if the revision is compacted.
    pub(super) fn find(
        state: &WatchedState,
        revision: Revision,
        retained: &View,
        watches: Vec<Arc<Watched>>,
    ) -> Result<Option<Self>, StateError> {
        let whole = Span::of_revisions(revision, revision);
        let mut spans = Self { whole, numbers: HashMap::new(), index: Index::default(), found: Vec::new() };
        for watched in watches {
            spans.numbers.entry(watched.clone()).or_insert_with(|| {
                spans.index.add(&watched.range, spans.found.len());
                spans.found.push((watched, None));
                spans.found.len() - 1
            });
        }
        let mut rest = Some(whole);
        while let Some(span) = rest {
            let batch = state.read_tables(|newest| {
                let tables = retained.tables();
                let tables = tables.as_ref().unwrap_or(newest);
                state.history(tables).batch(span, CHUNK_MAX_BYTES, |change| {
                    spans.note(change);
                    Interest::Nothing
                })
            });
            let Some(batch) = batch? else { return Ok(None) };
            rest = batch.rest;
        }
        Ok(Some(spans))
    }

    /// The span for a watch; `None` if no change concerns it. A watch that began during the scan reads the whole revision.
    pub(super) fn of(&self, watched: &Watched) -> Option<Span> {
        self.numbers.get(watched).map_or(Some(self.whole), |number| self.found[*number].1)
    }

    fn note(&mut self, change: Candidate<'_>) {
        for number in self.index.of(change.key) {
            let (watched, span) = &mut self.found[number];
            if watched.passes_filters(change) {
                span.get_or_insert(Span { first: change.at, last: change.at }).last = change.at;
            }
        }
    }
}
