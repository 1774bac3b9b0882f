//! Takes etcd's calls through the [gate], and finds out from their messages what they need.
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

use super::method::Method;
use super::{Credentials, Node, Shared};
use crate::admission::elements::IN_TASK_MAX_FIELDS;
use crate::call_kind::Need;
use crate::error::ApiError;
use crate::gate::{self, Verdict};
use crate::policy::Audience;
use crate::row::Effect;

pub(super) fn range(_: &Shared, message: Bytes) -> bool {
    RangeRequest::decode(message).is_ok_and(|range| !range.serializable)
}

pub(super) fn txn(_: &Shared, message: Bytes) -> bool {
    Tight::<TxnRequest>::decode(message).is_ok_and(|Tight(txn)| !txn.is_serializable())
}

pub(super) fn member_list(_: &Shared, message: Bytes) -> bool {
    MemberListRequest::decode(message).is_ok_and(|list| list.linearizable)
}

pub(super) fn login(node: &Shared, message: Bytes) -> bool {
    AuthenticateRequest::decode(message).is_ok_and(|login| !can_verify(node, &login))
}

/// Whether this member can accept or reject a login without the leader's lists of users and clients. A user
/// or a client that it does not know may have been added since it was cut off.
fn can_verify(node: &Shared, login: &AuthenticateRequest) -> bool {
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

/// Holds or refuses a unary call whose message has arrived. One that cannot be decoded here is left to its
/// handler.
pub(super) async fn pass(
    node: &Node,
    method: &Method,
    sender: &Credentials,
    message: Bytes,
) -> Result<(), ApiError> {
    let is_small = method.shape.count_within(&message, IN_TASK_MAX_FIELDS).is_some();
    let needs_leader = is_small && method.row.needs_leader_if.is_some_and(|holds| holds(node, message));
    node.pass(sender, if needs_leader { Need::Leader } else { method.row.need }).await
}

/// Sends a gRPC client elsewhere if its call has failed without an effect, and this node would now refuse it.
/// A member that is merely cut off keeps the error.
pub(super) fn reconsider(node: &Node, sender: &Credentials, refusal: ApiError) -> ApiError {
    let Some(service) = node.api.service.as_ref() else { return refusal };
    // A lock, for example, may fail with any error after it has written its key.
    let writes_at_most_once = !sender.row.may_write() || sender.row.effect == Effect::WritesKeys;
    // `anonymous.rs` reconsiders a login itself.
    let may_repeat =
        sender.row.audience() != Audience::Login && writes_at_most_once && gate::lacks_cluster(&refusal);
    if !sender.way.is_grpc() || !may_repeat {
        return refusal;
    }
    let standing = service.replica.renew_standing();
    match sender.verdict(standing, sender.row.need) {
        Verdict::Refuse(_, reply) if standing != Standing::CutOff => node.refusal(reply),
        _ => refusal,
    }
}
