//! Says what each of etcd's calls needs, and takes it through the [gate].
//!
//! A call meets the gate up to three times:
//!
//! 1. Before its credentials are checked, because a node that has not caught up may not know them.
//! 2. Once its message has arrived, if the need depends on that. For example, a range may be serializable.
//! 3. After an error which proves that it had no effect, because the standing may have changed meanwhile.
//!    That includes credentials of the Go client which no leader could confirm.

use aspen_access::looks_like_client_token;
use aspen_model::messages::etcdserverpb::{AuthenticateRequest, MemberListRequest};
use aspen_model::{ROOT, RangeRequest, TxnRequest};
use aspen_service::replica::standing::Standing;
use aspen_store::mvcc::tight::Tight;
use bytes::Bytes;
use prost::Message;

use super::method::{Handler, Method};
use super::{Credentials, Node};
use crate::admission::elements::IN_TASK_MAX_FIELDS;
use crate::call_kind::Need;
use crate::gate::{self, Verdict};
use crate::middleware::Kind;
use crate::refusal::Refusal;

impl Method {
    /// The least and the most that a call of this method needs. A method that is not listed needs a leader.
    pub(super) fn needs(&self) -> [Need; 2] {
        match (self.request.trim_start_matches("etcdserverpb."), &self.handler) {
            _ if self.kind == Kind::Probes => [Need::Nothing; 2],
            ("RangeRequest" | "TxnRequest", _) => [Need::State, Need::Leader],
            ("MemberListRequest", _) => [Need::Members, Need::Leader],
            ("AuthenticateRequest", _) => [Need::Nothing, Need::Leader],
            ("StatusRequest" | "AlarmRequest" | "HashRequest" | "HashKVRequest" | "DefragmentRequest", _) => {
                [Need::Nothing; 2]
            }
            // No member serves these calls.
            ("MemberAddRequest" | "MemberUpdateRequest", _) => [Need::Nothing; 2],
            ("WatchRequest", _) => [Need::Watch; 2],
            (_, Handler::Streaming(_)) => [Need::LeaderStream; 2],
            (_, Handler::Unary(_)) => [Need::Leader; 2],
        }
    }

    /// What the call with this request needs. A request that cannot be decoded here is left to its handler.
    fn need_of(&self, node: &Node, message: Bytes) -> Need {
        let needs_leader = match self.request.trim_start_matches("etcdserverpb.") {
            _ if self.shape.count_within(&message, IN_TASK_MAX_FIELDS).is_none() => false,
            "RangeRequest" => RangeRequest::decode(message).is_ok_and(|range| !range.serializable),
            "TxnRequest" => {
                Tight::<TxnRequest>::decode(message).is_ok_and(|Tight(txn)| !txn.is_serializable())
            }
            "MemberListRequest" => MemberListRequest::decode(message).is_ok_and(|list| list.linearizable),
            "AuthenticateRequest" => {
                AuthenticateRequest::decode(message).is_ok_and(|login| !can_verify(node, &login))
            }
            _ => false,
        };
        self.needs()[usize::from(needs_leader)]
    }

    /// Whether a call makes at most one write, and can fail after it only with an unknown outcome. A lock,
    /// for example, may fail with any error after it has written its key.
    fn writes_at_most_once(&self) -> bool {
        let request = self.request.trim_start_matches("etcdserverpb.");
        !self.may_write() || matches!(request, "PutRequest" | "DeleteRangeRequest" | "TxnRequest")
    }
}

/// Whether this member can accept or reject a login without the leader's lists of users and clients. A user
/// or a client that it does not know may have been added since it was cut off.
fn can_verify(node: &Node, login: &AuthenticateRequest) -> bool {
    let access = &node.api.access;
    let token = login.password.as_bytes();
    if login.name == ROOT && access.is_node_token(token) {
        return true;
    }
    if looks_like_client_token(token) {
        return access.client_with_token(token).is_some();
    }
    node.api.service.as_ref().is_some_and(|service| {
        let reader = service.replica.reader();
        reader.auth_mark().is_enabled && reader.auth().user(&login.name).is_ok_and(|user| user.is_some())
    })
}

/// Holds or refuses a unary call whose message has arrived.
pub(super) async fn pass(
    node: &Node,
    method: &Method,
    sender: &Credentials,
    message: Bytes,
) -> Result<(), Refusal> {
    node.pass(sender, method.need_of(node, message)).await
}

/// Sends a gRPC client elsewhere if its call has failed without an effect, and this node would now refuse it.
/// A member that is merely cut off keeps the error.
pub(super) fn reconsider(node: &Node, method: &Method, sender: &Credentials, refusal: Refusal) -> Refusal {
    let Some(service) = node.api.service.as_ref() else { return refusal };
    // `anonymous.rs` reconsiders a login itself.
    let may_repeat = method.kind != Kind::LogsIn && method.writes_at_most_once() && lacks_cluster(&refusal);
    if !sender.way.is_grpc() || !may_repeat {
        return refusal;
    }
    let standing = service.replica.renew_standing();
    match sender.verdict(standing, sender.needs[0]) {
        Verdict::Refuse(_, reply) if standing != Standing::CutOff => node.refusal(reply),
        _ => refusal,
    }
}

/// Like [`gate::lacks_cluster`], for the refusal of a call.
pub(super) fn lacks_cluster(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Kv(error) if gate::lacks_cluster(error))
}
