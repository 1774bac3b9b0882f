//! Sends gRPC clients to another member while this one is cut off from the leader.
//!
//! etcd's Go client spreads its calls over all members that it reaches, so a member that holds them stalls
//! every program. The JSON gateway must keep holding them: Patroni repeats a refused call on the same member,
//! and moves on only after a timeout.
//!
//! # Invariants
//! - A call is refused with [`Refusal::no_connection`] only before its handler has begun, because the client
//!   repeats it even if it writes. No error of a handler becomes that refusal: a lock, for example, may fail
//!   after its first write. The only exception is a failed login, which writes nothing.
//! - Without `hasleader`, a call that this member can serve alone is never refused.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use aspen_access::looks_like_client_token;
use aspen_model::messages::etcdserverpb::{AuthenticateRequest, MemberListRequest};
use aspen_model::{KvError, ROOT, RangeRequest, TxnRequest};
use aspen_store::mutex::lock_anyway;
use aspen_store::mvcc::tight::Tight;
use bytes::Bytes;
use futures::StreamExt;
use prost::Message;
use tonic::Status;

use super::framing::Messages;
use super::method::{Answered, Method};
use super::outgoing::Outgoing;
use super::{Credentials, Node, calls};
use crate::admission::elements::IN_TASK_MAX_FIELDS;
use crate::middleware::Kind;
use crate::middleware::stream_end::until;
use crate::refusal::Refusal;

/// Time that a call is held before it is refused. The Go client makes 100 attempts, which thus last for 25 s
/// if no member has a leader.
const HOLD_MS: u64 = 250;

impl Node {
    pub(super) fn is_cut_off(&self) -> bool {
        self.api.service.as_ref().is_some_and(|service| service.state.leader_contact.is_cut_off())
    }
}

/// Holds a unary call that needs a leader, and refuses it if this member is then still cut off. The call's
/// handler must not have begun.
pub(super) async fn admit(
    node: &Node,
    method: &Method,
    sender: &Credentials,
    message: Bytes,
) -> Result<(), Refusal> {
    if !sender.needs_leader && !needs_leader(node, method, message) {
        return Ok(());
    }
    tokio::time::sleep(Duration::from_millis(HOLD_MS)).await;
    if !node.is_cut_off() {
        return Ok(());
    }
    Err(elsewhere(sender))
}

/// Runs a login. If it fails while this member is cut off, the client is sent elsewhere, because the majority
/// may have changed the password. The connection remembers that login, so that the client's 100 attempts cost
/// only one hash. Any other guess still costs a complete hash.
pub(super) async fn log_in(
    node: &Node,
    method: &Arc<Method>,
    sender: &Credentials,
    message: Bytes,
) -> Result<Answered, Refusal> {
    static KEY: LazyLock<[u8; 32]> = LazyLock::new(rand::random);
    let mac = blake3::keyed_hash(&KEY, &message);
    let failed_login = &sender.connection.failed_login;
    let is_repeated = *lock_anyway(failed_login) == Some(mac);
    if !is_repeated || !node.is_cut_off() {
        let outcome = calls::call(node, method, sender, message).await;
        let is_unconfirmed = matches!(outcome, Err(Refusal::Kv(KvError::NoQuorum { .. })));
        let is_in_doubt = is_unconfirmed && node.is_cut_off();
        *lock_anyway(failed_login) = is_in_doubt.then_some(mac);
        if !is_in_doubt {
            return outcome;
        }
    }
    tokio::time::sleep(Duration::from_millis(HOLD_MS)).await;
    Err(elsewhere(sender))
}

fn elsewhere(sender: &Credentials) -> Refusal {
    if sender.needs_leader {
        return no_leader();
    }
    let reason = "this member reaches no leader, and has not run the call; repeat it on another member";
    Refusal::no_connection(reason.to_owned())
}

/// Whether a unary call needs a leader. A request that cannot be decoded here is left to its handler.
fn needs_leader(node: &Node, method: &Method, message: Bytes) -> bool {
    if method.kind == Kind::Probes || method.shape.count_within(&message, IN_TASK_MAX_FIELDS).is_none() {
        return false;
    }
    match method.request.trim_start_matches("etcdserverpb.") {
        "RangeRequest" => RangeRequest::decode(message).is_ok_and(|range| !range.serializable),
        "TxnRequest" => Tight::<TxnRequest>::decode(message).is_ok_and(|Tight(txn)| !txn.is_serializable()),
        "MemberListRequest" => MemberListRequest::decode(message).is_ok_and(|list| list.linearizable),
        "AuthenticateRequest" => {
            AuthenticateRequest::decode(message).is_ok_and(|login| !can_verify(node, &login))
        }
        // These calls concern this very member.
        "StatusRequest" | "AlarmRequest" | "HashRequest" | "HashKVRequest" | "DefragmentRequest" => false,
        // No member serves these calls.
        "MemberAddRequest" | "MemberUpdateRequest" => false,
        _ => true,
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

/// Runs a stream that requires a leader (`hasleader`). The stream is refused or ended as soon as this member
/// is cut off, so that its client can still renew a short lease on another member.
pub(super) async fn while_in_contact(
    node: &Node,
    begin: impl Future<Output = Result<Messages<Outgoing>, Refusal>>,
) -> Result<Messages<Outgoing>, Refusal> {
    let state = node.service()?.state.clone();
    let responses = tokio::select! {
        biased;
        () = state.leader_contact.await_cut_off() => return Err(no_leader()),
        begun = begin => begun?,
    };
    let end = async move {
        state.leader_contact.await_cut_off().await;
        no_leader()
    };
    Ok(until(responses, end).boxed())
}

fn no_leader() -> Refusal {
    Status::unavailable("etcdserver: no leader").into()
}
