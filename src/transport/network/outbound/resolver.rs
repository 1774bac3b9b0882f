//! Resolves the host names of relays and proxies with the operating system's resolver, and keeps no cache.
//!
//! iroh's own resolver is not used, because it falls back to public DNS servers and misses changes of the
//! hosts file.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_proxy::lookup;
use aspen_store::mutex::lock;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use iroh::dns::{BoxIter, DNS_TIMEOUT, DnsError, DnsResolver, Resolver, TxtRecordData};
use n0_error::AnyError;
use tokio::time::timeout;

use super::failures::{Failures, STALLED_AFTER_MS, Step};
use crate::network::cause::Cause;

type Lookup = Shared<BoxFuture<'static, Result<Vec<IpAddr>, String>>>;

/// A DNS resolver for iroh that asks the operating system. Clones share the lookups in progress.
#[derive(Clone, Debug, Default)]
pub(super) struct SystemResolver {
    /// The lookups in progress, by host name. Each stays here until a caller has seen its result. So a slow
    /// lookup takes only one thread however often it is retried, and a later attempt gets its result.
    running: Arc<Mutex<HashMap<String, Lookup>>>,
    failures: Failures,
}

impl SystemResolver {
    pub(super) fn new(failures: Failures) -> Self {
        Self { running: Arc::default(), failures }
    }

    pub(super) fn for_iroh(&self) -> DnsResolver {
        DnsResolver::custom(self.clone())
    }

    /// Returns the addresses of a URL's host, which is a name or an IP address. The caller must set a
    /// timeout.
    pub(super) async fn lookup(&self, host: &str) -> Result<Vec<IpAddr>, String> {
        if let Ok(ip) = host.trim_matches(['[', ']']).parse() {
            return Ok(vec![ip]);
        }
        let lookup = lock(&self.running).entry(host.to_owned()).or_insert_with(|| start(host)).clone();
        let result = lookup.clone().await;
        lock(&self.running).retain(|_, running| !running.ptr_eq(&lookup));
        result
    }

    /// Like [`Self::lookup`], but also records the outcome in `failures`, so that an unreachable relay can be
    /// explained. A stalled lookup, or addresses that this machine has no route to, are recorded as failures.
    pub(super) async fn lookup_relay(&self, host: &str) -> Result<Vec<IpAddr>, String> {
        let mut lookup = std::pin::pin!(self.lookup(host));
        let result = match timeout(Duration::from_millis(STALLED_AFTER_MS), &mut lookup).await {
            Ok(result) => result,
            Err(_) => {
                self.failures.note_stalled(
                    host,
                    Step::Name,
                    Cause::name(host, "the resolver does not answer"),
                );
                lookup.await
            }
        };
        let cause = match &result {
            Ok(ips) => Cause::unless_routed(host, ips),
            Err(reason) => Some(Cause::name(host, reason)),
        };
        self.failures.note(host, Step::Name, cause);
        result
    }

    fn select<T: 'static>(
        &self,
        host: String,
        pick: fn(IpAddr) -> Option<T>,
    ) -> BoxFuture<'static, Result<BoxIter<T>, DnsError>> {
        let resolver = self.clone();
        Box::pin(async move {
            let ips = resolver.lookup_relay(&host).await.map_err(AnyError::from)?;
            Ok(Box::new(ips.into_iter().filter_map(pick)) as BoxIter<T>)
        })
    }
}

fn start(host: &str) -> Lookup {
    let host = host.to_owned();
    let lookup = async { lookup::start(host, 0)?.await.map_err(std::io::Error::other)? };
    let ips = |found: std::io::Result<Vec<SocketAddr>>| match found {
        Ok(addresses) => Ok(addresses.iter().map(SocketAddr::ip).collect()),
        Err(error) => Err(error.to_string()),
    };
    lookup.map(ips).boxed().shared()
}

impl Resolver for SystemResolver {
    fn lookup_ipv4(&self, host: String) -> BoxFuture<'static, Result<BoxIter<Ipv4Addr>, DnsError>> {
        self.select(host, |ip| if let IpAddr::V4(ip) = ip { Some(ip) } else { None })
    }

    fn lookup_ipv6(&self, host: String) -> BoxFuture<'static, Result<BoxIter<Ipv6Addr>, DnsError>> {
        self.select(host, |ip| if let IpAddr::V6(ip) = ip { Some(ip) } else { None })
    }

    /// Looks up TXT records with iroh's resolver and the system's DNS servers, because `getaddrinfo` does not
    /// return such records. They are needed only with the relay setting `n0`, to look up nodes' addresses in
    /// n0's public service.
    fn lookup_txt(&self, host: String) -> BoxFuture<'static, Result<BoxIter<TxtRecordData>, DnsError>> {
        Box::pin(async move {
            let resolver = DnsResolver::builder().with_system_defaults().disable_fallback().build();
            let records: Vec<_> = resolver.lookup_txt(host, DNS_TIMEOUT).await?.collect();
            Ok(Box::new(records.into_iter()) as BoxIter<TxtRecordData>)
        })
    }

    fn clear_cache(&self) {}

    fn reset(&self) -> Box<dyn Resolver> {
        Box::new(self.clone())
    }
}
