//! The management calls of a Hiqlite cluster, over its HTTP API.
//!
//! # Invariants
//! A call ends within the timeout that it is given. An answer is at most `ANSWER_MAX_BYTES` long.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use aspen_model::{NodeId, limits};
use reqwest::{Method, StatusCode};
use serde::Serialize;
use serde_json::Value;

use crate::raft_metrics::View;

/// Timeout for opening a connection to a Hiqlite node's management API.
const CONNECT_TIMEOUT_MS: u64 = 1_000;

/// Timeout for a ping, and for asking a node for its view of the cluster.
pub const PING_TIMEOUT_MS: u64 = 2_000;

/// Maximum size of a response from Hiqlite's management API. It is generous: the metrics of a large cluster
/// take tens of kilobytes.
const ANSWER_MAX_BYTES: usize = 1024 * 1024;

/// Maximum number of characters that an error message quotes from a response body. It applies to bodies that
/// are not Hiqlite's JSON errors.
const REASON_MAX_CHARS: usize = 200;

const _: () = assert!(PING_TIMEOUT_MS < limits::REQUEST_TIMEOUT_MS);

/// The header that carries the secret of the API.
const SECRET_HEADER: &str = "X-API-SECRET";

/// An HTTP client for the management API of Hiqlite's nodes.
#[derive(Clone)]
pub struct Management {
    http: reqwest::Client,
    scheme: &'static str,
    secret: String,
}

/// Why a management call failed. [`CallError::told`] formats such errors with advice for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The connection could not be opened, or the call timed out.
    #[error("the Hiqlite node at {addr} cannot be reached over {scheme}: {reason}")]
    Unreachable {
        /// The node's API address.
        addr: String,
        /// `http` or `https`.
        scheme: &'static str,
        /// The underlying error.
        reason: String,
    },
    /// The connection broke before the node had answered. This happens, for example, if the node is exiting,
    /// or if only one of the two sides uses TLS.
    #[error("the Hiqlite node at {addr} closed the {scheme} connection without a response: {reason}")]
    BrokenOff {
        /// The node's API address.
        addr: String,
        /// `http` or `https`.
        scheme: &'static str,
        /// The underlying error.
        reason: String,
    },
    /// The node's certificate failed verification.
    #[error("the certificate of the Hiqlite node at {addr} is not trusted: {reason}")]
    NotTrusted {
        /// The node's API address.
        addr: String,
        /// Why the certificate was rejected.
        reason: String,
    },
    /// The node has a different API secret.
    #[error("the Hiqlite node at {addr} rejected the API secret")]
    SecretRefused {
        /// The node's API address.
        addr: String,
    },
    /// The node answered with an error, or its answer is too long or cannot be parsed.
    #[error("the Hiqlite node at {addr} returned status {status}: {reason}")]
    Refused {
        /// The node's API address.
        addr: String,
        /// The HTTP status.
        status: u16,
        /// The node's error message, or what is wrong with its answer.
        reason: String,
    },
}

/// The request body that adds a learner: the node's ID and addresses.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Learner {
    pub node_id: u64,
    pub addr_api: String,
    pub addr_raft: String,
}

#[derive(Serialize)]
struct Leave {
    node_id: u64,
    stay_as_learner: bool,
}

impl Management {
    /// Creates a client whose calls carry the API secret. `tls` selects HTTPS, and `is_verified` says whether
    /// the nodes' certificates are verified.
    ///
    /// # Errors
    /// If the system's certificates cannot be read. The string says why.
    pub fn new(secret: String, tls: bool, is_verified: bool) -> Result<Self, String> {
        let http = reqwest::Client::builder()
            .http2_prior_knowledge()
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .tls_danger_accept_invalid_certs(!is_verified)
            .connect_timeout(Duration::from_millis(CONNECT_TIMEOUT_MS))
            .build();
        let http = http.map_err(|error| root_cause(&error))?;
        Ok(Self { http, scheme: if tls { "https" } else { "http" }, secret })
    }

    /// Fetches a node's view of its cluster.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn view(&self, addr: &str, timeout: Duration) -> Result<View, CallError> {
        let text = self.call(Method::GET, addr, "/cluster/metrics/sqlite", None::<&()>, timeout).await?;
        serde_json::from_str(&text).map_err(|error| CallError::Refused {
            addr: addr.to_owned(),
            status: StatusCode::OK.as_u16(),
            reason: format!("cannot parse its metrics: {error}"),
        })
    }

    /// Whether the node at `addr` answers a ping with success.
    pub(super) async fn answers(&self, addr: &str, timeout: Duration) -> bool {
        self.call(Method::GET, addr, "/ping", None::<&()>, timeout).await.is_ok()
    }

    /// Asks the leader to add a node as a learner.
    pub(super) async fn add_learner(
        &self,
        leader: &str,
        new: &Learner,
        timeout: Duration,
    ) -> Result<(), CallError> {
        self.call(Method::POST, leader, "/cluster/add_learner/sqlite", Some(new), timeout).await.map(drop)
    }

    /// Asks the leader to set the voters. A current voter that is not in `voters` is removed from the
    /// cluster.
    pub(super) async fn set_voters(
        &self,
        leader: &str,
        voters: &[NodeId],
        timeout: Duration,
    ) -> Result<(), CallError> {
        let path = "/cluster/membership/sqlite";
        self.call(Method::POST, leader, path, Some(&voters), timeout).await.map(drop)
    }

    /// Asks the leader to demote a node to a learner, or to remove it if `stay_as_learner` is false.
    pub(super) async fn leave(
        &self,
        leader: &str,
        node_id: NodeId,
        stay_as_learner: bool,
        timeout: Duration,
    ) -> Result<(), CallError> {
        let leave = Leave { node_id: node_id.0, stay_as_learner };
        let path = "/cluster/membership/sqlite";
        self.call(Method::DELETE, leader, path, Some(&leave), timeout).await.map(drop)
    }

    async fn call(
        &self,
        method: Method,
        addr: &str,
        path: &str,
        body: Option<&impl Serialize>,
        timeout: Duration,
    ) -> Result<String, CallError> {
        let url = format!("{}://{addr}{path}", self.scheme);
        let request = self.http.request(method, url).header(SECRET_HEADER, &self.secret);
        let request = request.header("accept", "application/json").timeout(timeout);
        let request = match body {
            Some(body) => request.json(body),
            None => request,
        };
        let failed = |error: reqwest::Error| self.failed(addr, &error);
        let mut answer = request.send().await.map_err(failed)?;
        let status = answer.status();
        let refused = |reason| CallError::Refused { addr: addr.to_owned(), status: status.as_u16(), reason };
        let mut bytes = Vec::new();
        while let Some(chunk) = answer.chunk().await.map_err(failed)? {
            bytes.extend_from_slice(&chunk);
            if bytes.len() > ANSWER_MAX_BYTES {
                return Err(refused(format!("its response is longer than {ANSWER_MAX_BYTES} bytes")));
            }
        }
        let text = String::from_utf8_lossy(&bytes).into_owned();
        match status {
            _ if status.is_success() => Ok(text),
            StatusCode::UNAUTHORIZED => Err(CallError::SecretRefused { addr: addr.to_owned() }),
            _ => Err(refused(error_message(&text))),
        }
    }

    /// Classifies the error of a call that got no answer.
    fn failed(&self, addr: &str, error: &reqwest::Error) -> CallError {
        let addr = addr.to_owned();
        let scheme = self.scheme;
        let reason = root_cause(error);
        match tls_error(error) {
            Some(rustls::Error::InvalidCertificate(_)) => CallError::NotTrusted { addr, reason },
            None if error.is_connect() || error.is_timeout() => {
                CallError::Unreachable { addr, scheme, reason }
            }
            // Any other failure counts as a connection that the node closed. For example, a server that
            // expects TLS closes the connection when it receives plaintext.
            _ => CallError::BrokenOff { addr, scheme, reason },
        }
    }
}

impl CallError {
    /// Returns what the operator can do about this error, if there is specific advice.
    fn advice(&self) -> Option<&'static str> {
        match self {
            Self::Unreachable { .. } | Self::Refused { .. } => None,
            Self::BrokenOff { .. } => Some(
                "If it is running, set hiqlite.tls to match the cluster's nodes: off, or self-signed if they use TLS",
            ),
            Self::NotTrusted { .. } => Some(
                "Use a certificate from a CA that this system trusts, or set hiqlite.tls to self-signed, which accepts any certificate",
            ),
            Self::SecretRefused { .. } => {
                Some("Give every node and client of the cluster the same hiqlite.secret_api_file")
            }
        }
    }

    /// Joins the messages of several errors, and appends each distinct piece of advice once.
    #[must_use]
    pub fn told(errors: &[Self]) -> String {
        let mut text = errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
        let advices: BTreeSet<_> = errors.iter().filter_map(Self::advice).collect();
        for advice in advices {
            text += ". ";
            text += advice;
        }
        text
    }
}

/// Returns the TLS error among the causes of `error`, if there is one.
fn tls_error<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a rustls::Error> {
    if let Some(error) = error.downcast_ref() {
        return Some(error);
    }
    // Check the error inside an `io::Error` separately, because `io::Error::source` skips it and returns that
    // inner error's own source.
    let held = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    held.and_then(|held| tls_error(held)).or_else(|| error.source().and_then(tls_error))
}

/// Extracts the message from the body of an error response. Hiqlite's errors are JSON objects with one field.
/// Any other body is quoted, up to `REASON_MAX_CHARS`.
pub(super) fn error_message(text: &str) -> String {
    match serde_json::from_str(text) {
        Ok(Value::Object(fields)) if fields.len() == 1 => {
            fields.into_iter().map(|(name, value)| format!("{name}: {value}")).collect()
        }
        _ => text.chars().take(REASON_MAX_CHARS).collect(),
    }
}

/// Returns the message of the error's innermost cause. Unlike the outer message, it does not contain the
/// node's address, which the caller adds itself.
fn root_cause(error: &reqwest::Error) -> String {
    match std::iter::successors(std::error::Error::source(error), |&cause| cause.source()).last() {
        Some(cause) => cause.to_string(),
        None if error.is_timeout() => "timed out".to_owned(),
        None => error.to_string(),
    }
}
