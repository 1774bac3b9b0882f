//! The table of etcd's methods.
//!
//! A method is written for typed messages and kept as a function of encoded ones. gRPC and the JSON gateway are therefore
//! compiled once, and not once for each method.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use aspen_model::messages::etcdserverpb::RangeStreamResponse;
use aspen_model::{KvError, RangeRequest, ReplyShare, limits, response_op};
use aspen_raft::service::answer::Answer;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use prost::{Message, Name};
use tonic::Status;

use super::grpc::Framed;
use super::outgoing::Outgoing;
use super::{Caller, Credentials, Etcd, LEADER_POLL_INTERVAL_MS, LEADER_WAIT_MS, Refusal, gateway, grpc};
use crate::api::streams::until;

/// Longest request of a user who logs in: a name and a password of a kilobyte, also if each character is escaped. It is
/// small because anyone may send one.
const LOGIN_MAX_BYTES: usize = 16 * 1024;

/// Attempts at a request while users or roles keep changing.
const OUTDATED_MAX_COUNT: usize = 3;

/// Messages of one side of a stream.
pub(super) type Messages<M> = BoxStream<'static, Result<M, Refusal>>;

type Call<Q, A> = Box<dyn Fn(Etcd, Caller, Q) -> BoxFuture<'static, Result<A, Refusal>> + Send + Sync>;

pub(super) type Unary = Call<Bytes, Answered>;
pub(super) type Streaming = Call<Messages<Bytes>, Messages<Outgoing>>;

/// What a method with one request answers.
pub(super) enum Answered {
    Whole(Framed, ReplyShare),
    /// One message, whose keys are read while it is sent.
    Long(Box<Answer>),
    /// Several messages, each with a chunk of the keys.
    Chunked(Box<Answer>),
}

/// A message that gRPC and the gateway can carry.
pub(super) trait Carried: Message + Name + Default + Send + 'static {}

impl<M: Message + Name + Default + Send + 'static> Carried for M {}

/// How a method is bounded, and who may call it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum Kind {
    /// It is answered within the time for a request.
    Usual,
    /// It is answered when other clients release something, however long that takes.
    Waits,
    /// It gives a user the token that other methods ask for, so anyone may call it.
    LogsIn,
}

pub(super) struct Method {
    kind: Kind,
    /// The full name of the request's message.
    pub(super) request: String,
    /// The full name of the response's message.
    pub(super) response: String,
    pub(super) handler: Handler,
}

pub(super) enum Handler {
    Unary(Unary),
    Streaming(Streaming),
}

impl Method {
    /// The limit of a request's body, given the limit of its encoding.
    pub(super) fn max_bytes(&self, usual: usize) -> usize {
        if self.kind == Kind::LogsIn { LOGIN_MAX_BYTES } else { usual }
    }
}

/// A method under one of its paths.
pub(in crate::api) struct Route {
    method: Arc<Method>,
    encoding: Encoding,
}

#[derive(Clone, Copy)]
enum Encoding {
    Grpc,
    Json,
}

impl Route {
    pub(in crate::api) fn kind(&self) -> Kind {
        self.method.kind
    }

    pub(in crate::api) async fn serve(&self, etcd: Etcd, sender: &Credentials, request: Request) -> Response {
        let method = &self.method;
        // All calls but unary gRPC are boxed, so that the future of a put or a get stays small.
        match (self.encoding, &method.handler) {
            (Encoding::Grpc, Handler::Unary(call)) => grpc::unary(etcd, method, call, sender, request).await,
            (Encoding::Grpc, Handler::Streaming(call)) => {
                grpc::streaming(etcd, call, sender, request).boxed().await
            }
            (Encoding::Json, _) => gateway::serve(etcd, method, sender, request).boxed().await,
        }
    }
}

/// All routes, by their paths.
#[derive(Default)]
pub(in crate::api) struct Methods(HashMap<String, Route>);

impl Methods {
    pub(in crate::api) fn find(&self, path: &str) -> Option<(&str, &Route)> {
        self.0.get_key_value(path).map(|(path, route)| (path.as_str(), route))
    }

    /// Adds a method with one request and one short response.
    pub(super) fn unary<Q: Carried, A: Carried, R>(
        self,
        name: &str,
        paths: &[&str],
        call: fn(Etcd, Caller, Q) -> R,
    ) -> Self
    where
        R: Future<Output = Result<A, Refusal>> + Send + 'static,
    {
        self.unary_as(Kind::Usual, name, paths, call)
    }

    /// Adds a method of any kind, with one request and one short response.
    pub(super) fn unary_as<Q: Carried, A: Carried, R>(
        self,
        kind: Kind,
        name: &str,
        paths: &[&str],
        call: fn(Etcd, Caller, Q) -> R,
    ) -> Self
    where
        R: Future<Output = Result<A, Refusal>> + Send + 'static,
    {
        let call = move |etcd, caller, message| {
            let answered = async move {
                let answer = call(etcd, caller, decode(message)?).await?;
                Ok(Answered::Whole(Framed::of(&answer), ReplyShare::default()))
            };
            answered.boxed()
        };
        self.add(name, paths, method::<Q, A>(kind, Handler::Unary(Box::new(call))))
    }

    /// Adds a method whose response may be long. Its memory is counted until the client has taken it.
    pub(super) fn unary_held<Q: Carried, A: Carried, R>(
        self,
        name: &str,
        paths: &[&str],
        call: fn(Etcd, Caller, Q) -> R,
    ) -> Self
    where
        R: Future<Output = Result<(A, ReplyShare), Refusal>> + Send + 'static,
    {
        let call = move |etcd, caller, message| {
            let answered = async move {
                let (answer, share) = call(etcd, caller, decode(message)?).await?;
                Ok(Answered::Whole(Framed::of(&answer), share))
            };
            answered.boxed()
        };
        self.add(name, paths, method::<Q, A>(Kind::Usual, Handler::Unary(Box::new(call))))
    }

    /// Adds a method that reads or writes keys. Its response, of the type `A`, may have any size.
    pub(super) fn keys<Q: Carried, A: Carried, R>(
        self,
        name: &str,
        path: &str,
        call: fn(Etcd, Caller, Q) -> R,
    ) -> Self
    where
        R: Future<Output = Result<Answer, Refusal>> + Send + 'static,
    {
        let call = move |etcd, caller, message| {
            async move { Ok(Answered::from(call(etcd, caller, decode(message)?).await?)) }.boxed()
        };
        self.add(name, &[path], method::<Q, A>(Kind::Usual, Handler::Unary(Box::new(call))))
    }

    /// Adds a method that sends a range in several messages. As with etcd, it has no path in the gateway.
    pub(super) fn chunked<R>(self, name: &str, call: fn(Etcd, Caller, RangeRequest) -> R) -> Self
    where
        R: Future<Output = Result<Answer, Refusal>> + Send + 'static,
    {
        let call = move |etcd, caller, message| {
            async move { Ok(Answered::Chunked(Box::new(call(etcd, caller, decode(message)?).await?))) }
                .boxed()
        };
        let handler = Handler::Unary(Box::new(call));
        self.add(name, &[], method::<RangeRequest, RangeStreamResponse>(Kind::Usual, handler))
    }

    /// Adds a method whose two sides are streams.
    pub(super) fn stream<Q: Carried, A: Carried, R>(
        self,
        name: &str,
        path: &str,
        call: fn(Etcd, Caller, Messages<Q>) -> R,
    ) -> Self
    where
        R: Future<Output = Result<Messages<A>, Refusal>> + Send + 'static,
    {
        let call = move |etcd, caller, requests: Messages<Bytes>| {
            let begun = call(etcd, caller, requests.map(|message| decode(message?)).boxed());
            begun
                .map_ok(|answers| {
                    answers.map_ok(|answer| Outgoing::Whole(answer.encode_to_vec().into())).boxed()
                })
                .boxed()
        };
        self.add(name, &[path], method::<Q, A>(Kind::Usual, Handler::Streaming(Box::new(call))))
    }

    /// Adds a method whose two sides are streams, and which encodes its responses of type `A` by itself.
    pub(super) fn encoded_stream<Q: Carried, A: Carried, R>(
        self,
        name: &str,
        path: &str,
        call: fn(Etcd, Caller, Messages<Q>) -> R,
    ) -> Self
    where
        R: Future<Output = Result<Messages<Outgoing>, Refusal>> + Send + 'static,
    {
        let call = move |etcd, caller, requests: Messages<Bytes>| {
            call(etcd, caller, requests.map(|message| decode(message?)).boxed()).boxed()
        };
        self.add(name, &[path], method::<Q, A>(Kind::Usual, Handler::Streaming(Box::new(call))))
    }

    fn add(mut self, name: &str, paths: &[&str], method: Method) -> Self {
        let method = Arc::new(method);
        for path in paths.iter().flat_map(|path| [format!("/v3/{path}"), format!("/v3beta/{path}")]) {
            self.0.insert(path, Route { method: method.clone(), encoding: Encoding::Json });
        }
        self.0.insert(format!("/{name}"), Route { method, encoding: Encoding::Grpc });
        self
    }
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

fn method<Q: Name, A: Name>(kind: Kind, handler: Handler) -> Method {
    Method { kind, request: Q::full_name(), response: A::full_name(), handler }
}

fn decode<M: Carried>(message: Bytes) -> Result<M, Refusal> {
    M::decode(message).map_err(|error| match error.to_string() {
        reason if reason.ends_with("recursion limit reached") => {
            let reason =
                format!("its transactions are nested more than {} deep", limits::TXN_DEPTH_MAX_COUNT);
            KvError::BadRequest { reason }.into()
        }
        reason => Status::internal(reason).into(),
    })
}

/// Calls a method, and again if users or roles were changed meanwhile.
pub(in crate::api) async fn run<Q: Clone, A, R>(
    etcd: &Etcd,
    sender: &Credentials,
    message: Q,
    call: impl Fn(Etcd, Caller, Q) -> R,
) -> Result<A, Refusal>
where
    R: Future<Output = Result<A, Refusal>>,
{
    let mut attempts = 1;
    loop {
        let caller = etcd.caller_with_leader(sender).await?;
        match call(etcd.clone(), caller, message.clone()).await {
            Err(refusal) if refusal.is_outdated() && attempts < OUTDATED_MAX_COUNT => attempts += 1,
            answer => return answer,
        }
        etcd.catch_up().boxed().await?;
    }
}

/// Runs a call of an etcd client, which waits a moment for the cluster to be founded. etcd answers only once it has a
/// cluster, so scripts send their first request right after its start.
pub(super) async fn run_unary(
    etcd: &Etcd,
    sender: &Credentials,
    message: Bytes,
    call: &Unary,
) -> Result<Answered, Refusal> {
    let mut waited_ms = 0;
    loop {
        match run(etcd, sender, message.clone(), call).await {
            Err(Refusal::Kv(KvError::NotInitialized)) if waited_ms < LEADER_WAIT_MS => {}
            answer => return answer,
        }
        tokio::time::sleep(Duration::from_millis(LEADER_POLL_INTERVAL_MS)).await;
        waited_ms += LEADER_POLL_INTERVAL_MS;
    }
}

/// Begins a stream, which counts among the open streams until its last response is taken.
pub(super) async fn begin(
    etcd: Etcd,
    sender: &Credentials,
    requests: Messages<Bytes>,
    call: &Streaming,
) -> Result<Messages<Outgoing>, Refusal> {
    let place = etcd.stream_place()?;
    let caller = etcd.caller_with_leader(sender).await?;
    let end = etcd.end_of_stream(sender).map(move |error| {
        drop(place);
        error.into()
    });
    Ok(until(call(etcd, caller, requests).await?, end).boxed())
}
