//! Client methods that read past changes to keys and their authors, and convert between revisions and times.

use std::time::Duration;

use aspen_model::Revision;
use aspen_model::json::{
    HistoryForm, HistoryReplyForm, RevisionAtForm, RevisionAuthorsForm, RevisionTimesForm,
};
use hyper::Method;

use super::request::Repeat;
use super::{ClientError, KvClient, to_json};

impl KvClient {
    /// Returns the revision that was the newest at `time_ms`. The time is in milliseconds since 1970, and is
    /// rounded down to a second.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]. The call needs cluster version 4, and fails if the cluster's history does not
    /// reach back to `time_ms`.
    pub async fn revision_at(&self, time_ms: u64) -> Result<RevisionAtForm, ClientError> {
        self.fetch(format!("/revision?at_ms={time_ms}")).await
    }

    /// Like [`Self::revision_at`], for the time `ago` before the present on the cluster's clock.
    ///
    /// # Errors
    /// Those of [`Self::revision_at`].
    pub async fn revision_ago(&self, ago: Duration) -> Result<RevisionAtForm, ClientError> {
        // Fetch the cluster's clock, and increase `ago` by the time that this request takes. The request can
        // be slow if it is retried during an election. Without the correction, the result would be for a
        // later moment than the caller meant.
        let began = std::time::Instant::now();
        let now_ms = self.revision_times(Revision(0), Revision(0)).await?.now_ms;
        let ago_ms = u64::try_from(ago.saturating_add(began.elapsed()).as_millis()).unwrap_or(u64::MAX);
        self.revision_at(now_ms.saturating_sub(ago_ms)).await
    }

    /// Reads one page of the timestamps of the revisions `from` to `to`, both included.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn revision_times(
        &self,
        from: Revision,
        to: Revision,
    ) -> Result<RevisionTimesForm, ClientError> {
        self.fetch(format!("/revision-times?from={from}&to={to}")).await
    }

    /// Reads one page of the authors of the revisions `from` to `to`, both included.
    ///
    /// # Errors
    /// See [`ClientError`]. Below cluster version 6 the code is `cluster_version`.
    pub async fn revision_authors(
        &self,
        from: Revision,
        to: Revision,
    ) -> Result<RevisionAuthorsForm, ClientError> {
        self.fetch(format!("/revision-authors?from={from}&to={to}")).await
    }

    /// Reads one page of the changes to a key or a prefix, oldest first, each with its author.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn history(&self, form: &HistoryForm) -> Result<HistoryReplyForm, ClientError> {
        self.send(self.call(Method::POST, "/history", to_json(form), Repeat::Concurrently)).await
    }
}
