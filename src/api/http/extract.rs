//! The name in a path, refused in the form of every other failure where it is no text.

use std::sync::Arc;

use axum::extract::{FromRequestParts, Path, Query};
use axum::http::request::Parts;

use serde::de::DeserializeOwned;

use crate::Shared;
use crate::error::ApiError;

/// What a path names: a node, or a ticket.
pub(crate) struct Named(pub(crate) String);

impl FromRequestParts<Arc<Shared>> for Named {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, shared: &Arc<Shared>) -> Result<Self, ApiError> {
        let named = Path::<String>::from_request_parts(parts, shared).await;
        named.map(|Path(name)| Self(name)).map_err(|rejection| ApiError::BadPath {
            path: parts.uri.path().to_owned(),
            reason: rejection.body_text(),
        })
    }
}

/// What stands behind the question mark of a path, refused in the same form.
pub(crate) struct Asked<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequestParts<Arc<Shared>> for Asked<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, shared: &Arc<Shared>) -> Result<Self, ApiError> {
        let asked = Query::<T>::from_request_parts(parts, shared).await;
        asked.map(|Query(asked)| Self(asked)).map_err(|rejection| ApiError::BadPath {
            path: parts.uri.to_string(),
            reason: rejection.body_text(),
        })
    }
}
