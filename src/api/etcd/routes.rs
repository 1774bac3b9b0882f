//! The routing table that maps gRPC paths and JSON gateway paths to etcd's methods.

use std::collections::HashMap;
use std::sync::Arc;

use aspen_model::{KvError, ReplyShare, limits};
use aspen_store::runtime::boxed_in_place;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, header};
use axum::response::Response;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use prost::{Message, Name};
use tonic::Status;

use super::framing::{Framed, Messages};
use super::guard::guarded;
use super::method::{Answered, Handler, Method};
use super::outgoing::Outgoing;
use super::{Caller, Node, anonymous, gateway, grpc};
use crate::admission::elements::Shape;
use crate::admission::open::Priority;
use crate::call_kind::Way;
use crate::error::ApiError;
use crate::metrics::grpc::MethodMetrics;
use crate::policy::Audience;
use crate::row::Row;

/// Longest response that needs no memory reservation, for methods added with `Methods::unary`. For a longer
/// one, memory is reserved after the handler has run, and the call fails if there is none. That is safe
/// because only reads, such as listing all leases, have such long responses.
const UNCHARGED_MAX_BYTES: usize = 16 * 1024;

/// A protobuf message type that can be the request or response of an etcd method, over gRPC and the JSON
/// gateway.
pub(super) trait EtcdMessage: Message + Name + Default + Send + 'static {}

impl<M: Message + Name + Default + Send + 'static> EtcdMessage for M {}

/// An entry of the routing table: an etcd method, and the encoding (gRPC or JSON) that this path uses.
pub(crate) struct Route {
    method: Arc<Method>,
    encoding: Encoding,
    pub(crate) metrics: Arc<MethodMetrics>,
}

#[derive(Clone, Copy)]
enum Encoding {
    Grpc,
    Json,
}

impl Route {
    pub(crate) fn row(&self) -> Row {
        self.method.row
    }

    pub(crate) fn way(&self, headers: &HeaderMap) -> Way {
        static OF_GO_CLIENT: HeaderName = HeaderName::from_static("client-api-version");
        let agent = || headers.get(header::USER_AGENT).and_then(|it| it.to_str().ok()).unwrap_or_default();
        match self.encoding {
            Encoding::Grpc if headers.contains_key(&OF_GO_CLIENT) => Way::Go,
            Encoding::Grpc if self.row().is_etcd_watch && agent().contains("grpc-java") => Way::Go,
            Encoding::Grpc => Way::Grpc,
            Encoding::Json if agent().starts_with("Patroni/") => Way::Patroni,
            Encoding::Json => Way::Gateway,
        }
    }

    pub(crate) async fn serve(&self, node: Node, caller: Caller, request: Request) -> Response {
        let method = &self.method;
        let is_anonymous = matches!(method.row.audience(), Audience::Login | Audience::Anyone);
        // Box the futures of all calls except unary gRPC. Otherwise they would enlarge this function's future
        // for every put and get.
        match (self.encoding, &method.handler) {
            (Encoding::Grpc, _) if is_anonymous => {
                anonymous::grpc(node, method, caller, request).boxed().await
            }
            (Encoding::Json, _) if is_anonymous => {
                anonymous::json(node, method, &caller, request).boxed().await
            }
            (Encoding::Grpc, Handler::Unary(_)) => grpc::unary(node, method, &caller, request).await,
            (Encoding::Grpc, Handler::Streaming(call)) => {
                grpc::streaming(node, method.clone(), call, &caller, request).boxed().await
            }
            (Encoding::Json, _) => gateway::serve(node, method, &caller, request).boxed().await,
        }
    }
}

/// The routing table, which maps URL paths to routes. Clients cannot insert entries to cause collisions, so
/// it uses a fast hash instead of SipHash.
#[derive(Default)]
pub(crate) struct Methods {
    routes: HashMap<String, Route, foldhash::fast::RandomState>,
    /// The gRPC service of the methods that are added next.
    service: &'static str,
}

impl Methods {
    pub(crate) fn find(&self, path: &str) -> Option<(&str, &Route)> {
        self.routes.get_key_value(path).map(|(path, route)| (path.as_str(), route))
    }

    pub(crate) fn into_paths(self) -> Vec<String> {
        self.routes.into_keys().collect()
    }

    pub(super) fn service(self, service: &'static str) -> Self {
        Self { service, ..self }
    }

    /// Adds a method with one request and one short response. `paths` are those of the JSON gateway.
    pub(super) fn unary<Q: EtcdMessage, A: EtcdMessage, R>(
        self,
        name: &str,
        paths: &[&str],
        row: Row,
        call: fn(Node, Caller, Q) -> R,
    ) -> Self
    where
        R: Future<Output = Result<A, ApiError>> + Send + 'static,
    {
        let call = move |node: Node, caller: Caller, message| {
            let open = node.open.clone();
            let connection = caller.connection.clone();
            let answered = async move {
                let answer = Framed::of(&call(node, caller, decode(message)?).await?);
                let bytes = answer.message().len();
                let charge = (row.may_refuse_reply && bytes > UNCHARGED_MAX_BYTES)
                    .then(|| open.charge(&connection, Priority::Call, bytes));
                Ok(Answered::Whole(answer, ReplyShare::new(charge.transpose()?)))
            };
            answered.boxed()
        };
        self.add(name, paths, method::<Q, A>(row, Handler::Unary(Box::new(call))))
    }

    /// Adds a unary method whose response contains keys, and so may have any size. `A` is the response's
    /// protobuf type.
    pub(super) fn keys<Q: EtcdMessage, A: EtcdMessage, R, T: Into<Answered>>(
        self,
        name: &str,
        paths: &[&str],
        row: Row,
        call: impl Fn(Node, Caller, Q) -> R + Copy + Send + Sync + 'static,
    ) -> Self
    where
        R: Future<Output = Result<T, ApiError>> + Send + 'static,
    {
        let call = move |node, caller, message| -> BoxFuture<'static, _> {
            boxed_in_place(move || async move { Ok(call(node, caller, decode(message)?).await?.into()) })
        };
        self.add(name, paths, method::<Q, A>(row, Handler::Unary(Box::new(call))))
    }

    /// Adds a streaming method, whose handler takes a stream of requests and returns a stream of responses.
    pub(super) fn stream<Q: EtcdMessage, A: EtcdMessage, R>(
        self,
        name: &str,
        paths: &[&str],
        row: Row,
        call: fn(Node, Caller, Messages<Q>) -> R,
    ) -> Self
    where
        R: Future<Output = Result<Messages<A>, ApiError>> + Send + 'static,
    {
        self.encoded_stream::<Q, A, _>(name, paths, row, move |node, caller, requests| {
            let encode = |answer: A| Outgoing::Whole(answer.encode_to_vec().into());
            call(node, caller, requests).map_ok(move |answers| answers.map_ok(encode).boxed())
        })
    }

    /// Like `stream`, but the handler encodes its responses itself. `A` only names their protobuf type.
    pub(super) fn encoded_stream<Q: EtcdMessage, A: EtcdMessage, R>(
        self,
        name: &str,
        paths: &[&str],
        row: Row,
        call: impl Fn(Node, Caller, Messages<Q>) -> R + Send + Sync + 'static,
    ) -> Self
    where
        R: Future<Output = Result<Messages<Outgoing>, ApiError>> + Send + 'static,
    {
        let call = move |node, caller, requests: Messages<Bytes>| {
            call(node, caller, requests.map(|message| decode(message?)).boxed()).boxed()
        };
        self.add(name, paths, method::<Q, A>(row, Handler::Streaming(Box::new(call))))
    }

    fn add(mut self, name: &str, paths: &[&str], method: Method) -> Self {
        let name = format!("{}/{name}", self.service);
        let method = Arc::new(guarded(method));
        let metrics = MethodMetrics::register(&name);
        let route = |encoding| Route { method: method.clone(), encoding, metrics: metrics.clone() };
        for path in paths.iter().flat_map(|path| [format!("/v3/{path}"), format!("/v3beta/{path}")]) {
            self.routes.insert(path, route(Encoding::Json));
        }
        self.routes.insert(format!("/{name}"), route(Encoding::Grpc));
        self
    }
}

fn method<Q: Name, A: Name>(row: Row, handler: Handler) -> Method {
    Method {
        row,
        request: Q::full_name(),
        shape: Shape::of(&Q::full_name()),
        response: A::full_name(),
        handler,
        received_bytes: metrics::counter!("etcd_network_client_grpc_received_bytes_total"),
    }
}

/// How prost's error for a message that is nested too deeply ends. prost does not expose the kind of an
/// error, so this text must stay the same as prost's.
const PROST_TOO_DEEP: &str = "recursion limit reached";

fn decode<M: EtcdMessage>(message: Bytes) -> Result<M, ApiError> {
    M::decode(message).map_err(|error| match error.to_string() {
        reason if reason.ends_with(PROST_TOO_DEEP) => {
            let reason =
                format!("transactions are nested more than {} levels deep", limits::TXN_DEPTH_MAX_COUNT);
            KvError::BadRequest { reason }.into()
        }
        reason => Status::internal(reason).into(),
    })
}
