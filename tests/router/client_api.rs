//! What clients are promised, through the key-value service of any node.

mod forwarding;
mod reads;
mod removals;
mod writes;

use std::sync::Arc;

use aspen_model::{KvError, MembershipChange, NodeId, Peer, RangeRequest, Request};
use aspen_raft::backend::KeyValueStore;
use aspen_service::Services;
use aspen_service::members::RaftCluster;
use aspen_store::metadata::Metadata;
use bytes::Bytes;

use crate::support::faults::Fate;
use crate::support::rpc::RpcKind;
use crate::support::storage::Storage;
use crate::support::{AspenRouter, ids, info};

fn key(name: &str) -> Bytes {
    Bytes::from(name.to_owned())
}

fn put(name: &str, value: &str) -> Request {
    Request::put(key(name), Bytes::from(value.to_owned()))
}

/// The value that a linearizable read on a node finds.
async fn get(service: &Services, name: &str) -> Result<Option<String>, KvError> {
    let reply = service.kv.read(RangeRequest::get(key(name))).await?;
    Ok(reply.range.kvs.first().map(|kv| String::from_utf8(kv.value.to_vec()).unwrap()))
}

fn found(value: &str) -> Result<Option<String>, KvError> {
    Ok(Some(value.to_owned()))
}

async fn three(storage: Storage) -> (AspenRouter, [Services; 3]) {
    let mut router = AspenRouter::new(storage);
    router.new_cluster(&[1, 2, 3], &[]).await;
    let services = [router.serve(1).await, router.serve(2).await, router.serve(3).await];
    (router, services)
}

/// Decides the fate of the answer to the `nth` forwarded request from now on. A change of members is the
/// second request, behind the one that confirms the quorum.
fn disturb_answer(router: &AspenRouter, nth: usize, fate: Fate) {
    let (mut count, mut fate) = (0, Some(fate));
    router.after(move |rpc| {
        count += usize::from(rpc.kind() == RpcKind::Forward);
        fate.take_if(|_| count == nth).unwrap_or(Fate::Pass)
    });
}

fn cluster_of(service: &Services, id: u64) -> RaftCluster {
    let metadata = Metadata::in_memory(NodeId(id), info(id).public_key);
    RaftCluster::new(
        service.state.clone(),
        metadata,
        Arc::new(move || Peer { node_id: NodeId(id), info: info(id) }),
    )
}

fn removal_of(id: u64) -> MembershipChange {
    MembershipChange { remove: ids(&[id]), ..MembershipChange::default() }
}
