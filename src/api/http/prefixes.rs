//! Lists the key prefixes that the sender may read, so that the web console can start by showing one of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use aspen_model::KeyRange;
use aspen_store::mvcc::auth::Access;
use axum::extract::State;
use axum::{Extension, Json};
use bytes::Bytes;
use data_encoding::BASE64;
use serde_json::{Value, json};

use crate::Shared;
use crate::auth::authenticate::Caller;
use crate::error::ApiError;

pub(crate) async fn readable(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<Value>, ApiError> {
    let granted = shared.granted_ranges(&caller, Access::Read)?;
    let candidates: BTreeSet<Bytes> =
        granted.into_iter().map(|range| range.key).chain([Bytes::new()]).collect();
    let mut prefixes: Vec<Bytes> = Vec::new();
    // Keep each readable prefix, unless a shorter one already covers it. The candidates are sorted, so only
    // the last prefix that was kept can cover the next one.
    for prefix in candidates {
        let is_included = prefixes.last().is_some_and(|shorter| prefix.starts_with(shorter));
        if !is_included && shared.ensure_may_read(&caller, &KeyRange::owned_prefix(prefix.clone())).is_ok() {
            prefixes.push(prefix);
        }
    }
    let prefixes: Vec<String> = prefixes.iter().map(|prefix| BASE64.encode(prefix)).collect();
    Ok(Json(json!({ "prefixes": prefixes })))
}
