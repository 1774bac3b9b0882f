//! The URLs and host names under which clients reach a node.

use std::net::IpAddr;
use std::str::FromStr;

use axum::http::Uri;
use serde::de::Error;
use serde::{Deserialize, Deserializer};

/// Longest name in the DNS.
const HOST_NAME_MAX_BYTES: usize = 253;

/// A URL at which clients reach a node, in the form that etcd's clients accept: only a scheme, a host and a
/// port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientUrl {
    text: String,
    host: String,
}

/// A lowercase host name that this node accepts as the target host of a request, or `*` to accept any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowedHost(String);

/// Why a text is not a valid [`ClientUrl`]. The messages leave the text out, because it may contain a
/// password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseClientUrlError {
    /// The scheme is missing, or is neither `http` nor `https`.
    #[error("the URL must begin with http:// or https://")]
    Scheme,
    /// The URL's host is missing or malformed.
    #[error("the URL must have a valid host name or IP address")]
    Host,
    /// The port is missing or invalid. gRPC clients do not agree on a default port.
    #[error("the URL must have a port from 1 to 65535")]
    Port,
    /// The URL's host is the wildcard address `0.0.0.0` or `[::]`.
    #[error("the URL has a wildcard address, which no client can connect to")]
    Wildcard,
    /// The URL has a user, a path, a query or a fragment, which etcd's clients do not accept.
    #[error("the URL must not have a user, a path, a query or a fragment")]
    Excess,
}

/// A text that is not a valid [`AllowedHost`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a valid host name: write it in full, without a wildcard, a scheme or a port")]
pub struct ParseAllowedHostError(String);

impl ClientUrl {
    /// The URL, without a slash at its end.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the host that a client expects in the server's certificate, or `None` if the URL does not use
    /// TLS.
    pub fn tls_host(&self) -> Option<&str> {
        self.text.starts_with("https://").then_some(self.host.as_str())
    }

    /// Returns the URL's host as an `AllowedHost`, which accepts requests addressed to that host.
    pub fn host(&self) -> AllowedHost {
        AllowedHost::new(&self.host)
    }
}

impl FromStr for ClientUrl {
    type Err = ParseClientUrlError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.strip_suffix('/').unwrap_or(text).to_ascii_lowercase();
        let authority = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
        if authority.ok_or(Self::Err::Scheme)?.contains(['@', '/', '?', '#']) {
            return Err(Self::Err::Excess);
        }
        let uri: Uri = text.parse().map_err(|_| Self::Err::Host)?;
        let host = uri.host().ok_or(Self::Err::Host)?.to_owned();
        match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() => return Err(Self::Err::Wildcard),
            Err(_) if !is_host_name(&host) => return Err(Self::Err::Host),
            _ => {}
        }
        uri.port_u16().filter(|port| *port > 0).ok_or(Self::Err::Port)?;
        Ok(Self { text, host })
    }
}

impl AllowedHost {
    fn new(name: &str) -> Self {
        Self(name.trim_end_matches('.').to_ascii_lowercase())
    }

    /// The host name, or the IP address without brackets. `*` has none.
    pub fn name(&self) -> Option<&str> {
        (self.0 != "*").then(|| self.0.trim_matches(['[', ']']))
    }

    /// Whether this entry matches the host `name`, which must not include a port. Case and trailing dots are
    /// ignored, and `*` matches any name.
    pub fn allows(&self, name: &str) -> bool {
        self.0 == "*" || self.0.eq_ignore_ascii_case(name.trim_end_matches('.'))
    }
}

impl FromStr for AllowedHost {
    type Err = ParseAllowedHostError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid = text == "*" || is_host_name(text) || text.parse::<IpAddr>().is_ok();
        is_valid.then(|| Self::new(text)).ok_or_else(|| ParseAllowedHostError(text.to_owned()))
    }
}

fn is_host_name(text: &str) -> bool {
    // Underscores are allowed, because container names may have them.
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_allowed);
    text.len() <= HOST_NAME_MAX_BYTES && text.strip_suffix('.').unwrap_or(text).split('.').all(is_label)
}

impl<'de> Deserialize<'de> for ClientUrl {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

impl<'de> Deserialize<'de> for AllowedHost {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::ParseClientUrlError::{Excess, Host, Port, Scheme, Wildcard};
    use super::*;

    #[test]
    fn a_url_has_a_scheme_a_host_and_a_port_and_nothing_else() {
        for (given, parsed) in [
            ("HTTPS://Berlin.example.com:2379/", Ok("https://berlin.example.com:2379")),
            ("http://[2001:db8::1]:80", Ok("http://[2001:db8::1]:80")),
            ("http://etcd_1:2379", Ok("http://etcd_1:2379")),
            ("berlin:2379", Err(Scheme)),
            ("unix:///run/etcd.sock", Err(Scheme)),
            ("http://:2379", Err(Host)),
            ("http://a b:2379", Err(Host)),
            ("http://berlin", Err(Port)),
            ("http://berlin:0", Err(Port)),
            ("http://berlin:65536", Err(Port)),
            ("http://0.0.0.0:2379", Err(Wildcard)),
            ("http://[::]:2379", Err(Wildcard)),
            ("http://ann@berlin:2379", Err(Excess)),
            ("http://berlin:2379/v3", Err(Excess)),
        ] {
            assert_eq!(given.parse::<ClientUrl>().map(|url| url.text), parsed.map(str::to_owned), "{given}");
        }
    }

    #[test]
    fn a_host_name_matches_in_any_case_and_never_in_part() {
        let host: AllowedHost = "Aspen.internal".parse().unwrap();
        assert!(host.allows("aspen.INTERNAL."));
        assert!(!host.allows("aspen.internal.example.com") && !host.allows("my.aspen.internal"));
        assert!("*".parse::<AllowedHost>().unwrap().allows("any"));
        for bad in ["", "aspen:4600", "http://aspen", "*.internal"] {
            assert!(bad.parse::<AllowedHost>().is_err(), "{bad}");
        }
    }
}
