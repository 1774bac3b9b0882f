//! Classifies the outcome of one attempt to send a request, and decides whether to retry.
//!
//! For a write, the main question is whether it may have taken effect. It has not if no node received it, or
//! if the response is a definite refusal. In every other case, it may have.

use std::any::Any;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use aspen_model::code;
use aspen_model::json::{ErrorBody, ErrorForm, OTHER_CLUSTER};
use backon::ExponentialBuilder;
use bytes::Bytes;
use hyper::body::Incoming;
use hyper::{Response, StatusCode};
use serde::de::{DeserializeOwned, IgnoredAny};

use super::address::hinted;
use super::{Address, ClientError};
use crate::codes::{UNCERTAIN, is_retryable};
use crate::error::ClusterMismatch;
use crate::parse_error::ParseError;
use crate::unreached::Unreached;

/// Error codes that a node would keep returning, so the request is worth retrying only at another node.
const LASTING: [&str; 5] =
    [code::NOT_INITIALIZED, code::DISK_STALLED, code::MEMBER_REFUSED, code::REMOVED, OTHER_CLUSTER];

/// The outcome of one attempt.
pub(super) enum Attempt {
    /// A server sent a complete response.
    Answered { status: StatusCode, body: Bytes },
    /// A node of another cluster answered.
    OtherCluster { mismatch: ClusterMismatch, status: StatusCode, body: Bytes },
    /// A node has accepted a streaming request. Holds the response, whose body is unread.
    Opened(Box<Response<Incoming>>),
    /// No node received the request.
    NotSent { cause: Unreached, reason: String },
    /// The request may have been sent, but no complete response came back.
    NoAnswer { cause: Unreached, reason: String },
}

impl Attempt {
    /// Returns the response's HTTP status if the attempt is `Answered`, and `None` for any other outcome.
    pub(super) fn status(&self) -> Option<StatusCode> {
        if let Self::Answered { status, .. } = self { Some(*status) } else { None }
    }

    /// Whether the request may have reached a node of the client's cluster, or a proxy in front of one.
    pub(super) fn has_reached_node(&self) -> bool {
        !matches!(self, Self::NotSent { .. } | Self::OtherCluster { .. })
    }
}

/// A type into which a reply's JSON can be decoded.
pub(super) trait Decodable: DeserializeOwned + Send + Sync + 'static {}

impl<R: DeserializeOwned + Send + Sync + 'static> Decodable for R {}

/// The reply to a request. Its type is erased, so that the retry loop is compiled once for all replies.
pub(super) type AnyReply = Box<dyn Any + Send + Sync>;

/// A function that decides what follows an attempt: return a reply, fail, or retry. [`judge`] is one.
pub(super) type Judge = fn(Option<StatusCode>, &Address, Attempt) -> RetryDecision;

/// Restores the type of a reply. `R` must be the type that the call's [`Judge`] returns.
pub(super) fn downcast<R: 'static>(reply: AnyReply) -> R {
    *reply.downcast().expect("a reply has the type that its judge returns")
}

/// The next step after an attempt.
pub(super) enum RetryDecision {
    /// The request has succeeded.
    Done(AnyReply),
    /// A retry would fail in the same way. `unsure` is set if the request may have taken effect.
    Fail { error: ClientError, unsure: bool },
    /// A retry may succeed.
    Again(Again),
}

/// How likely a retry at the same node is to succeed. The variants are ordered from least to most likely.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RetryOutlook {
    /// A retry will not help. For example, the cluster is not bootstrapped, the node was removed, or this
    /// user may not use the node's Unix socket.
    #[default]
    None,
    /// A retry is unlikely to help: the address accepts no connections, or the node has already waited for
    /// its full timeout without success.
    Little,
    /// The failure may be transient, so the next attempt may succeed.
    Fair,
}

/// A failed attempt that may be retried.
pub(super) struct Again {
    /// The node's own error, if a node answered.
    pub(super) error: Option<ClientError>,
    /// A description of the failure for logs. It is set even if no node answered.
    pub(super) reason: String,
    /// Why no node answered. It means nothing if `error` is set.
    pub(super) cause: Unreached,
    /// The leader's address, if the node named one.
    pub(super) leader: Option<Address>,
    /// Whether the request may have taken effect.
    pub(super) unsure: bool,
}

impl Again {
    /// Turns a node's refusal into a failure that may be retried, because another member may accept the
    /// request.
    pub(super) fn after(error: ClientError) -> Self {
        Self {
            reason: error.to_string(),
            cause: Unreached::Other,
            error: Some(error),
            leader: None,
            unsure: false,
        }
    }

    /// How likely a retry at the same node is to succeed.
    pub(super) fn outlook(&self) -> RetryOutlook {
        match &self.error {
            Some(error) if LASTING.contains(&error.code()) || !error.is_unavailable() => RetryOutlook::None,
            Some(error) if [code::NO_QUORUM, code::READ_TIMED_OUT].contains(&error.code()) => {
                RetryOutlook::Little
            }
            None if self.cause == Unreached::Denied => RetryOutlook::None,
            // No node received the request.
            None if !self.unsure => RetryOutlook::Little,
            _ => RetryOutlook::Fair,
        }
    }

    /// Whether the failure came from a node that is still a member of the client's cluster, and so may serve
    /// the request later.
    pub(super) fn is_from_member(&self) -> bool {
        matches!(&self.error, Some(ClientError::Refused { error, .. })
            if is_retryable(&error.code) && ![code::NOT_INITIALIZED, code::REMOVED].contains(&error.code.as_str()))
    }

    /// Whether the attempt failed because it reached a node of a different cluster.
    pub(super) fn is_from_other_cluster(&self) -> bool {
        matches!(self.error, Some(ClientError::OtherCluster { .. }))
    }
}

/// Describes an endless sequence of pauses, which double from `min` to `max` before jitter is added.
pub(super) fn backoff(min: Duration, max: Duration) -> ExponentialBuilder {
    // The default seed is a constant, with which clients that have failed together would retry together.
    let jittered = ExponentialBuilder::new().with_jitter().with_jitter_seed(RandomState::new().hash_one(()));
    jittered.with_min_delay(min).with_max_delay(max).without_max_times()
}

/// Decides what follows an attempt. The reply is an `R`. `also_answer` is an error status whose body is
/// parsed as a normal reply.
pub(super) fn judge<R: Decodable>(
    also_answer: Option<StatusCode>,
    address: &Address,
    attempt: Attempt,
) -> RetryDecision {
    judge_with(|body| Ok(Box::new(serde_json::from_slice::<R>(body)?)), also_answer, address, attempt)
}

fn judge_with(
    decode: fn(&[u8]) -> serde_json::Result<AnyReply>,
    also_answer: Option<StatusCode>,
    address: &Address,
    attempt: Attempt,
) -> RetryDecision {
    let unparsable = |status, error: serde_json::Error, unsure| RetryDecision::Fail {
        error: not_understood(address, status, ParseError::from(error).to_string()),
        unsure,
    };
    let (status, body) = match attempt {
        Attempt::NotSent { cause, reason } => return unanswered(cause, reason, false),
        Attempt::NoAnswer { cause, reason } => return unanswered(cause, reason, true),
        Attempt::OtherCluster { mismatch, status, body } => {
            return judge_other_cluster(address, mismatch, status, &body);
        }
        Attempt::Answered { status, body } => (status, body),
        Attempt::Opened(_) => unreachable!("only a call for a stream opens one"),
    };
    let refusal = serde_json::from_slice::<ErrorForm>(&body);
    if status.is_success() || (also_answer == Some(status) && refusal.is_err()) {
        return match decode(&body) {
            Ok(reply) => RetryDecision::Done(reply),
            Err(error) => unparsable(status, error, true),
        };
    }
    match refusal {
        Ok(form) => judge_refusal(address, form.error),
        // A 5xx response that is not in Aspen's error format probably comes from a proxy. The proxy may have
        // passed the request on to a node, so the outcome is unknown.
        Err(_) if status.is_server_error() => {
            let reason = "the body is not an Aspen error".to_owned();
            let error = Some(not_understood(address, status, reason.clone()));
            RetryDecision::Again(Again { error, reason, cause: Unreached::Other, leader: None, unsure: true })
        }
        Err(error) => unparsable(status, error, false),
    }
}

/// Decides what follows an attempt to open a streamed response. The reply is an `(Address, Incoming)`.
pub(super) fn judge_stream(_: Option<StatusCode>, address: &Address, attempt: Attempt) -> RetryDecision {
    if let Attempt::Opened(response) = attempt {
        return RetryDecision::Done(Box::new((address.clone(), response.into_body())));
    }
    judge::<IgnoredAny>(None, address, attempt)
}

/// Decides whether a response from `/readyz` shows that the node belongs to a cluster, ready or not. If so,
/// the attempt succeeds with the node's address. Otherwise it may be retried.
pub(super) fn judge_membership(_: Option<StatusCode>, address: &Address, attempt: Attempt) -> RetryDecision {
    if let Attempt::Answered { body, .. } = attempt
        && let Ok(answer) = serde_json::from_slice::<serde_json::Value>(&body)
        && !matches!(answer["state"].as_str(), Some("waiting_for_init" | "removed"))
    {
        return RetryDecision::Done(Box::new(address.clone()));
    }
    unanswered(Unreached::Other, "no member answers".to_owned(), false)
}

/// Handles a response from a node of the wrong cluster. The attempt always counts as failed, and may be
/// retried. The response is inspected only to learn whether the wrong cluster may have run the request. That
/// can happen if the client sent the request before it knew its own cluster's ID.
fn judge_other_cluster(
    address: &Address,
    mismatch: ClusterMismatch,
    status: StatusCode,
    body: &[u8],
) -> RetryDecision {
    let unsure = match serde_json::from_slice::<ErrorForm>(body) {
        Ok(form) => UNCERTAIN.contains(&form.error.code.as_str()),
        Err(_) => status.is_success() || status.is_server_error(),
    };
    let ClusterMismatch { asked, found, is_remembered } = mismatch;
    let error = ClientError::OtherCluster {
        address: address.clone(),
        asked,
        found,
        is_remembered,
        elsewhere: None,
        outcome_unknown: None,
    };
    RetryDecision::Again(Again { unsure, ..Again::after(error) })
}

fn judge_refusal(address: &Address, error: ErrorBody) -> RetryDecision {
    let leader = error.leader.as_ref().and_then(|leader| leader.http_addr);
    let leader = leader.and_then(|http_addr| hinted(address, http_addr));
    let reason = format!("{}: {}", error.code, error.message);
    let unsure = UNCERTAIN.contains(&error.code.as_str());
    let is_retryable = is_retryable(&error.code);
    let address = address.clone();
    let error = ClientError::Refused { error: Box::new(error), address, outcome_unknown: None };
    if is_retryable {
        RetryDecision::Again(Again { error: Some(error), reason, cause: Unreached::Other, leader, unsure })
    } else {
        RetryDecision::Fail { error, unsure: false }
    }
}

/// The decision after an attempt that no node has answered.
fn unanswered(cause: Unreached, reason: String, unsure: bool) -> RetryDecision {
    RetryDecision::Again(Again { error: None, reason, cause, leader: None, unsure })
}

pub(super) fn not_understood(address: &Address, status: StatusCode, reason: String) -> ClientError {
    ClientError::NotUnderstood {
        address: address.clone(),
        status: status.as_u16(),
        reason,
        outcome_unknown: None,
    }
}
