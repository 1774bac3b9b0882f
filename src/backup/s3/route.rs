//! Sends requests to a store through the proxy that the environment variables name. If that proxy does not
//! answer, it counts as dead, and requests go directly to the store.
//!
//! # Invariants
//!
//! A proxy that has answered once, with any status, is never bypassed.

use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_proxy::Proxy;
use aspen_proxy::connect::probe_proxy;
use reqwest::{Client, ClientBuilder, Request, RequestBuilder, Response, StatusCode, Url};
use rustls::ClientConfig;
use tokio::sync::Mutex;

use super::response::network;
use crate::error::storage::Failure;

/// How long a dead proxy is bypassed before it is tried again. At this interval, waiting for a proxy that
/// hangs takes less than 2 % of a long upload's time.
const DEAD_FOR_MS: u64 = 600_000;

/// Looks up an environment variable.
pub(super) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

pub(super) struct Route {
    pub(super) direct: Client,
    proxy: Option<Proxy>,
    /// The HTTP client that uses the proxy. It is `None` if no proxy is set, or if the proxy's environment
    /// variable is malformed.
    proxied: Option<Client>,
    tls: Arc<ClientConfig>,
    health: Mutex<Health>,
    /// A proxy that is unresponsive for this long counts as dead.
    connect_timeout: Duration,
}

enum Health {
    Unknown,
    Alive,
    Dead { reason: String, until: Instant },
}

impl Route {
    pub(super) fn new(
        store: &Url,
        connect_timeout: Duration,
        tls: &ClientConfig,
        builder: impl Fn() -> ClientBuilder,
        variable: Variables<'_>,
    ) -> reqwest::Result<Self> {
        let name = if store.scheme() == "https" { "HTTPS_PROXY" } else { "HTTP_PROXY" };
        let proxy = Proxy::find(&[name, "ALL_PROXY"], variable).filter(|proxy| proxy.is_for(store));
        let through = |url: &Url| builder().proxy(reqwest::Proxy::all(url.clone())?).build();
        let proxied = proxy.as_ref().and_then(|proxy| proxy.url().ok()).map(through).transpose()?;
        Ok(Self {
            direct: builder().no_proxy().build()?,
            proxy,
            proxied,
            tls: Arc::new(tls.clone()),
            health: Mutex::new(Health::Unknown),
            connect_timeout,
        })
    }

    pub(super) async fn send(&self, request: RequestBuilder) -> Result<Response, Failure> {
        let Some(proxy) = &self.proxy else { return request.send().await.map_err(network) };
        let request = request.build().map_err(network)?;
        let Some(of_proxy) = self.why_dead(proxy, request.url()).await else {
            return self.send_through(proxy, request).await;
        };
        let of_direct = match self.direct.execute(request).await {
            Err(error) if error.is_connect() => network(error),
            result => return result.map_err(network),
        };
        // The direct connection has failed too. The store may be reachable only through the proxy, so let the
        // next attempt try the proxy again.
        if let Health::Dead { until, .. } = &mut *self.health.lock().await {
            *until = Instant::now();
        }
        Err(Failure::Network(format!(
            "it is not reachable through {proxy} ({of_proxy}), nor directly ({of_direct})"
        )))
    }

    async fn send_through(&self, proxy: &Proxy, request: Request) -> Result<Response, Failure> {
        let store = request.url().clone();
        let refused = |status| Failure::Proxy { proxy: proxy.to_string(), status };
        match self.proxied.as_ref().expect("a malformed proxy is dead").execute(request).await {
            Ok(response) if response.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED => {
                Err(refused(response.status()))
            }
            // reqwest does not report the HTTP status with which the proxy refused a tunnel, so send the
            // proxy a separate request to learn it.
            Err(error) if error.is_connect() => Err(match self.probe(proxy, &store).await {
                Ok(Some(status)) if !status.is_success() && store.scheme() == "https" => refused(status),
                _ => Failure::Network(format!("it is not reachable through {proxy} ({})", network(error))),
            }),
            result => result.map_err(network),
        }
    }

    async fn why_dead(&self, proxy: &Proxy, store: &Url) -> Option<String> {
        let mut health = self.health.lock().await;
        match &*health {
            Health::Alive => return None,
            Health::Dead { reason, until } if Instant::now() < *until => return Some(reason.clone()),
            Health::Unknown | Health::Dead { .. } => {}
        }
        let Err(reason) = self.probe(proxy, store).await else {
            *health = Health::Alive;
            return None;
        };
        if matches!(*health, Health::Unknown) {
            writeln!(
                std::io::stderr(),
                "aspen: connecting to the store directly, because {proxy} failed ({reason}); correct the variable, or add the store to NO_PROXY"
            )
            .ok();
        }
        let until = Instant::now() + Duration::from_millis(DEAD_FOR_MS);
        *health = Health::Dead { reason: reason.clone(), until };
        Some(reason)
    }

    /// Tests the proxy. Returns the HTTP status of its answer, or `Err` with the reason if the proxy is dead.
    /// A TLS error returns `Ok(None)`: the proxy is alive, but has sent no status.
    async fn probe(&self, proxy: &Proxy, store: &Url) -> Result<Option<StatusCode>, String> {
        match tokio::time::timeout(self.connect_timeout, probe_proxy(proxy, self.tls.clone(), store)).await {
            Ok(Err(error)) if error.get_ref().is_some_and(|cause| cause.is::<rustls::Error>()) => Ok(None),
            Ok(answer) => answer.map(Some).map_err(|error| error.to_string()),
            Err(_) => Err(format!("no answer within {} ms", self.connect_timeout.as_millis())),
        }
    }
}
