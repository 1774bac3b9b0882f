//! Lists the prefixes that the sender may read, so that the console can open on one of them.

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
use crate::auth::authenticate::{Caller, Credentials};
use crate::error::ApiError;
use crate::refusal::Refusal;

pub(crate) async fn readable(
    State(shared): State<Arc<Shared>>,
    Extension(sender): Extension<Credentials>,
) -> Result<Json<Value>, ApiError> {
    let caller = shared.caller(&sender)?;
    let mut prefixes: Vec<Bytes> = Vec::new();
    // In this order a prefix comes right before those that it includes.
    for prefix in candidates(&shared, &caller)? {
        let is_included = prefixes.last().is_some_and(|shorter| prefix.starts_with(shorter));
        if !is_included && shared.ensure_may_read(&caller, &KeyRange::prefix(prefix.clone())).is_ok() {
            prefixes.push(prefix);
        }
    }
    let prefixes: Vec<String> = prefixes.iter().map(|prefix| BASE64.encode(prefix)).collect();
    Ok(Json(json!({ "prefixes": prefixes })))
}

/// The empty prefix, and the first key of each range that the caller's user or one of its clients may read.
fn candidates(shared: &Shared, caller: &Caller) -> Result<BTreeSet<Bytes>, Refusal> {
    let mut granted = Vec::new();
    if let Some(user) = caller.user() {
        granted.extend(shared.service()?.replica.reader().auth().granted(&user.roles, Access::Read)?);
    }
    for client in caller.clients() {
        granted.extend(shared.service()?.replica.reader().auth().granted_to(client, Access::Read)?);
    }
    Ok(granted.into_iter().map(|range| range.key).chain([Bytes::new()]).collect())
}
