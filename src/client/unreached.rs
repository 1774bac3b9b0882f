//! Classifies why an attempt got no answer. No other module may search the reason of such a failure for a
//! phrase.
//!
//! The released type `ClientError::Unreachable` holds its reason as text, and cannot get another field. The
//! phrases of the system and of libraries are therefore listed here, and the tests compare them with their
//! real sources.

/// Why no node answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreached {
    /// Nothing listens at the address.
    Refused,
    /// The Unix socket does not exist.
    NoSocket,
    /// The host has no address or route, or the attempt timed out.
    Absent,
    /// The client does not accept the server's certificate.
    Certificate,
    /// The cause is none of the others.
    Other,
}

/// The reason of an attempt that had no connection at its timeout.
pub(crate) const CONNECT_TIMED_OUT: &str = "the connection attempt timed out";

/// The reason of an attempt that had a connection, but no reply, at its timeout.
pub(crate) const REQUEST_TIMED_OUT: &str = "the request timed out";

/// Begins the reason of an attempt on a Unix socket that this user may not use.
pub(crate) const DENIED: &str = "this user may not use the socket";

/// Returns the part of `reason` that says who may use a Unix socket, without the HTTP library's text before
/// it. Returns `None` if `reason` describes another failure.
pub(crate) fn denial(reason: &str) -> Option<&str> {
    reason.find(DENIED).map(|start| &reason[start..])
}

/// The first phrase that a reason contains decides its cause.
const PHRASES: [(&str, Unreached); 8] = [
    ("Connection refused", Unreached::Refused),
    ("No such file or directory", Unreached::NoSocket),
    ("invalid peer certificate", Unreached::Certificate),
    ("tcp connect error", Unreached::Absent),
    ("dns error", Unreached::Absent),
    ("timed out", Unreached::Absent),
    (CONNECT_TIMED_OUT, Unreached::Absent),
    (REQUEST_TIMED_OUT, Unreached::Absent),
];

impl Unreached {
    /// Classifies the `reason` of a `ClientError::Unreachable`.
    pub fn of(reason: &str) -> Self {
        let found = PHRASES.into_iter().find(|&(phrase, _)| reason.contains(phrase));
        found.map_or(Self::Other, |(_, cause)| cause)
    }

    /// Whether a server may have answered, so that the TLS settings can be the cause.
    pub(crate) fn may_be_tls(self) -> bool {
        matches!(self, Self::Certificate | Self::Other)
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::{SocketAddr, TcpListener};

    use hyper::Uri;
    use hyper_util::client::legacy::connect::HttpConnector;
    use hyper_util::client::legacy::connect::dns::Name;
    use tower::{ServiceExt, service_fn};

    use super::*;
    use crate::request::with_causes;

    #[tokio::test]
    async fn phrases_match_the_errors_of_their_sources() {
        let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let uri: Uri = format!("http://{closed}").parse().unwrap();
        let refused = HttpConnector::new().oneshot(uri).await.unwrap_err();
        let resolver = service_fn(|_: Name| {
            std::future::ready(Err::<std::vec::IntoIter<SocketAddr>, _>(io::Error::other("no such name")))
        });
        let lookup = HttpConnector::new_with_resolver(resolver).oneshot(Uri::from_static("http://localhost"));
        let unresolved = lookup.await.unwrap_err();
        let dir = tempfile::tempdir().unwrap();
        let missing = tokio::net::UnixStream::connect(dir.path().join("socket")).await.unwrap_err();
        let untrusted = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer);
        for (reason, cause) in [
            (with_causes(&refused), Unreached::Refused),
            (refused.to_string(), Unreached::Absent),
            (with_causes(&unresolved), Unreached::Absent),
            (io::Error::from(io::ErrorKind::TimedOut).to_string(), Unreached::Absent),
            (missing.to_string(), Unreached::NoSocket),
            (untrusted.to_string(), Unreached::Certificate),
            (rustls::Error::DecryptError.to_string(), Unreached::Other),
        ] {
            assert_eq!(Unreached::of(&reason), cause, "{reason}");
        }
    }
}
