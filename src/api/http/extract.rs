//! Extractors for a URL's path and query parameters. They refuse an invalid parameter in the API's usual JSON
//! error format, and do not quote it, because it may be a secret or very long.

use std::sync::Arc;

use aspen_client::parse_error::{shown_name, without_input};
use axum::extract::{FromRequestParts, Path, Query};
use axum::http::request::Parts;

use serde::de::DeserializeOwned;

use crate::Shared;
use crate::error::ApiError;

/// The one parameter in a route's path, such as the ID of a node or of a ticket.
pub(crate) struct PathParam(pub(crate) String);

impl FromRequestParts<Arc<Shared>> for PathParam {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, shared: &Arc<Shared>) -> Result<Self, ApiError> {
        let named = Path::<String>::from_request_parts(parts, shared).await;
        named
            .map(|Path(name)| Self(name))
            .map_err(|rejection| ApiError::BadPath { reason: rejection.body_text() })
    }
}

/// The parsed query string.
pub(crate) struct QueryParams<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequestParts<Arc<Shared>> for QueryParams<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, shared: &Arc<Shared>) -> Result<Self, ApiError> {
        // axum would replace such bytes, and the request would then be for another key.
        if percent_encoding::percent_decode_str(parts.uri.query().unwrap_or_default()).decode_utf8().is_err()
        {
            let reason =
                "the query is not UTF-8; send a binary key in base64, with encoding=base64".to_owned();
            return Err(ApiError::BadPath { reason });
        }
        let asked = Query::<T>::from_request_parts(parts, shared).await;
        asked
            .map(|Query(asked)| Self(asked))
            .map_err(|rejection| ApiError::BadPath { reason: query_problem(&rejection.body_text()) })
    }
}

/// Turns axum's message, `Failed …: NAME: PROBLEM`, into one that says what the parameter must be.
fn query_problem(message: &str) -> String {
    let message = message.split_once(": ").map_or(message, |(_, rest)| rest);
    // The message for a missing or repeated parameter does not begin with a name.
    let Some((name, problem)) = message.split_once(": ") else { return without_input(message) };
    let name = shown_name(name);
    // Search from the end, because the input may contain the same words.
    match problem.rsplit_once(", expected ") {
        Some((found, known)) if found.contains("unknown field `") => {
            format!("the query parameter `{name}` is unknown, expected {known}")
        }
        Some((_, expected)) => format!("the query parameter `{name}` must be {expected}"),
        None if problem.contains("`true`") => {
            format!("the query parameter `{name}` must be `true` or `false`")
        }
        None => format!("the query parameter `{name}` must be a whole number within its range"),
    }
}
