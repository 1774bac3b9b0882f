//! Sends requests to a store through the environment's proxy, or directly if no connection opens that way.
//!
//! # Invariants
//! A request takes the other way only if it was not sent.

use std::sync::atomic::{AtomicBool, Ordering};

use aspen_transport::outbound::proxy::Proxy;
use reqwest::{Client, ClientBuilder, RequestBuilder, Response, StatusCode, Url};

use super::response::network;
use crate::error::storage::Failure;

/// Looks up an environment variable.
pub(super) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

pub(super) struct Route {
    pub(super) direct: Client,
    /// The client is absent if the variable is malformed.
    proxy: Option<(Proxy, Option<Client>)>,
    /// Whether the last request went around the proxy. An unresponsive proxy then costs its timeout only once.
    is_bypassed: AtomicBool,
}

impl Route {
    pub(super) fn new(
        store: &Url,
        builder: impl Fn() -> ClientBuilder,
        variable: Variables<'_>,
    ) -> reqwest::Result<Self> {
        let name = if store.scheme() == "https" { "HTTPS_PROXY" } else { "HTTP_PROXY" };
        let proxy = Proxy::find(&[name, "ALL_PROXY"], variable).filter(|proxy| proxy.is_for(store));
        let through = |url: &Url| builder().proxy(reqwest::Proxy::all(url.clone()).ok()?).build().ok();
        let proxy = proxy.map(|proxy| {
            let client = proxy.url().ok().and_then(through);
            (proxy, client)
        });
        Ok(Self { direct: builder().no_proxy().build()?, proxy, is_bypassed: AtomicBool::new(false) })
    }

    pub(super) async fn send(&self, request: RequestBuilder) -> Result<Response, Failure> {
        let Some((proxy, client)) = &self.proxy else { return request.send().await.map_err(network) };
        let request = request.build().map_err(network)?;
        let mut ways = [(false, client.as_ref()), (true, Some(&self.direct))];
        if self.is_bypassed.load(Ordering::Relaxed) {
            ways.reverse();
        }
        let mut of_proxy = proxy.url().err().map(|error| error.to_string()).unwrap_or_default();
        let mut of_direct = String::new();
        for (is_direct, client) in ways {
            let Some(client) = client else { continue };
            let reason = match client.execute(request.try_clone().expect("no body is a stream")).await {
                Err(error) if error.is_connect() => network(error).to_string(),
                Ok(response) if response.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED => {
                    format!("status {}", response.status())
                }
                result => {
                    // Plain HTTP has no tunnel, so a useless proxy shows only now. The retry takes the other way.
                    let has_failed =
                        !result.as_ref().is_ok_and(|it| !matches!(it.status().as_u16(), 502..=504));
                    let is_suspect = has_failed && request.url().scheme() == "http";
                    self.is_bypassed.store(is_direct != is_suspect, Ordering::Relaxed);
                    return result.map_err(network);
                }
            };
            *(if is_direct { &mut of_direct } else { &mut of_proxy }) = reason;
        }
        Err(Failure::Network(format!(
            "it is not reachable through {proxy} ({of_proxy}), nor directly ({of_direct})"
        )))
    }
}
