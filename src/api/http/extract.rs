//! Extractors for a URL's path and query parameters. They refuse an invalid parameter in the API's usual JSON
//! error format.

use std::sync::Arc;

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
        named.map(|Path(name)| Self(name)).map_err(|rejection| ApiError::BadPath {
            path: parts.uri.path().to_owned(),
            reason: rejection.body_text(),
        })
    }
}

/// The parsed query string.
pub(crate) struct QueryParams<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequestParts<Arc<Shared>> for QueryParams<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, shared: &Arc<Shared>) -> Result<Self, ApiError> {
        let asked = Query::<T>::from_request_parts(parts, shared).await;
        asked.map(|Query(asked)| Self(asked)).map_err(|rejection| ApiError::BadPath {
            path: parts.uri.to_string(),
            reason: rejection.body_text(),
        })
    }
}
