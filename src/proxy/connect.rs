//! Opens TCP connections to a host, and asks an HTTP proxy for tunnels. The functions have no timeouts, so
//! the caller must set one.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, select_ok};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{HOST, PROXY_AUTHORIZATION};
use hyper::http::request;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;
use url::Url;

use crate::authorization;

/// The delay between the starts of parallel connection attempts to a host's addresses, as RFC 8305 (Happy
/// Eyeballs) recommends.
const ADDRESS_STAGGER_MS: u64 = 250;

/// A bidirectional byte stream: a TCP connection, a TLS connection, or a tunnel through a proxy.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// An HTTP response, and the task that drives its connection. Dropping the task's handle aborts that task.
pub type Answer = (Response<Incoming>, AbortOnDropHandle<()>);

/// Asks an HTTP proxy for a tunnel to `target`. `url` is the proxy's URL, and `stream` is an open connection
/// to the proxy.
///
/// # Errors
/// If TLS fails, or the proxy does not answer in HTTP.
pub async fn ask(
    url: &Url,
    mut stream: Box<dyn Stream>,
    tls: Arc<ClientConfig>,
    target: &str,
) -> io::Result<Answer> {
    let (host, _) = host_and_port(url);
    if url.scheme() == "https" {
        let name =
            ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
        stream = Box::new(TlsConnector::from(tls).connect(name, stream).await?);
    }
    let mut request = Request::connect(target).header(HOST, target);
    if let Some(credentials) = authorization(url) {
        request = request.header(PROXY_AUTHORIZATION, credentials);
    }
    exchange(stream, request).await
}

/// Sends an HTTP/1 request with an empty body over `stream`. Returns the response, and the task that drives
/// the connection.
pub fn exchange(
    stream: Box<dyn Stream>,
    request: request::Builder,
) -> BoxFuture<'static, io::Result<Answer>> {
    Box::pin(async move {
        let request = request.body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
        let handshake = http1::Builder::new().title_case_headers(true).handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = handshake.map_err(io::Error::other)?;
        let connection = AbortOnDropHandle::new(tokio::spawn(connection.with_upgrades().map(drop)));
        Ok((sender.send_request(request).await.map_err(io::Error::other)?, connection))
    })
}

/// Opens a TCP connection to `port` on any of `ips`. The attempts start `ADDRESS_STAGGER_MS` apart, and the
/// first one that succeeds is returned.
///
/// # Errors
///
/// If `ips` is empty, or all attempts fail.
pub async fn connect_any(ips: Vec<IpAddr>, port: u16) -> io::Result<Box<dyn Stream>> {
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

/// The host and the port of an HTTP URL.
///
/// # Panics
/// If the URL has no host, or a scheme without a known port.
pub fn host_and_port(url: &Url) -> (&str, u16) {
    url.host_str().zip(url.port_or_known_default()).expect("an HTTP URL has a host and a port")
}
