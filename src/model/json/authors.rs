//! `GET /revision-authors`: who made each revision.

use serde::{Deserialize, Serialize};

use crate::{Author, Revision};

/// Which authors a reply names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AuthorsShown {
    /// All, because the caller may read the audit log.
    All,
    /// Only the caller, expiries and restores. Any other author is [`crate::AuthorKind::Hidden`].
    #[serde(other)]
    Own,
}

/// Consecutive revisions with the same author.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AuthorSpan {
    /// The first revision.
    pub first: u64,
    /// The last revision, which is included.
    pub last: u64,
    /// Who made them.
    pub author: Author,
}

impl AuthorSpan {
    /// Creates a span.
    pub fn new(first: u64, last: u64, author: Author) -> Self {
        Self { first, last, author }
    }
}

/// The reply to `GET /revision-authors`: one page of the authors of the requested revisions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RevisionAuthorsForm {
    /// The revisions whose authors are known, in ascending order. The author of a revision between them is
    /// unknown. Compacted revisions are left out too.
    pub spans: Vec<AuthorSpan>,
    /// The revision at which the next page begins. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
    /// The newest revision.
    pub revision: u64,
    /// The oldest revision that compaction has kept.
    pub compacted_revision: u64,
    /// Which authors the caller may see.
    pub authors: AuthorsShown,
}

impl RevisionAuthorsForm {
    /// Creates a last page without spans.
    pub fn new(revision: u64, compacted_revision: u64, authors: AuthorsShown) -> Self {
        Self { spans: Vec::new(), next: None, revision, compacted_revision, authors }
    }

    /// Returns the author of a revision, or `None` if none of the spans contains the revision.
    pub fn author(&self, Revision(revision): Revision) -> Option<&Author> {
        let span = self.spans.get(self.spans.partition_point(|span| span.last < revision))?;
        (span.first <= revision).then_some(&span.author)
    }
}
