//! HTTP handlers that stream backups, record their completion and progress, and restore them.

use std::io;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aspen_client::BackupBody;
use aspen_model::json::{CatalogForm, ChainProgressForm, RestoreForm, RestoreReplyForm, StoredBackupForm};
use aspen_model::restore_step::Step;
use aspen_model::{
    AuthError, BackupCatalog, BackupOrigin, BackupStatus, ClusterVersion, KvError, Request, RestoreId,
    RestoreMirror, Revision, WriteReply, key_count, limits,
};
use aspen_raft::backend::BackupStream;
use aspen_store::copies::backup::{PLAIN_VERSION, VERSION, is_old_chunk};
use aspen_store::memory::fair_queue::Flow;
use aspen_store::state::StagedRestore;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use bytes::Bytes;
use data_encoding::BASE64;
use futures::{FutureExt, StreamExt};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Name;

use super::extract::QueryParams;
use crate::Shared;
use crate::admission::body::JsonBody;
use crate::admission::elements::Shape;
use crate::auth::audit::Audit;
use crate::auth::authenticate::Caller;
use crate::error::ApiError;
use crate::stream_end::until;

#[derive(serde::Deserialize)]
pub(crate) struct Query {
    /// The backup format version that the client asks for. The default is `PLAIN_VERSION`.
    format: Option<u32>,
    /// The newest backup format version that the client can read. The node may choose it instead of `format`.
    max_format: Option<u32>,
}

/// Chooses a backup's format version: the newest one up to `max_format`, but at least `format`.
///
/// Before cluster version 5, `max_format` cannot raise the result above `PLAIN_VERSION`, because a member
/// could still be downgraded to a release that cannot read newer formats.
fn choose_format(shared: &Shared, format: Option<u32>, max_format: Option<u32>) -> Result<u32, ApiError> {
    let format = format.unwrap_or(PLAIN_VERSION);
    if !(PLAIN_VERSION..=VERSION).contains(&format) {
        return Err(ApiError::BackupFormat { given: format });
    }
    if let Some(given) = max_format.filter(|max_format| *max_format < PLAIN_VERSION) {
        return Err(ApiError::BackupFormat { given });
    }
    let is_upgraded = shared.api.cluster.status().cluster_version >= Some(ClusterVersion::FIFTH);
    let newest = if is_upgraded { VERSION } else { PLAIN_VERSION };
    Ok(max_format.map_or(format, |max_format| max_format.min(newest).max(format)))
}

/// Streams a backup while it is made. The response begins as soon as the backup does. After that, each chunk
/// has a timeout, but the whole backup has none.
pub(crate) async fn backup(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    audit: Audit,
    headers: HeaderMap,
    QueryParams(query): QueryParams<Query>,
) -> Result<impl IntoResponse, ApiError> {
    let format = choose_format(&shared, query.format, query.max_format)?;
    let chunks = audit.run("backup", "", shared.api.kv.backup(origin(&shared).await?, format)).await?;
    Ok(send(&shared, &caller, &headers, chunks))
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct At {
    revision: NonZeroU64,
    format: Option<u32>,
    max_format: Option<u32>,
}

/// Streams a backup of the state at an earlier revision.
pub(crate) async fn backup_at(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    audit: Audit,
    headers: HeaderMap,
    QueryParams(At { revision, format, max_format }): QueryParams<At>,
) -> Result<Response, ApiError> {
    let kv = &shared.service_for("backups of earlier revisions")?.kv;
    let format = choose_format(&shared, format, max_format)?;
    let begun = kv.backup_at(origin(&shared).await?, Revision(revision.get()), format);
    let chunks = audit.run("backup", &format!("of revision {revision}"), begun).await?;
    Ok(send(&shared, &caller, &headers, chunks))
}

async fn origin(shared: &Shared) -> Result<BackupOrigin, KvError> {
    let created_ms = match &shared.api.service {
        Some(service) => service.past.now_ms().await?,
        None => shared.api.access.now_ms(),
    };
    let status = shared.api.cluster.status();
    Ok(BackupOrigin { cluster_id: status.cluster_id, node_id: status.node_id, created_ms })
}

/// Streams a backup until it ends, or until the token of the client that receives it is revoked.
fn send(shared: &Shared, caller: &Caller, headers: &HeaderMap, chunks: BackupStream) -> Response {
    caller.connection.has_backup.store(true, Ordering::Relaxed);
    let revoked = shared.revocation(caller).map(|()| io::Error::other(AuthError::NotAdmitted));
    let kind = [(header::CONTENT_TYPE, "application/octet-stream")];
    let chunks = until(chunks, revoked);
    // An error during the backup is reported in a trailer only if the client has asked for that trailer by
    // name. Other clients must see the connection fail. The header `TE` alone is not enough, because browsers
    // send it but ignore trailers.
    if !headers.contains_key(header::TE) || !headers.contains_key(BackupBody::ERROR_TRAILER) {
        return (kind, Body::from_stream(chunks)).into_response();
    }
    let frames = chunks.map(|chunk| chunk.map(Frame::data).or_else(error_trailer));
    (kind, [(header::TRAILER, BackupBody::ERROR_TRAILER)], Body::new(StreamBody::new(frames))).into_response()
}

fn error_trailer(error: io::Error) -> io::Result<Frame<Bytes>> {
    // Convert bytes, because the conversion of a string refuses all that is not ASCII.
    let reason = HeaderValue::from_bytes(error.to_string().as_bytes()).map_err(|_| error)?;
    let mut trailers = HeaderMap::new();
    trailers.insert(BackupBody::ERROR_TRAILER, reason);
    Ok(Frame::trailers(trailers))
}

/// Handles a client's report that it has stored a backup, and records that in the audit log. Only the client
/// can know whether the backup reached its destination.
pub(crate) async fn stored(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
    body: JsonBody<StoredBackupForm>,
) -> Result<Json<StoredBackupForm>, ApiError> {
    shared.service_for("backups")?.audit.note_backup(&audit.user, &body.value.location).await?;
    Ok(Json(body.value))
}

#[derive(serde::Deserialize)]
pub(crate) struct CatalogQuery {
    /// The checksum of the catalog (leases, users, roles and clients) that the client already has. If the
    /// catalog is unchanged, it is not sent again.
    known: Option<u32>,
}

/// Sends the backup catalog: the leases, users, roles and clients. A continuous backup needs this route,
/// because its watch reports only changes of keys.
pub(crate) async fn catalog(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
    QueryParams(CatalogQuery { known }): QueryParams<CatalogQuery>,
) -> Result<Json<CatalogForm>, ApiError> {
    let service = shared.service_for("backups")?;
    let form = service.kv.catalog(known).await?;
    if form.catalog.is_some() {
        service.audit.note_catalog(&audit.user);
    }
    Ok(Json(form))
}

/// Handles a progress report from the process that writes a continuous backup. Records the newest time that
/// can be restored from that backup, and passes it on to the other members.
pub(crate) async fn progress(
    State(shared): State<Arc<Shared>>,
    body: JsonBody<ChainProgressForm>,
) -> Json<ChainProgressForm> {
    if let Some(service) = &shared.api.service {
        let now_ms = service.past.now_ms().await.unwrap_or_else(|_| shared.api.access.now_ms());
        // The restorable time is `now_ms` minus `behind_ms`. A reported `behind_ms` of `u32::MAX` means that
        // nothing can be restored from the backup. Replace it with `now_ms`, so that the restorable time
        // is 0.
        let behind_ms = if body.value.behind_ms == u32::MAX { now_ms } else { body.value.behind_ms.into() };
        service.replica.chain.note(shared.api.cluster.status().node_id, now_ms, behind_ms);
        shared.api.agents.share_chain_progress().await;
    }
    Json(body.value)
}

/// Reports how recent the cluster's backups are. Returns `None` if the node has no cluster yet, or runs the
/// hiqlite backend. This needs no leader, and takes less than a second.
pub(super) async fn status(shared: &Shared) -> Option<BackupStatus> {
    let service = shared.api.service.as_ref().filter(|_| shared.api.cluster.status().cluster_id.is_some())?;
    let (last, ()) =
        tokio::join!(service.audit.last_backup_in_time(), shared.api.agents.share_chain_progress());
    let last_backup_ms = last.map(|last| last.at_ms);
    // A chain whose member was removed may have been deleted with that member's machine.
    let members: Vec<_> = shared.api.cluster.status().members.iter().map(|it| it.node_id).collect();
    let report = service.replica.chain.last().filter(|report| report.removed_member(&members).is_none());
    let restorable_ms = report.map(|report| report.restorable_ms);
    Some(BackupStatus::new(shared.api.access.now_ms(), last_backup_ms, restorable_ms))
}

/// Runs one step of a restore, such as beginning it, writing a chunk of the backup, or committing. The client
/// sends each step as a separate request.
pub(crate) async fn restore(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
    body: JsonBody<RestoreForm>,
) -> Result<Json<RestoreReplyForm>, ApiError> {
    shared.large_calls.run(run_step(shared.clone(), audit, body)).await?
}

/// Counts the list elements in a restore request's base64-encoded protobuf, so that memory can be reserved to
/// decode them. Only the `catalog` and `mirror` fields are counted. Fails if there are too many elements.
fn count_elements(form: &RestoreForm) -> Result<usize, KvError> {
    let catalog = form.catalog.iter().map(|catalog| (BackupCatalog::full_name(), &catalog.part));
    let mirror = form.mirror.iter().map(|mirror| (RestoreMirror::full_name(), &mirror.changes));
    let counts = catalog
        .chain(mirror)
        .map(|(name, text)| Shape::of(&name).count(&BASE64.decode(text.as_bytes()).unwrap_or_default()));
    // A mirror step copies the changes of one revision, which may be a range delete. So the limit is the
    // number of keys that the largest delete can remove.
    let (ops, max_ops) = (counts.sum(), limits::DELETE_CEILING_KEYS);
    if ops > max_ops { Err(KvError::TooManyOps { ops, max_ops }) } else { Ok(ops) }
}

/// Refuses to commit a restore that has lost its catalog, and so would expose keys that authentication
/// protected. This check precedes the log, because members of every release must apply a logged commit alike.
async fn ensure_auth_is_staged(shared: &Shared, id: RestoreId) -> Result<(), ApiError> {
    let Some(service) = &shared.api.service else { return Ok(()) };
    service.state.catch_up().await?;
    let has_lost_auth = service.replica.reader().has_restore_lost_auth(id).await?;
    if has_lost_auth { Err(ApiError::CatalogLost { id }) } else { Ok(()) }
}

async fn run_step(
    shared: Arc<Shared>,
    audit: Audit,
    body: JsonBody<RestoreForm>,
) -> Result<Json<RestoreReplyForm>, ApiError> {
    let JsonBody { value: form, mut held, .. } = body;
    held.elements = shared.replies.reserve_operations(Flow::current(), count_elements(&form)?).await?;
    let mut step = form.into_step()?;
    if let Some(Step::Catalog(catalog)) = &mut step.step
        && catalog.part.as_ref().is_some_and(|part| part.auth_enabled)
    {
        catalog.token_key = rand::random::<[u8; 32]>().to_vec().into();
    }
    if let (Some(Step::Commit(_)), Some(id)) = (&step.step, step.restore_id()) {
        ensure_auth_is_staged(&shared, id).await?;
    }
    let described = match &step.step {
        Some(Step::Catalog(catalog)) if !catalog.token_key.is_empty() => {
            step.restore_id().map(|id| (StagedRestore::AUTH_ACTION, id.to_string()))
        }
        Some(Step::Begin(begin)) => {
            let replaces = if begin.replace { ", to replace all keys" } else { "" };
            Some(("restore begin", format!("backup of revision {}{replaces}", begin.revision)))
        }
        Some(Step::Commit(totals)) => Some(("restore commit", key_count(totals.keys))),
        Some(Step::Abort(_)) => Some(("restore abort", String::new())),
        Some(Step::RaiseRevision(_)) => Some(("restore raise-revision", String::new())),
        Some(Step::Catalog(_) | Step::Chunk(_) | Step::Mirror(_)) | None => None,
    };
    // If the chunk's rows are in the backup format of release 0.1.0, mark the request as needing cluster
    // version 2. Members that support only version 1 cannot apply such rows, so the chunk must not enter
    // their log.
    let follows_version_2 = matches!(&step.step, Some(Step::Chunk(chunk)) if is_old_chunk(&chunk.rows));
    let written = shared.api.kv.write(Request { follows_version_2, ..Request::new(step) }.into());
    let WriteReply { reply, .. } = match described {
        Some((action, detail)) => audit.run(action, &detail, written).await?,
        None => written.await?,
    };
    drop(held);
    Ok(Json(RestoreReplyForm::new(&reply)?))
}
