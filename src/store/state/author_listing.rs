//! Lists who made each revision.
//!
//! # Invariants
//! Each call reads a bounded number of rows and bytes.

use std::ops::ControlFlow;

use aspen_model::json::{AuthorsShown, RevisionAuthorsForm};
use aspen_model::{Author, Revision};

use super::StateReader;
use super::store::ReadPriority;
use crate::mvcc::authors;
use crate::mvcc::error::StateError;
use crate::mvcc::head::{Head, Revisions};
use crate::mvcc::tables::Tables;

/// The memory of one span without its author's name, as a value and as JSON.
const SPAN_BYTES: usize = 144;

/// The most memory that a page of authors takes. That is enough for about 7,000 revisions if each has another
/// author than the one before.
pub const AUTHORS_PAGE_MAX_BYTES: usize = 1024 * 1024;

/// The memory that an author takes in a reply, as a value and as JSON.
pub(super) fn cost(author: &Author) -> usize {
    SPAN_BYTES + 2 * author.name.len()
}

impl StateReader {
    /// Reads one page of the authors of the revisions from `from` to `to`, and returns it with the bytes of
    /// memory that it takes. The caller must set a timeout.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn authors(
        &self,
        from: Revision,
        to: Revision,
    ) -> Result<(RevisionAuthorsForm, usize), StateError> {
        self.state.read_on_pool(ReadPriority::Last, move |tables, _| page(tables, from, to)).await
    }
}

pub(crate) fn page(
    tables: &Tables,
    from: Revision,
    Revision(to): Revision,
) -> Result<(RevisionAuthorsForm, usize), StateError> {
    let Revisions { current, compacted } = Head::load(tables)?.revisions;
    let mut page = RevisionAuthorsForm::new(current.0, compacted.0, AuthorsShown::All);
    let mut bytes = 0;
    authors::scan(tables, from.max(compacted), |mut span| {
        if span.first > to {
            return ControlFlow::Break(());
        }
        if bytes + cost(&span.author) > AUTHORS_PAGE_MAX_BYTES {
            page.next = Some(span.first);
            return ControlFlow::Break(());
        }
        bytes += cost(&span.author);
        span.last = span.last.min(to);
        page.spans.push(span);
        ControlFlow::Continue(())
    })?;
    Ok((page, bytes))
}
