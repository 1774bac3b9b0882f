//! Defines `Method`, which holds the handler of one etcd RPC, and the functions that run such a handler.
//!
//! Each handler is written for typed messages, but is stored as a function from encoded requests to encoded
//! responses. The code for gRPC and for the JSON gateway is therefore compiled once, and not once for each
//! method.

use aspen_model::{ReplyShare, response_op};
use aspen_service::read::answer::Answer;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::framing::{Framed, Messages};
use super::outgoing::Outgoing;
use super::{Caller, Node};
use crate::admission::elements::Shape;
use crate::error::ApiError;
use crate::row::Row;

/// Maximum number of attempts at a request. It is retried if users, roles or clients change while it runs.
/// Each failed attempt means that another such change has succeeded, so this many of them can run at once.
const OUTDATED_MAX_COUNT: usize = 64;

pub(super) type Call<Q, A> =
    Box<dyn Fn(Node, Caller, Q) -> BoxFuture<'static, Result<A, ApiError>> + Send + Sync>;

pub(super) type Unary = Call<Bytes, Answered>;
pub(super) type Streaming = Call<Messages<Bytes>, Messages<Outgoing>>;

/// The response of a unary method.
pub(super) enum Answered {
    Whole(Framed, ReplyShare),
    /// A long response that is sent as one message. Its key-value pairs are read from the store while it is
    /// sent.
    Long(Box<Answer>),
    /// A response that is sent as several messages, each with a chunk of the keys. Used by `RangeStream`.
    Chunked(Box<Answer>),
}

pub(super) struct Method {
    pub(super) row: Row,
    /// The full protobuf name of the request type, such as `etcdserverpb.RangeRequest`.
    pub(super) request: String,
    /// Which fields of the request are lists, so that their elements can be counted before it is decoded.
    pub(super) shape: Shape,
    /// The full protobuf name of the response type.
    pub(super) response: String,
    pub(super) handler: Handler,
    pub(super) received_bytes: metrics::Counter,
}

pub(super) enum Handler {
    Unary(Unary),
    Streaming(Streaming),
}

impl From<Answer> for Answered {
    fn from(answer: Answer) -> Self {
        if !answer.missing.is_empty() {
            return Self::Long(Box::new(answer));
        }
        let framed = match &answer.response {
            response_op::Response::ResponseRange(range) => Framed::of(range),
            response_op::Response::ResponsePut(put) => Framed::of(put),
            response_op::Response::ResponseDeleteRange(delete) => Framed::of(delete),
            response_op::Response::ResponseTxn(txn) => Framed::of(txn),
        };
        Self::Whole(framed, answer.share)
    }
}

/// Runs `call` with the current permissions of `caller`. If the call fails because users or roles changed
/// while it ran, fetches the current permissions from the leader and retries, for up to `OUTDATED_MAX_COUNT`
/// attempts in total.
pub(crate) async fn run<Q: Clone, A, R>(
    node: &Node,
    caller: &Caller,
    message: Q,
    call: impl Fn(Node, Caller, Q) -> R,
) -> Result<A, ApiError>
where
    R: Future<Output = Result<A, ApiError>>,
{
    let mut attempts = 1;
    loop {
        let current = node.caller_with_leader(caller).await?;
        match call(node.clone(), current, message.clone()).await {
            Err(refusal) if refusal.is_outdated() && attempts < OUTDATED_MAX_COUNT => attempts += 1,
            answer => return answer,
        }
        node.refresh_auth().boxed().await?;
    }
}
