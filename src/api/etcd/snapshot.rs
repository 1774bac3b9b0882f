//! Serves `etcdctl snapshot save`: streams the state as an etcd database file, followed by that file's
//! SHA-256.

use std::sync::atomic::Ordering;

use aspen_model::BackupOrigin;
use aspen_model::messages::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use aspen_store::copies::etcd_snapshot::Export;
use bytes::Bytes;
use futures::{StreamExt, stream};
use sha2::{Digest, Sha256};
use tonic::Status;

use super::framing::Messages;
use super::{Caller, ETCD_VERSION, Node};
use crate::auth::password;
use crate::error::ApiError;

/// Maximum number of users that one warning lists by name.
const NAMES_MAX_COUNT: usize = 10;

pub(super) async fn snapshot(
    node: Node,
    caller: Caller,
    _: Messages<SnapshotRequest>,
) -> Result<Messages<SnapshotResponse>, ApiError> {
    let status = node.api.cluster.status();
    let origin = BackupOrigin {
        cluster_id: status.cluster_id,
        node_id: status.node_id,
        created_ms: node.api.access.now_ms(),
    };
    let root_password = match node.api.access.node_token() {
        Some(token) => Some(password::hash_for_etcd(token).await?.into()),
        None => None,
    };
    let begun = node.service()?.kv.etcd_snapshot(Export { origin, root_password });
    let chunks = node.audit(&caller).run("backup", "", begun).await?;
    caller.connection.has_backup.store(true, Ordering::Relaxed);
    log_differences(&node)?;
    let header = node.header_applied()?;
    let response = move |blob: Bytes, remaining_bytes| SnapshotResponse {
        header,
        remaining_bytes,
        blob,
        version: ETCD_VERSION.to_owned(),
    };
    let blobs = stream::try_unfold(Some((chunks, Sha256::new())), move |state| async move {
        let Some((mut chunks, mut hash)) = state else { return Ok(None) };
        let Some(chunk) = chunks.next().await else {
            return Ok(Some((response(Bytes::copy_from_slice(&hash.finalize()), 0), None)));
        };
        let chunk = chunk.map_err(|error| Status::unavailable(error.to_string()))?;
        hash.update(&chunk);
        // The snapshot's total length is unknown, so `remaining_bytes` counts only the hash that follows the
        // last chunk.
        Ok(Some((response(chunk, Sha256::output_size() as u64), Some((chunks, hash)))))
    });
    Ok(blobs.boxed())
}

/// Logs how authentication would differ in an etcd that is restored from this node's snapshot. The warnings
/// go to the log and not to the client, because `etcdctl` prints a server's errors but no warnings.
fn log_differences(node: &Node) -> Result<(), ApiError> {
    let reader = node.service()?.replica.reader();
    let access = &node.api.access;
    if access.needs_token() && !reader.auth_mark().is_enabled {
        tracing::info!(
            "an etcd that is restored from this snapshot requires the user root, with this node's token as the password. All other users can log in there too"
        );
    }
    if !access.replicated().is_empty() || !access.configured().is_empty() {
        tracing::warn!(
            "an etcd that is restored from this snapshot does not know Aspen's clients. Create users for them"
        );
    }
    let auth = reader.auth();
    let mut locked_out = Vec::new();
    for name in auth.users()? {
        if auth
            .user(&name)?
            .is_some_and(|user| !user.password.is_empty() && !password::is_bcrypt(&user.password))
        {
            locked_out.push(name);
        }
    }
    if !locked_out.is_empty() {
        let more = if locked_out.len() > NAMES_MAX_COUNT { " and others" } else { "" };
        locked_out.truncate(NAMES_MAX_COUNT);
        tracing::warn!(
            "an etcd that is restored from this snapshot cannot verify the passwords of {locked_out:?}{more}. \
             Before a move to etcd, set them again with `aspen user passwd`, with at most 71 bytes"
        );
    }
    Ok(())
}
