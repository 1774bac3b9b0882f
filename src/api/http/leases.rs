//! The HTTP handlers that grant, list, show, renew and revoke leases, for JSON clients such as `curl`.

use std::sync::Arc;

use aspen_client::printable;
use aspen_model::json::{Encoding, GrantForm, LeaseForm, LeaseLeftForm, LeasesForm, WriteReplyForm};
use aspen_model::messages::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use aspen_model::{KvError, signed};
use aspen_store::mvcc::lease_keys::keys_in;
use axum::extract::State;
use axum::{Extension, Json};

use super::extract::{PathParam, QueryParams};
use crate::admission::body::JsonBody;
use crate::auth::authenticate::Caller;
use crate::error::ApiError;
use crate::etcd::{lease, run};
use crate::policy::Audience;
use crate::{Node, Shared};

fn lease_id(PathParam(id): PathParam) -> Result<i64, ApiError> {
    let unknown = |_| ApiError::Kv(KvError::LeaseNotFound);
    id.parse::<u64>().map(u64::cast_signed).map_err(unknown)
}

pub(crate) async fn grant(
    State(shared): State<Arc<Shared>>,
    body: JsonBody<GrantForm>,
) -> Result<Json<LeaseForm>, ApiError> {
    let GrantForm { ttl_s, lease } = body.value;
    let request = LeaseGrantRequest { ttl: signed(ttl_s), id: lease.unwrap_or(0).cast_signed() };
    let granted = run(&Node(shared), &body.caller, request, lease::grant).await?;
    Ok(Json(LeaseForm { lease: granted.id.cast_unsigned(), ttl_s: granted.ttl.cast_unsigned() }))
}

pub(crate) async fn list(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<LeasesForm>, ApiError> {
    let mut leases = Node(shared).list_leases(&caller).await?;
    // Sort by ID. That order does not change when leases are renewed, so the console can show the list in
    // pages.
    leases.sort_unstable();
    Ok(Json(LeasesForm { leases: leases.into_iter().map(i64::cast_unsigned).collect() }))
}

/// The query parameter that chooses the encoding of keys in the response.
#[derive(Default, serde::Deserialize)]
pub(crate) struct Encoded {
    #[serde(default)]
    encoding: Encoding,
}

pub(crate) async fn show(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    QueryParams(Encoded { encoding }): QueryParams<Encoded>,
    id: PathParam,
) -> Result<Json<LeaseLeftForm>, ApiError> {
    let id = lease_id(id)?;
    let lease = shared.service()?.leases.get(id, true).await?.ok_or(KvError::LeaseNotFound)?;
    shared.service()?.leases.ensure_keys_fit_json(&lease.encoded_keys)?;
    // Look up the sender's permissions only after the read, because this node may have lagged behind a change
    // of permissions when the request arrived.
    let caller = shared.reidentify(&caller)?;
    shared.ensure_may_read_attached(&caller, keys_in(&lease.encoded_keys))?;
    let keys = keys_in(&lease.encoded_keys).map(|key| encoding.encode(key, &"keys"));
    let mut form = LeaseLeftForm::default();
    form.lease = id.cast_unsigned();
    form.ttl_s = lease.time.ttl.as_secs();
    form.left_s = lease.time.left.as_secs();
    form.keys = keys.collect::<Result<_, _>>()?;
    Ok(Json(form))
}

pub(crate) async fn renew(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    id: PathParam,
) -> Result<Json<LeaseForm>, ApiError> {
    shared.ensure_writer(&caller)?;
    let id = lease_id(id)?;
    match lease::renew(&Node(shared), &caller, id).await? {
        0 => Err(KvError::LeaseNotFound.into()),
        ttl_s => Ok(Json(LeaseForm { lease: id.cast_unsigned(), ttl_s })),
    }
}

/// The query parameter with which a person's revocation asks for a record in the audit log.
#[derive(Default, serde::Deserialize)]
pub(crate) struct Audited {
    #[serde(default)]
    audit: bool,
}

/// Revokes a lease. Programs revoke their own leases all the time, so only a revocation that asks for it is
/// audited. Its sender must be an administrator, or any writer could push all other records out of the log.
pub(crate) async fn revoke(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    QueryParams(Audited { audit }): QueryParams<Audited>,
    id: PathParam,
) -> Result<Json<WriteReplyForm>, ApiError> {
    let (id, node) = (lease_id(id)?, Node(shared.clone()));
    let revoke =
        |node: Node, caller, id| async move { node.revoke(&caller, LeaseRevokeRequest { id }).await };
    let revocation = Box::pin(run(&node, &caller, id, revoke));
    let reply = if audit && let Ok(caller) = shared.caller_among(Audience::Operators, &caller).await {
        let detail = Box::pin(describe(&shared, id)).await;
        shared.audit(&caller).run("lease revoke", &detail, revocation).await?
    } else {
        revocation.await?
    };
    Ok(Json(WriteReplyForm::new(&reply, Encoding::Utf8)?))
}

/// Names a lease for the audit log, with its first key if that can be read. The key shows which lock it held.
async fn describe(shared: &Shared, id: i64) -> String {
    let lease = match &shared.api.service {
        Some(service) => service.leases.get(id, true).await.ok().flatten(),
        None => None,
    };
    let encoded_keys = lease.as_ref().map_or(&[][..], |lease| lease.encoded_keys.as_slice());
    match (keys_in(encoded_keys).next().map(printable::bytes), keys_in(encoded_keys).count()) {
        (None, _) => format!("{id:x}"),
        (Some(key), 1) => format!("{id:x} with the key {key}"),
        (Some(key), count) => format!("{id:x} with {count} keys, such as {key}"),
    }
}
