//! Sends requests to a store, through the proxy that the environment variables name.
//!
//! # Invariants
//!
//! A proxy is never bypassed, even if it is dead or its variable is malformed.

use aspen_proxy::Proxy;
use reqwest::{Client, ClientBuilder, RequestBuilder, Response, StatusCode, Url};

use super::response::network;
use crate::error::storage::{Failure, StorageError};

/// Looks up an environment variable.
pub(super) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

pub(super) struct Route {
    pub(super) client: Client,
    /// The proxy that `client` uses. Errors name it.
    proxy: Option<Proxy>,
}

impl Route {
    pub(super) fn new(
        store: &Url,
        builder: ClientBuilder,
        variable: Variables<'_>,
    ) -> Result<Self, StorageError> {
        let name = if store.scheme() == "https" { "HTTPS_PROXY" } else { "HTTP_PROXY" };
        let proxy = Proxy::find(&[name, "ALL_PROXY"], variable).filter(|proxy| proxy.is_for(store));
        let builder = match &proxy {
            Some(proxy) => {
                let through = proxy.url().ok().and_then(|url| reqwest::Proxy::all(url.clone()).ok());
                builder
                    .proxy(through.ok_or_else(|| StorageError::MalformedProxy { proxy: proxy.to_string() })?)
            }
            None => builder.no_proxy(),
        };
        let client = builder.build().map_err(|error| StorageError::Endpoint { reason: error.to_string() })?;
        Ok(Self { client, proxy })
    }

    pub(super) async fn send(&self, request: RequestBuilder) -> Result<Response, Failure> {
        match (request.send().await, &self.proxy) {
            (Ok(response), Some(proxy)) if response.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED => {
                Err(Failure::ProxyLogin { proxy: proxy.to_string() })
            }
            (Err(error), Some(proxy)) if error.is_connect() => Err(Failure::Network(format!(
                "it is not reachable through {proxy} ({}), and NO_PROXY does not exempt it",
                network(error)
            ))),
            (result, _) => result.map_err(network),
        }
    }
}
