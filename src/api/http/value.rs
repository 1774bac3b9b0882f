//! `GET /value`, which answers with the bytes of one key, for scripts.
//!
//! # Invariants
//!
//! Any writer chooses those bytes, and the console runs at the same origin. So a browser must never render or
//! run a value: it is always a download of an opaque type, whatever it contains.

use std::sync::Arc;

use aspen_model::RangeRequest;
use aspen_model::json::Encoding;
use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;

use super::extract::QueryParams;
use crate::Shared;
use crate::admission::output;
use crate::auth::authenticate::Caller;
use crate::error::ApiError;

const HEADERS: [(HeaderName, &str); 6] = [
    (header::CONTENT_TYPE, "application/octet-stream"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::CONTENT_DISPOSITION, "attachment"),
    (header::CONTENT_SECURITY_POLICY, "default-src 'none'; sandbox"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    // A value may be a secret, and a cached copy would not be linearizable.
    (header::CACHE_CONTROL, "no-store"),
];

/// The key is in the query and not in the path, because clients and proxies rewrite `//` and `..` in a path.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Asked {
    key: String,
    /// The encoding of `key`.
    #[serde(default)]
    encoding: Encoding,
}

pub(crate) async fn get(
    State(shared): State<Arc<Shared>>,
    Extension(mut caller): Extension<Caller>,
    headers: HeaderMap,
    QueryParams(Asked { key, encoding }): QueryParams<Asked>,
) -> Result<Response, ApiError> {
    let request = RangeRequest::get(encoding.decode(key, &"key")?);
    request.validate()?;
    let range = request.range();
    caller.trace.note_key(&range.key);
    shared.ensure_may_read(&caller, &range)?;
    let timer = shared.api.load.gets.begin();
    let reply = timer.end(shared.api.kv.read(request).await)?;
    shared.ensure_may_still_read(&mut caller, &range)?;
    let kv = reply.range.kvs.into_iter().next().ok_or(ApiError::NoSuchKey)?;
    let tag = format!("\"{}\"", kv.mod_revision);
    let is_known = has_tag(&headers, &tag);
    let tag = [(header::ETAG, tag)];
    if is_known {
        return Ok((StatusCode::NOT_MODIFIED, HEADERS, tag).into_response());
    }
    let share = output::share_of(kv.value.len(), reply.share).map(Extension);
    Ok((HEADERS, tag, share, kv.value).into_response())
}

/// Whether the request's `If-None-Match` lists `tag`. A proxy that compresses the value makes the tag weak.
fn has_tag(headers: &HeaderMap, tag: &str) -> bool {
    let lists = headers.get_all(header::IF_NONE_MATCH).iter().filter_map(|list| list.to_str().ok());
    lists
        .flat_map(|list| list.split(','))
        .map(str::trim)
        .any(|sent| sent == "*" || sent.trim_start_matches("W/") == tag)
}
