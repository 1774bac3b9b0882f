//! Parses the URL lists of etcd's flags `--listen-client-urls` and `--listen-metrics-urls`.

use std::net::SocketAddr;

use crate::config::listen_addr::{self, covers, is_loopback};

/// A parsed list of URLs to listen on. An address is left out if a wildcard address in the list covers it and
/// has the same scheme.
#[derive(Clone, Debug, Default)]
pub struct ListenUrls {
    /// The TCP addresses. The node advertises the first one, so they are sorted by preference: addresses with
    /// TLS come first, and then addresses that other machines can reach.
    pub(crate) tcp: Vec<TcpUrl>,
    pub(crate) socket: Option<String>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct TcpUrl {
    pub addr: SocketAddr,
    pub has_tls: bool,
}

impl ListenUrls {
    pub(crate) fn parse(list: &str) -> Result<Self, &'static str> {
        let mut urls = Self::default();
        for url in list.split(',').map(str::trim) {
            match url.trim_end_matches('/').split_once("://") {
                Some(("unix", _)) if urls.socket.is_some() => {
                    return Err("a node has one Unix socket: give one unix URL");
                }
                Some(("unix", path)) => urls.socket = Some(path.to_owned()),
                Some((scheme @ ("http" | "https"), authority)) => {
                    let addr = listen_addr::parse(authority)
                        .map_err(|_| "the URL must have an IP address or localhost, and a port")?;
                    urls.add(TcpUrl { addr, has_tls: scheme == "https" });
                }
                _ => return Err("the URL must begin with http://, https:// or unix://"),
            }
        }
        urls.tcp.sort_by_key(|url| (!url.has_tls, is_loopback(url.addr)));
        Ok(urls)
    }

    /// Parses `--listen-metrics-urls`, which must give exactly one plain HTTP address. An address that a
    /// wildcard address in the list covers is not counted. Several distinct addresses are refused; they are
    /// not merged into one wildcard address.
    pub(crate) fn parse_metrics(list: &str) -> Result<SocketAddr, &'static str> {
        let Self { tcp, socket } = Self::parse(list)?;
        match (&tcp[..], socket) {
            ([url, ..], _) if url.has_tls => {
                Err("the metrics port has no TLS: use http, or read /metrics on the client port")
            }
            ([url], None) => Ok(url.addr),
            _ => Err(
                "the metrics port has one address: give one http URL, with the host [::] for all addresses of the machine",
            ),
        }
    }

    fn add(&mut self, new: TcpUrl) {
        let replaces =
            |url: &TcpUrl, other: &TcpUrl| url.has_tls == other.has_tls && covers(url.addr, other.addr);
        if !self.tcp.iter().any(|old| replaces(old, &new)) {
            self.tcp.retain(|old| !replaces(&new, old));
            self.tcp.push(new);
        }
    }

    /// Returns the addresses after the first, formatted as a value for the setting `extra_http_addrs`.
    pub(crate) fn extra(&self) -> String {
        let entry = |url: &TcpUrl| format!("{}{}", if url.has_tls { "" } else { "http://" }, url.addr);
        self.tcp.iter().skip(1).map(entry).collect::<Vec<_>>().join(",")
    }
}
