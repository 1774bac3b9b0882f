//! Opens a connection to a relay through the proxy, or directly if the proxy fails. The caller limits the time.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, FusedFuture, select_ok};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{HOST, PROXY_AUTHORIZATION};
use hyper::http::request;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;
use url::Url;

use super::failures::{Failures, STALLED_AFTER_MS, Step};
use super::proxy::{Proxy, authorization};
use super::resolver::SystemResolver;
use super::trust::SystemTrust;
use crate::cause::Cause;

/// Time for which only the proxy is tried. An unresponsive one delays each connection by this much.
const PROXY_HEAD_START_MS: u64 = 1_000;

/// Pause before the next address of a host is tried too, as RFC 8305 recommends.
const ADDRESS_STAGGER_MS: u64 = 250;

const _: () = assert!(PROXY_HEAD_START_MS < STALLED_AFTER_MS);

/// A TCP connection, TLS on top of one, or a tunnel.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

#[derive(Debug)]
pub(super) struct Upstream {
    proxy: Proxy,
    resolver: SystemResolver,
    failures: Failures,
    /// For an `https` proxy. Its certificate is reported as a failure of the proxy, and not of a relay.
    tls: Arc<ClientConfig>,
    warning: Once,
}

impl Upstream {
    pub(super) fn new(proxy: Proxy, resolver: SystemResolver, failures: Failures) -> Self {
        let tls = Arc::new(SystemTrust::new(Failures::default()).client_config());
        Self { proxy, resolver, failures, tls, warning: Once::new() }
    }

    pub(super) fn is_proxied(&self, relay: &Url) -> bool {
        self.proxy.is_for(relay)
    }

    pub(super) fn connect<'a>(&'a self, relay: &'a Url) -> BoxFuture<'a, Option<Box<dyn Stream>>> {
        Box::pin(async move {
            let (host, port) = host_and_port(relay);
            match self.is_proxied(relay) {
                true => self.race(host, port).await,
                false => connect_any(self.resolver.lookup_relay(host).await.ok()?, port).await.ok(),
            }
        })
    }

    async fn race(&self, host: &str, port: u16) -> Option<Box<dyn Stream>> {
        let (target, step, proxy) = (format!("{host}:{port}"), Step::Proxy { port }, &self.proxy);
        let proxy_failed = Notify::new();
        let try_direct = || async {
            timeout(Duration::from_millis(PROXY_HEAD_START_MS), proxy_failed.notified()).await.ok();
            self.tcp(host, port).await
        };
        let (mut proxied, mut direct) = (self.tunnel(&target).boxed().fuse(), try_direct().boxed().fuse());
        let mut stalled = sleep(Duration::from_millis(STALLED_AFTER_MS)).boxed().fuse();
        let (mut of_proxy, mut of_direct) = ("no answer".to_owned(), "no answer".to_owned());
        let (stream, bypass) = loop {
            let cause = Cause::proxy(&target, proxy, &of_proxy, &of_direct);
            if proxied.is_terminated() && direct.is_terminated() {
                self.failures.note(host, step, Some(cause));
                return None;
            }
            tokio::select! {
                result = &mut proxied => match result {
                    Ok(stream) => break (stream, None),
                    Err(error) => {
                        of_proxy = error.to_string();
                        proxy_failed.notify_one();
                    }
                },
                result = &mut direct => match result {
                    Ok(stream) => {
                        let cause = Cause::bypass(&target, proxy, &of_proxy);
                        self.warning.call_once(|| tracing::warn!("{}; {}", cause.observation, cause.action));
                        break (stream, Some(cause));
                    }
                    Err(error) => {
                        of_direct = error.to_string();
                        // A proxy that hangs must not hide a relay that starts meanwhile.
                        if !proxied.is_terminated() {
                            direct = try_direct().boxed().fuse();
                        }
                    }
                },
                () = &mut stalled => self.failures.note_stalled(host, step, cause),
            }
        };
        self.failures.note(host, step, None);
        self.failures.note(host, Step::Bypass { port }, bypass);
        Some(stream)
    }

    async fn tunnel(&self, target: &str) -> io::Result<Box<dyn Stream>> {
        let (response, _connection) = self.ask(target).await?;
        if !response.status().is_success() {
            return Err(io::Error::other(format!("status {}", response.status())));
        }
        Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await.map_err(io::Error::other)?)))
    }

    /// Asks the proxy for a tunnel.
    async fn ask(&self, target: &str) -> io::Result<(Response<Incoming>, AbortOnDropHandle<()>)> {
        let url = self.proxy.url().map_err(io::Error::other)?;
        let (host, port) = host_and_port(url);
        let mut stream = self.tcp(host, port).await?;
        if url.scheme() == "https" {
            let name =
                ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
            stream = Box::new(TlsConnector::from(self.tls.clone()).connect(name, stream).await?);
        }
        let mut request = Request::connect(target).header(HOST, target);
        if let Some(credentials) = authorization(url) {
            request = request.header(PROXY_AUTHORIZATION, credentials);
        }
        exchange(stream, request).await
    }

    async fn tcp(&self, host: &str, port: u16) -> io::Result<Box<dyn Stream>> {
        let unknown = |reason: String| io::Error::other(Cause::name(host, &reason).observation);
        connect_any(self.resolver.lookup(host).await.map_err(unknown)?, port).await
    }
}

/// The status with which a proxy answers the request for a tunnel to an HTTP URL. The caller limits the time.
///
/// # Errors
/// If the proxy is malformed or unreachable, or does not answer in HTTP.
pub fn probe_proxy(proxy: &Proxy, target: &Url) -> BoxFuture<'static, io::Result<StatusCode>> {
    let upstream = Upstream::new(proxy.clone(), SystemResolver::default(), Failures::default());
    let (host, port) = host_and_port(target);
    let target = format!("{host}:{port}");
    Box::pin(async move { Ok(upstream.ask(&target).await?.0.status()) })
}

/// Sends a request without a body. Returns the response, and the task that drives the connection.
pub(super) fn exchange(
    stream: Box<dyn Stream>,
    request: request::Builder,
) -> BoxFuture<'static, io::Result<(Response<Incoming>, AbortOnDropHandle<()>)>> {
    Box::pin(async move {
        let request = request.body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
        let handshake = http1::Builder::new().title_case_headers(true).handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = handshake.map_err(io::Error::other)?;
        let connection = AbortOnDropHandle::new(tokio::spawn(connection.with_upgrades().map(drop)));
        Ok((sender.send_request(request).await.map_err(io::Error::other)?, connection))
    })
}

async fn connect_any(ips: Vec<IpAddr>, port: u16) -> io::Result<Box<dyn Stream>> {
    if ips.is_empty() {
        return Err(io::ErrorKind::NotFound.into());
    }
    let attempts = (0..).zip(ips).map(|(turn, ip): (u64, IpAddr)| {
        sleep(Duration::from_millis(turn * ADDRESS_STAGGER_MS))
            .then(move |()| TcpStream::connect((ip, port)))
            .boxed()
    });
    let (stream, _) = select_ok(attempts).await?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

fn host_and_port(url: &Url) -> (&str, u16) {
    url.host_str().zip(url.port_or_known_default()).expect("an HTTP URL has a host and a port")
}
