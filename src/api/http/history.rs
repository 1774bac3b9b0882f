//! The HTTP handlers that list past changes of keys and their authors, and convert between times and
//! revisions.

use std::sync::Arc;

use aspen_model::Revision;
use aspen_model::json::{HistoryForm, HistoryReplyForm, PastChangeForm, RevisionAtForm};
use aspen_store::mvcc::times::NoRevision;
use aspen_store::state::PastChange;
use axum::extract::State;
use axum::response::Response;
use axum::{Extension, Json};
use serde::Deserialize;

use super::extract::QueryParams;
use super::kv::page;
use crate::Shared;
use crate::admission::body::JsonBody;
use crate::admission::output;
use crate::auth::authenticate::Caller;
use crate::error::ApiError;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct When {
    at_ms: Option<u64>,
    ago_ms: Option<u64>,
}

/// Finds the revision that was current at a given time.
pub(crate) async fn revision(
    State(shared): State<Arc<Shared>>,
    QueryParams(when): QueryParams<When>,
) -> Result<Json<RevisionAtForm>, ApiError> {
    let past = &shared.service_for("times of revisions")?.past;
    let from_ms = match when.at_ms {
        Some(at_ms) => at_ms,
        None => past.now_ms().await?,
    };
    let at_ms = from_ms.saturating_sub(when.ago_ms.unwrap_or(0));
    past.revision_at(at_ms).await?.map(Json).map_err(|refused| match refused {
        NoRevision::TooOld { earliest_ms } => ApiError::TimeTooOld { earliest_ms },
        NoRevision::Future { now_ms } => ApiError::FutureTime { now_ms },
        NoRevision::TimesAhead { from, until } => ApiError::TimesAhead { from: from.0, until: until.0 },
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Between {
    from: Option<u64>,
    to: Option<u64>,
}

impl Between {
    fn revisions(&self) -> (Revision, Revision) {
        (Revision(self.from.unwrap_or(0)), Revision(self.to.unwrap_or(u64::MAX)))
    }
}

/// Lists who made the revisions between the query parameters `from` and `to`.
pub(crate) async fn authors(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    QueryParams(between): QueryParams<Between>,
) -> Result<Response, ApiError> {
    let (from, to) = between.revisions();
    let (mut found, share) = shared.service_for("authors of revisions")?.past.authors(from, to).await?;
    let filter = shared.author_filter(&caller).await?;
    found.spans = filter.apply_to_spans(std::mem::take(&mut found.spans));
    found.authors = filter.shown;
    Ok(page(&found, share))
}

/// Lists when the revisions between the query parameters `from` and `to` were written.
pub(crate) async fn times(
    State(shared): State<Arc<Shared>>,
    QueryParams(between): QueryParams<Between>,
) -> Result<Response, ApiError> {
    let (from, to) = between.revisions();
    let (times, share) = shared.service_for("times of revisions")?.past.times(from, to).await?;
    Ok(page(&times, share))
}

/// Lists one page of the past changes in a key range. The sender must have permission to read that range.
pub(crate) async fn changes(
    State(shared): State<Arc<Shared>>,
    body: JsonBody<HistoryForm>,
) -> Result<Response, ApiError> {
    let JsonBody { value: form, held: _held, mut caller } = body;
    let encoding = form.encoding;
    let query = form.into_query()?;
    let range = query.range.clone();
    caller.trace.note_key(&range.key);
    shared.ensure_may_read(&caller, &range)?;
    let (found, share) = shared.service_for("the history of keys")?.past.history(query).await?;
    shared.ensure_may_still_read(&mut caller, &range)?;
    let filter = shared.author_filter(&caller).await?;
    let reply_bytes = found.bytes;
    let answer = move || {
        let mut body = HistoryReplyForm::default();
        (body.revision, body.compacted_revision) = (found.revision.0, found.compacted.0);
        (body.next, body.authors) = (found.next, found.records_authors.then_some(filter.shown));
        for PastChange { kv, time_ms, author } in found.changes {
            let mut change = PastChangeForm::new(&kv, time_ms, encoding)?;
            change.author = author.map(|author| filter.apply(author));
            body.changes.push(change);
        }
        Ok(page(&body, share))
    };
    output::write_out(reply_bytes, answer).await?
}
