//! Reads the authors of the revisions that a chain is about to store, because a watch does not deliver them.
//!
//! # Invariants
//!
//! - Each revision's author is requested once, and forgotten when the revision is stored.
//! - A cluster that names no authors never holds up the chain. Its revisions are stored without them.

use std::collections::VecDeque;

use aspen_client::{ClientError, KvClient};
use aspen_model::json::AuthorSpan;
use aspen_model::{Author, AuthorKind, Revision, code};

/// Authors are read for at most this many revisions after the chain's end. That is more than the feed can
/// buffer, so the limit never shortens a file. They take at most 20 MB.
const AHEAD_MAX_COUNT: u64 = 100_000;

/// The codes with which a node declines to name authors: the cluster version is too low, or the caller lacks
/// the permission.
const DECLINING_CODES: [&str; 2] = [code::CLUSTER_VERSION, code::PERMISSION_DENIED];

/// The authors of consecutive revisions.
#[derive(Default)]
pub(super) struct Authors {
    spans: VecDeque<AuthorSpan>,
    /// The cluster has been asked about all revisions up to this one.
    pub(super) through: Revision,
}

impl Authors {
    pub(super) fn none_through(through: Revision) -> Self {
        Self { spans: VecDeque::new(), through }
    }

    /// Reads the authors after the revision `after`, for a chain that ends at `end` and can advance to
    /// `reach`.
    pub(super) async fn read(
        client: &KvClient,
        after: Revision,
        end: Revision,
        reach: Revision,
    ) -> Result<Self, ClientError> {
        let mut authors = Self::none_through(reach.min(Revision(end.0.saturating_add(AHEAD_MAX_COUNT))));
        let mut next = Some(after.next());
        while let Some(from) = next.filter(|from| *from <= authors.through) {
            let page = match client.revision_authors(from, authors.through).await {
                Err(error) if DECLINING_CODES.contains(&error.code()) => break,
                page => page?,
            };
            // A reader of the chain may be the hidden author, for whom that kind would mean someone else.
            authors
                .spans
                .extend(page.spans.into_iter().filter(|span| span.author.kind != AuthorKind::Hidden));
            next = page.next.map(Revision).filter(|next| *next > from);
        }
        Ok(authors)
    }

    /// Appends the authors that were read after `self.through`.
    pub(super) fn extend(&mut self, later: Self) {
        self.spans.extend(later.spans);
        self.through = self.through.max(later.through);
    }

    pub(super) fn of(&self, Revision(revision): Revision) -> Option<&Author> {
        let span = self.spans.get(self.spans.partition_point(|span| span.last < revision))?;
        (span.first <= revision).then_some(&span.author)
    }

    /// Forgets the authors up to and including `revision`, because they have been stored.
    pub(super) fn release(&mut self, Revision(revision): Revision) {
        self.spans.drain(..self.spans.partition_point(|span| span.last <= revision));
    }
}
