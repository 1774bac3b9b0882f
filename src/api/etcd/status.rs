//! Answers `etcdctl endpoint status`.
//!
//! The response has two fields that the released `StatusResponse` of `aspen-model` lacks, and that type
//! cannot grow. So the response is declared again here, and `admission/elements.rs` adds the two fields to
//! its descriptor.

use aspen_model::messages::etcdserverpb::StatusRequest;
use aspen_model::{ResponseHeader, Role, signed};
use aspen_service::maintenance::disk::monitor::quota_bytes;
use prost::{Message, Name};

use super::{Caller, ETCD_VERSION, Node};
use crate::refusal::Refusal;

/// The storage version of the etcd that [`ETCD_VERSION`] names. It has no patch level.
const STORAGE_VERSION: &str = "3.5.0";

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(string, tag = "2")]
    version: String,
    #[prost(int64, tag = "3")]
    db_size: i64,
    #[prost(uint64, tag = "4")]
    leader: u64,
    #[prost(uint64, tag = "5")]
    raft_index: u64,
    #[prost(uint64, tag = "6")]
    raft_term: u64,
    #[prost(uint64, tag = "7")]
    raft_applied_index: u64,
    #[prost(string, repeated, tag = "8")]
    errors: Vec<String>,
    #[prost(int64, tag = "9")]
    db_size_in_use: i64,
    #[prost(bool, tag = "10")]
    is_learner: bool,
    #[prost(string, tag = "11")]
    storage_version: String,
    #[prost(int64, tag = "12")]
    db_size_quota: i64,
}

impl Name for StatusResponse {
    const NAME: &'static str = "StatusResponse";
    const PACKAGE: &'static str = "etcdserverpb";
}

pub(super) async fn status(node: Node, _: Caller, _: StatusRequest) -> Result<StatusResponse, Refusal> {
    let status = node.api.cluster.status();
    let replica = &node.service()?.replica;
    let bytes = replica.reader().last_file_bytes();
    let quota = quota_bytes(&replica.disk().status(std::time::Instant::now()), bytes);
    // Raft remembers its last leader, which may be this node, long after it has lost contact.
    let has_leader = replica.has_leader();
    Ok(StatusResponse {
        header: node.header(status.revision)?,
        version: ETCD_VERSION.to_owned(),
        db_size: signed(bytes),
        db_size_in_use: signed(bytes),
        leader: status.leader.filter(|_| has_leader).map_or(0, |leader| leader.0),
        raft_index: status.last_log_index.unwrap_or(0),
        raft_applied_index: status.applied_index.unwrap_or(0),
        raft_term: status.term,
        errors: if node.api.is_healthy(status.state) { Vec::new() } else { vec![status.detail.clone()] },
        is_learner: status.role == Role::Learner,
        storage_version: STORAGE_VERSION.to_owned(),
        db_size_quota: quota.map_or(0, signed),
    })
}
