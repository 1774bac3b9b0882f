//! Counts and times the calls of etcd's methods, under etcd's metric names. As in etcd, calls through the
//! JSON gateway count too.
//!
//! # Invariants
//! - Each call that is counted as started is later counted as handled exactly once, however it ends.
//!   Dashboards show started minus handled as the number of open streams.
//! - Labels come from the table of methods and from [`CODES`], never from a request.
//! - Each series is looked up in the metrics registry only once.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::http::HeaderMap;
use axum::response::Response;
use hyper::body::{Frame, SizeHint};
use metrics::{Counter, Histogram, Label, counter, histogram};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::error::etcd::{GatewayCode, grpc_code};

/// The names of the gRPC status codes, indexed by code, and spelled as in Go's gRPC library.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The gRPC services that get metric series at startup, because the panels of etcd's dashboards would
/// otherwise be empty until the first call. Other series are created on first use, because all methods with
/// all status codes would make 900 series.
const PANEL_SERVICES: [&str; 3] = ["etcdserverpb.KV", "etcdserverpb.Watch", "etcdserverpb.Lease"];

/// How the duration of a method's calls is measured.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Timing {
    /// The time until the response begins, which a slow reader does not prolong.
    UntilResponse,
    UntilEnd,
    /// The method is not timed, because it waits for other clients. etcd's alert would report that wait as a
    /// slow server.
    Untimed,
}

/// The metrics of one gRPC method: calls started, calls handled by status code, durations and bytes sent.
pub(crate) struct MethodMetrics {
    labels: [Label; 3],
    timing: Timing,
    started: OnceLock<Counter>,
    handled: [OnceLock<Counter>; CODES.len()],
    seconds: OnceLock<Histogram>,
    sent_bytes: Counter,
}

impl MethodMetrics {
    /// Creates the metrics of one gRPC method. `name` has the form `etcdserverpb.KV/Range`.
    pub(crate) fn register(name: &str) -> Arc<Self> {
        let (service, method) = name.split_once('/').expect("a method's name begins with its service");
        let (kind, timing) = match method {
            "Watch" if service == "grpc.health.v1.Health" => ("server_stream", Timing::UntilEnd),
            "Watch" | "LeaseKeepAlive" => ("bidi_stream", Timing::UntilEnd),
            "RangeStream" | "Observe" | "Snapshot" => ("server_stream", Timing::UntilEnd),
            "Lock" | "Campaign" => ("unary", Timing::Untimed),
            _ => ("unary", Timing::UntilResponse),
        };
        let labels = [("grpc_method", method), ("grpc_service", service), ("grpc_type", kind)];
        let metrics = Self {
            labels: labels.map(|(label, value)| Label::new(label, value.to_owned())),
            timing,
            started: OnceLock::new(),
            handled: Default::default(),
            seconds: OnceLock::new(),
            sent_bytes: counter!("etcd_network_client_grpc_sent_bytes_total"),
        };
        if PANEL_SERVICES.contains(&service) {
            for series in [metrics.started(), metrics.handled(Code::Ok), metrics.handled(Code::Unavailable)] {
                series.increment(0);
            }
        }
        Arc::new(metrics)
    }

    /// Counts a call as started. Returns a guard that counts the call as handled when it is dropped. `began`
    /// is when the call arrived.
    pub(crate) fn begin(self: &Arc<Self>, began: Instant) -> CountedCall {
        self.started().increment(1);
        let began = (self.timing != Timing::Untimed).then_some(began);
        CountedCall { method: self.clone(), began, code: None, gateway_code: None }
    }

    fn started(&self) -> &Counter {
        self.started.get_or_init(|| counter!("grpc_server_started_total", self.labels.iter()))
    }

    fn handled(&self, code: Code) -> &Counter {
        self.handled[code as usize].get_or_init(|| {
            let mut labels = vec![Label::new("grpc_code", CODES[code as usize])];
            labels.extend_from_slice(&self.labels);
            counter!("grpc_server_handled_total", labels)
        })
    }

    fn seconds(&self) -> &Histogram {
        self.seconds.get_or_init(|| histogram!("grpc_server_handling_seconds", self.labels.iter()))
    }
}

/// A guard for a call in progress. Dropping it counts the call as handled. A call that has no gRPC status
/// code by then counts as cancelled, because its client has disconnected.
pub(crate) struct CountedCall {
    method: Arc<MethodMetrics>,
    /// When the call began. It is `None` once its duration is recorded, or if the method is not timed.
    began: Option<Instant>,
    code: Option<Code>,
    gateway_code: Option<GatewayCode>,
}

impl CountedCall {
    /// Attaches the call to the response's body, so that it counts as handled only once that body is sent or
    /// dropped. `elapsed` is the time until the response began.
    pub(crate) fn end_with(mut self, mut response: Response, elapsed: Duration) -> Response {
        if self.method.timing == Timing::UntilResponse {
            self.began = None;
            self.method.seconds().record(elapsed);
        }
        let status = response.status();
        self.code = code_in(response.headers()).or_else(|| (!status.is_success()).then(|| grpc_code(status)));
        self.gateway_code = response.extensions_mut().remove();
        response.map(|body| Body::new(CountedBody { body, call: self }))
    }
}

impl Drop for CountedCall {
    fn drop(&mut self) {
        if let Some(began) = self.began {
            self.method.seconds().record(began.elapsed());
        }
        let code = self.gateway_code.as_ref().and_then(|code| code.get().copied()).or(self.code);
        self.method.handled(code.unwrap_or(Code::Cancelled)).increment(1);
    }
}

fn code_in(headers: &HeaderMap) -> Option<Code> {
    // There are only one or two headers, so a linear search is faster than a hash lookup.
    let (_, code) = headers.iter().find(|(name, _)| **name == Status::GRPC_STATUS)?;
    Some(Code::from_bytes(code.as_bytes()))
}

struct CountedBody {
    body: Body,
    call: CountedCall,
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Self { body, call } = self.get_mut();
        let frame = ready!(Pin::new(&mut *body).poll_frame(context));
        let code = match &frame {
            Some(Ok(frame)) => match frame.data_ref() {
                Some(data) => {
                    call.method.sent_bytes.increment(data.len() as u64);
                    // A body of known length is not polled again after its last data. So if this is the last
                    // data, count the call as successful now.
                    body.is_end_stream().then_some(Code::Ok)
                }
                None => frame.trailers_ref().and_then(code_in),
            },
            Some(Err(_)) => Some(Code::Aborted),
            None => Some(Code::Ok),
        };
        call.code = call.code.or(code);
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use axum::http::StatusCode;
    use axum::response::IntoResponse;
    use futures::{FutureExt, stream};
    use http_body_util::{BodyExt, StreamBody};

    use super::*;
    use crate::error::etcd::{refused, refused_as_json};

    /// The metrics after one call, whose client takes what is ready and leaves.
    fn page_after(name: &str, response: Option<Response>) -> String {
        let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || {
            let call = MethodMetrics::register(name).begin(Instant::now());
            if let Some(response) = response {
                call.end_with(response, Duration::ZERO).into_body().collect().now_or_never();
            }
        });
        recorder.handle().render()
    }

    fn ending_in(status: Status) -> Response {
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers).unwrap();
        let frames = [Frame::data(Bytes::from("abc")), Frame::trailers(trailers)];
        Response::new(Body::new(StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>)))))
    }

    #[test]
    fn a_call_is_handled_once_with_the_code_that_ends_it() {
        let endless = Body::from_stream(stream::pending::<Result<Bytes, Infallible>>());
        for (response, code) in [
            (None, "Canceled"),
            (Some(Response::new(endless)), "Canceled"),
            (Some(ending_in(Status::ok(""))), "OK"),
            (Some(ending_in(Status::unavailable(""))), "Unavailable"),
            (Some(refused(Status::not_found("").into())), "NotFound"),
            (Some("{}".into_response()), "OK"),
            (Some(refused_as_json(Status::out_of_range("").into())), "OutOfRange"),
            (Some(StatusCode::UNAUTHORIZED.into_response()), "Unauthenticated"),
        ] {
            let page = page_after("s/M", response);
            let labels = r#"grpc_method="M",grpc_service="s",grpc_type="unary"} 1"#;
            let handled: Vec<_> =
                page.lines().filter(|line| line.starts_with("grpc_server_handled")).collect();
            assert_eq!(handled, [format!("grpc_server_handled_total{{grpc_code=\"{code}\",{labels}")]);
            assert!(page.contains(&format!("grpc_server_handling_seconds_count{{{labels}")), "{page}");
        }
    }

    #[test]
    fn the_wait_for_a_lock_is_not_timed() {
        let page = page_after("v3lockpb.Lock/Lock", Some(ending_in(Status::ok(""))));
        assert!(page.contains("sent_bytes_total 3\n") && !page.contains("handling_seconds"), "{page}");
    }
}
