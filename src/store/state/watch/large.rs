//! Reads the watch events of revisions that are too large to hold in memory, such as the deletion of a
//! million keys.
//!
//! The thread that delivers live changes scans such a revision once, to find the first and the last change
//! that concern each watch. Each watch then reads that span in chunks, as fast as its client receives them.
//!
//! # Invariants
//!
//! A reader holds one chunk in memory, however slow its client is.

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

/// The most memory for one chunk of events, not counting its last event. Smaller chunks would save little,
/// because an HTTP stream buffers more than this anyway.
pub(super) const CHUNK_MAX_BYTES: usize = 128 * 1024;

/// How long a large revision stays readable for a watch even if it is compacted, unless memory is short. This
/// time is enough to send a gigabyte over a slow network. It also limits how long a stalled client keeps the
/// database from reusing pages.
const RETAINED_MAX_MS: u64 = 120_000;

/// Returns a view that keeps `revision` and the previous values of its keys readable while watches send its
/// events. If the revision is compacted, the view may be closed after `RETAINED_MAX_MS`, or earlier if memory
/// is short.
pub(super) fn retain(state: &WatchedState, revision: Revision) -> View {
    state.view(Revision(revision.0 - 1), Duration::from_millis(RETAINED_MAX_MS))
}

/// Refers to the events of one watch in one large revision, without holding them in memory. There is at least
/// one event. [`super::WatchStream::chunks`] reads them.
#[derive(Clone, Debug, PartialEq)]
pub struct LargeRevision {
    pub(super) watched: Arc<Watched>,
    pub(super) span: Span,
    pub(super) retained: View,
}

impl LargeRevision {
    /// The revision to which all of these events belong.
    pub fn revision(&self) -> Revision {
        self.span.first.revision
    }
}

/// Why the rest of a large revision cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ChunkError {
    /// The revision was compacted. A view kept it readable for watches, but that view has expired or was
    /// closed to free memory.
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
/// If the history is compacted at exactly this revision, the keys' previous values stay readable only until
/// the view `large.retained` is closed. So one reader may return an event with its previous value, and
/// another reader the same event without it.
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

    /// Reads the next chunk of events, which is never empty. Returns `None` after the last chunk.
    ///
    /// # Errors
    ///
    /// Returns a [`ChunkError`] if the revision was compacted or the state cannot be read.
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

/// For each watch, the first and the last change of a large revision that concern it. Watches with the same
/// range and options share one entry.
pub(super) struct Spans {
    whole: Span,
    numbers: HashMap<Arc<Watched>, usize>,
    index: Index<usize>,
    found: Vec<(Arc<Watched>, Option<Span>)>,
}

impl Spans {
    /// Scans `revision` to find, for each of `watches`, the first and the last change that concern it. Blocks
    /// on the disk. Returns `None` if the revision is compacted.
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

    /// Returns the span of changes that a watch must read, or `None` if no change concerns it. For a watch
    /// that the scan did not cover because it began later, returns the entire revision.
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
