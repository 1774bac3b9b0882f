//! Opens a connection to a relay through the proxy. It connects directly if the proxy fails, is slow, or does
//! not apply to that relay. The caller must set a timeout.

use std::io;
use std::sync::{Arc, Once};
use std::time::Duration;

use aspen_proxy::Proxy;
use aspen_proxy::connect::{Stream, ask, connect_any, host_and_port};
use futures::FutureExt;
use futures::future::{BoxFuture, FusedFuture};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use url::Url;

use super::failures::{Failures, STALLED_AFTER_MS, Step};
use super::resolver::SystemResolver;
use super::trust::SystemTrust;
use crate::network::cause::Cause;

/// How long a connection through the proxy is tried alone, before a direct connection to the relay is
/// attempted too. So an unresponsive proxy delays each connection by this much.
const PROXY_HEAD_START_MS: u64 = 1_000;

const _: () = assert!(PROXY_HEAD_START_MS < STALLED_AFTER_MS);

#[derive(Debug)]
pub(super) struct Upstream {
    proxy: Proxy,
    resolver: SystemResolver,
    failures: Failures,
    /// The TLS settings for an `https` proxy. They use a separate verifier, so that the proxy's bad
    /// certificate is reported as a failure of the proxy, and not of a relay.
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
        let target = format!("{host}:{port}");
        let step = Step::Proxy { port };
        let proxy = &self.proxy;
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
                        // While the proxy has not answered, keep retrying the direct connection. Otherwise a
                        // proxy that hangs would keep this node from reaching a relay that starts meanwhile.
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
        let url = self.proxy.url().map_err(io::Error::other)?;
        let (host, port) = host_and_port(url);
        let (response, _connection) = ask(url, self.tcp(host, port).await?, self.tls.clone(), target).await?;
        if !response.status().is_success() {
            return Err(io::Error::other(format!("status {}", response.status())));
        }
        Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await.map_err(io::Error::other)?)))
    }

    async fn tcp(&self, host: &str, port: u16) -> io::Result<Box<dyn Stream>> {
        let unknown = |reason: String| io::Error::other(Cause::name(host, &reason).observation);
        connect_any(self.resolver.lookup(host).await.map_err(unknown)?, port).await
    }
}
