//! One gRPC connection to the etcd that is imported (the source). hyper provides HTTP/2, and tonic decodes
//! the responses.
//!
//! This module neither retries calls nor limits their time. The caller sets each call's timeout.

use std::convert::Infallible;
use std::error::Error;
use std::marker::PhantomData;
use std::time::Duration;

use aspen_client::{Address, AnyConnector};
use bytes::Bytes;
use futures::channel::mpsc;
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::header::{CONTENT_TYPE, TE};
use hyper::{Request, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use prost::Message;
use tonic::codec::{DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

/// Maximum size of a response from the source etcd. It is enough for the largest key and value that an Aspen
/// cluster accepts, and for a list of as many leases as a cluster can hold.
const RESPONSE_MAX_BYTES: usize = 24 * 1024 * 1024;

/// Idle time after which the connection sends an HTTP/2 ping. It must not be below 5 s, because etcd
/// disconnects a client that pings more often than that.
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// Timeout of an HTTP/2 ping. If the source's machine loses power, only this timeout ends a watch that is
/// waiting for events.
const PING_TIMEOUT: Duration = Duration::from_secs(20);

const GRPC: &str = "application/grpc";

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The source is unreachable or cannot serve the call now. The same call may succeed on a new connection.
    #[error("{0}")]
    Unavailable(String),
    /// The failure may be temporary or permanent. A source that is shutting down returns such errors, but so
    /// does a source or proxy that always fails this call.
    #[error("{0}")]
    Ambiguous(String),
    #[error("TLS failed: {0}")]
    Tls(String),
    /// The source no longer accepts the authentication token. The same call may succeed after a new login.
    #[error("{0}")]
    StaleToken(String),
    #[error("a response is larger than {} MiB", RESPONSE_MAX_BYTES >> 20)]
    TooLarge,
    #[error("it has compacted a revision that the import still needs")]
    Compacted,
    #[error("it was replaced or restored during the import: {0}")]
    Replaced(String),
    #[error("{0}")]
    Refused(String),
}

impl Failure {
    /// Classifies a connection error by its innermost cause. The outer errors only name the protocol layers.
    fn of_connection(error: &(dyn Error + 'static)) -> Self {
        let causes = std::iter::successors(Some(error), |error| (*error).source());
        let cause = causes.last().expect("the error itself is the first").to_string();
        // Recognize TLS errors by their text, because the HTTP/2 library does not preserve their type.
        if cause.contains("UnknownIssuer") {
            Self::Tls(format!("its certificate is not signed by a trusted CA ({cause})"))
        } else if cause.contains("fatal alert") {
            Self::Tls(format!("it refused the handshake or the client certificate ({cause})"))
        } else if cause.contains("certificate") || cause.contains("corrupt message") {
            Self::Tls(aspen_client::unreached::with_dates(&cause))
        } else {
            Self::Unavailable(cause)
        }
    }

    /// Whether etcd says that the user lacks a permission.
    pub(super) fn is_permission_denied(&self) -> bool {
        matches!(self, Self::Refused(message) | Self::Ambiguous(message) if message.contains("permission denied"))
    }

    /// Whether etcd has refused a login because its authentication is disabled.
    pub(super) fn is_auth_disabled(&self) -> bool {
        matches!(self, Self::Refused(message) if message.contains("authentication is not enabled"))
    }

    /// Classifies an error from etcd by its text, as etcd's own clients do. Unrecognized text gives
    /// `Refused`.
    pub(super) fn of_message(message: &str) -> Self {
        if message.contains("invalid auth token") || message.contains("auth store is old") {
            Self::StaleToken(message.to_owned())
        } else if message.contains("has been compacted") {
            Self::Compacted
        } else if message.contains("too many requests") || message.contains("no leader") {
            Self::Unavailable(message.to_owned())
        } else {
            Self::Refused(message.to_owned())
        }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        if let Some(cause) = status.source() {
            return Self::of_connection(cause);
        }
        let message = status.message();
        match (Self::of_message(message), status.code()) {
            (_, Code::OutOfRange) if message.contains("length too large") => Self::TooLarge,
            (_, Code::ResourceExhausted) if message.contains("larger than max") => Self::TooLarge,
            (Self::Refused(message), Code::Unauthenticated) => Self::StaleToken(message),
            (Self::Refused(message), Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded) => {
                Self::Unavailable(message)
            }
            (Self::Refused(message), Code::Unknown | Code::Internal) => Self::Ambiguous(message),
            (failure, _) => failure,
        }
    }
}

type Sent = Result<Frame<Bytes>, Infallible>;

pub(super) struct Connection {
    sender: SendRequest<StreamBody<mpsc::Receiver<Sent>>>,
    origin: String,
    /// The authentication token, which is set after a login.
    pub(super) token: Option<String>,
}

/// The responses of a stream.
pub(super) struct Responses<M> {
    messages: Streaming<M>,
    /// Held only to keep the client's half of the gRPC stream open, because etcd's proxy ends a stream once
    /// the client closes its half.
    _requests: mpsc::Sender<Sent>,
}

impl Connection {
    pub(super) async fn open(connector: &AnyConnector, address: &Address) -> Result<Self, Failure> {
        let stream =
            connector.open(address.uri("/")).await.map_err(|error| Failure::of_connection(&*error))?;
        let mut builder = Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_TIMEOUT);
        let (sender, driver) =
            builder.handshake(stream).await.map_err(|error| Failure::of_connection(&error))?;
        // This task drives the HTTP/2 connection. It ends when `sender` and all streams are dropped.
        tokio::spawn(driver);
        let scheme = if address.has_tls() { "https" } else { "http" };
        Ok(Self { sender, origin: format!("{scheme}://{}", address.authority()), token: None })
    }

    pub(super) fn is_open(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Calls a method such as `KV/Range`.
    pub(super) async fn call<M: Message + Default + 'static>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<M, Failure> {
        let (_, body) = body_with(request);
        let mut messages = self.send(method, body).await?;
        let response = messages.message().await?;
        // gRPC sends the call's status in the trailers, after the response message.
        messages.trailers().await?;
        response.ok_or_else(|| Failure::Unavailable("its response is empty".to_owned()))
    }

    /// Starts a streaming call of `method`, sends `request` as its only request, and returns the stream of
    /// responses.
    pub(super) async fn stream<M: Message + Default + 'static>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<Responses<M>, Failure> {
        let (requests, body) = body_with(request);
        Ok(Responses { messages: self.send(method, body).await?, _requests: requests })
    }

    async fn send<M: Message + Default + 'static>(
        &self,
        method: &str,
        body: mpsc::Receiver<Sent>,
    ) -> Result<Streaming<M>, Failure> {
        let mut request = Request::post(format!("{}/etcdserverpb.{method}", self.origin))
            .header(CONTENT_TYPE, GRPC)
            .header(TE, "trailers")
            // This header tells an etcd member to end a watch if the member loses its leader. Otherwise the
            // watch would stay open but deliver no events.
            .header("hasleader", "true");
        if let Some(token) = &self.token {
            request = request.header("token", token);
        }
        let request = request.body(StreamBody::new(body));
        let request = request.map_err(|_| Failure::Refused("it gave out an invalid token".to_owned()))?;
        let response = self.sender.clone().send_request(request).await;
        let response = response.map_err(|error| match Failure::of_connection(&error) {
            Failure::Unavailable(cause) => self.unanswered(&cause),
            failure => failure,
        })?;
        let (head, body) = response.into_parts();
        if let Some(status) =
            Status::from_header_map(&head.headers).filter(|status| status.code() != Code::Ok)
        {
            return Err(status.into());
        }
        let is_grpc =
            head.headers.get(CONTENT_TYPE).is_some_and(|it| it.as_bytes().starts_with(GRPC.as_bytes()));
        if head.status != StatusCode::OK || !is_grpc {
            return Err(Failure::Ambiguous(format!(
                "it answered with HTTP status {} instead of gRPC",
                head.status
            )));
        }
        Ok(Streaming::new_response(Protobuf(PhantomData), body, head.status, None, Some(RESPONSE_MAX_BYTES)))
    }

    /// Builds the error for a connection that ended without a response. Its message lists the likely causes,
    /// which with TLS include a refused client certificate. Such a refusal can look like a plain reset: TLS
    /// 1.3 refuses a client only after the handshake, and the reset can arrive before the TLS alert that
    /// gives the reason.
    fn unanswered(&self, cause: &str) -> Failure {
        let needed =
            if self.origin.starts_with("https:") { "another client certificate" } else { "https://" };
        Failure::Unavailable(format!(
            "the connection ended without a response ({cause}), so it has stopped, does not serve gRPC, or needs {needed}"
        ))
    }
}

impl<M> Responses<M> {
    /// Waits for the next response. This is cancel-safe.
    pub(super) async fn next(&mut self) -> Result<M, Failure> {
        self.messages.message().await?.ok_or_else(|| Failure::Unavailable("it closed the stream".to_owned()))
    }
}

/// Creates a gRPC request body that contains `message`, and returns its sender and the body. The body stays
/// open until the sender is dropped.
fn body_with(message: &impl Message) -> (mpsc::Sender<Sent>, mpsc::Receiver<Sent>) {
    let length = u32::try_from(message.encoded_len()).expect("a request has at most two keys");
    let framed = [&[0][..], &length.to_be_bytes(), &message.encode_to_vec()].concat();
    let (mut sender, body) = mpsc::channel(1);
    sender.try_send(Ok(Frame::data(Bytes::from(framed)))).expect("a new channel has capacity");
    (sender, body)
}

struct Protobuf<M>(PhantomData<M>);

impl<M: Message + Default> Decoder for Protobuf<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        M::decode(from).map(Some).map_err(|error| Status::data_loss(error.to_string()))
    }
}
