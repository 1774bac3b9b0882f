//! The outcome of one attempt, and what to do next.
//!
//! The question that matters for a write is whether it may have taken effect. It has not where no node
//! saw it, and where the node that answered says so; it may have in every other case.

use aspen_model::json::{ErrorBody, ErrorForm, OTHER_CLUSTER};
use bytes::Bytes;
use hyper::StatusCode;
use hyper::body::Incoming;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::address::hinted;
use super::{Address, ClientError};
use crate::codes::{NO_QUORUM, REMOVED, UNCERTAIN, may_pass};
use crate::error::Stray;
use crate::unix_socket::is_denial;

/// Transient failures that the node itself does not get over by waiting: only another node may do better.
const LASTING: [&str; 5] = ["not_initialized", "disk_stalled", "member_refused", REMOVED, OTHER_CLUSTER];

/// The outcome of one attempt.
pub(super) enum Attempt {
    /// Something answered.
    Answered { status: StatusCode, body: Bytes },
    /// A node of another cluster did.
    Astray { stray: Stray, status: StatusCode, body: Bytes },
    /// A node has begun to send the stream that was asked for.
    Opened(Incoming),
    /// No node got to see it.
    NotSent { reason: String },
    /// It went out, and nothing whole came back.
    NoAnswer { reason: String },
}

impl Attempt {
    /// The HTTP status of a complete answer that did not come from another cluster.
    pub(super) fn status(&self) -> Option<StatusCode> {
        if let Self::Answered { status, .. } = self { Some(*status) } else { None }
    }

    /// Whether a node of the cluster, or what stands in its place, got to see it.
    pub(super) fn was_heard(&self) -> bool {
        !matches!(self, Self::NotSent { .. } | Self::Astray { .. })
    }
}

/// The next step after an attempt.
pub(super) enum Verdict<R> {
    /// It is answered.
    Done(R),
    /// Another attempt would end the same.
    Fail { error: ClientError, unsure: bool },
    /// Another attempt may do better.
    Again(Again),
}

/// Whether a further attempt at a node may do better, from never to likely.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hope {
    /// No amount of waiting forms a cluster, brings a removed node back, or opens a socket to this user.
    #[default]
    None,
    /// Nobody listens there, or the node has used up its time for the request already.
    Little,
    /// The cause may be gone with the next attempt.
    Fair,
}

/// Why another attempt may do better.
pub(super) struct Again {
    /// The node's own error, if a node answered.
    pub(super) error: Option<ClientError>,
    /// The error for logs, also where no node answered.
    pub(super) reason: String,
    /// Where to go.
    pub(super) leader: Option<Address>,
    /// Whether the request may have taken effect.
    pub(super) unsure: bool,
}

impl Again {
    /// For a refusal that another member may not share.
    pub(super) fn after(error: ClientError) -> Self {
        Self { reason: error.to_string(), error: Some(error), leader: None, unsure: false }
    }

    /// The hope for the next attempt at the same node.
    pub(super) fn hope(&self) -> Hope {
        match &self.error {
            Some(error) if LASTING.contains(&error.code()) || !error.is_unavailable() => Hope::None,
            Some(error) if [NO_QUORUM, "read_timed_out"].contains(&error.code()) => Hope::Little,
            None if is_denial(&self.reason) => Hope::None,
            // No node got to see it.
            None if !self.unsure => Hope::Little,
            _ => Hope::Fair,
        }
    }

    /// Whether a node answered that is still a member of the client's cluster, and so may serve later.
    pub(super) fn is_from_member(&self) -> bool {
        matches!(&self.error, Some(ClientError::Refused { error, .. })
            if may_pass(&error.code) && !["not_initialized", REMOVED].contains(&error.code.as_str()))
    }

    /// Whether it was another cluster that answered.
    pub(super) fn is_stray(&self) -> bool {
        matches!(self.error, Some(ClientError::OtherCluster { .. }))
    }
}

/// Judges an attempt; `also_answer` is a status besides success that carries an answer.
pub(super) fn judge<R: DeserializeOwned>(
    also_answer: Option<StatusCode>,
    address: &Address,
    attempt: Attempt,
) -> Verdict<R> {
    let again = |reason, unsure| Verdict::Again(Again { error: None, reason, leader: None, unsure });
    let (status, body) = match attempt {
        Attempt::NotSent { reason } => return again(reason, false),
        Attempt::NoAnswer { reason } => return again(reason, true),
        Attempt::Astray { stray, status, body } => return astray(address, stray, status, &body),
        Attempt::Answered { status, body } => (status, body),
        Attempt::Opened(_) => unreachable!("only a call for a stream opens one"),
    };
    let refusal = serde_json::from_slice::<ErrorForm>(&body);
    if status.is_success() || (also_answer == Some(status) && refusal.is_err()) {
        return match serde_json::from_slice(&body) {
            Ok(reply) => Verdict::Done(reply),
            Err(error) => {
                Verdict::Fail { error: not_understood(address, status, error.to_string()), unsure: true }
            }
        };
    }
    match refusal {
        Ok(form) => judge_refusal(address, form.error),
        // A proxy in between, whose node may have got the request.
        Err(_) if status.is_server_error() => {
            let reason = "the body is not an Aspen error".to_owned();
            let error = Some(not_understood(address, status, reason.clone()));
            Verdict::Again(Again { error, reason, leader: None, unsure: true })
        }
        Err(error) => {
            Verdict::Fail { error: not_understood(address, status, error.to_string()), unsure: false }
        }
    }
}

/// Judges an attempt to open a stream.
pub(super) fn judge_stream(
    _: Option<StatusCode>,
    address: &Address,
    attempt: Attempt,
) -> Verdict<(Address, Incoming)> {
    if let Attempt::Opened(body) = attempt {
        return Verdict::Done((address.clone(), body));
    }
    match judge::<IgnoredAny>(None, address, attempt) {
        Verdict::Done(_) => unreachable!("a success opens the stream"),
        Verdict::Fail { error, unsure } => Verdict::Fail { error, unsure },
        Verdict::Again(again) => Verdict::Again(again),
    }
}

/// Judges an answer of `/readyz`. It accepts any node that belongs to a cluster, whether or not that node is ready.
pub(super) fn judge_membership(
    _: Option<StatusCode>,
    address: &Address,
    attempt: Attempt,
) -> Verdict<Address> {
    if let Attempt::Answered { body, .. } = attempt
        && let Ok(answer) = serde_json::from_slice::<serde_json::Value>(&body)
        && !matches!(answer["state"].as_str(), Some("waiting_for_init" | REMOVED))
    {
        return Verdict::Done(address.clone());
    }
    Verdict::Again(Again { error: None, reason: "no member answers".to_owned(), leader: None, unsure: false })
}

/// An answer of another cluster says nothing of the own one, but whether the request was carried out there: a
/// first one may have gone out before the client knew which cluster to ask for.
fn astray<R>(address: &Address, stray: Stray, status: StatusCode, body: &[u8]) -> Verdict<R> {
    let refusal = serde_json::from_slice::<ErrorForm>(body).ok();
    let unsure = match refusal.map(|form| judge_refusal::<R>(address, form.error)) {
        Some(Verdict::Fail { unsure, .. } | Verdict::Again(Again { unsure, .. })) => unsure,
        Some(Verdict::Done(_)) | None => status.is_success() || status.is_server_error(),
    };
    let Stray { asked, found, is_remembered } = stray;
    let error = ClientError::OtherCluster {
        address: address.clone(),
        asked,
        found,
        is_remembered,
        elsewhere: None,
        outcome_unknown: None,
    };
    Verdict::Again(Again { unsure, ..Again::after(error) })
}

fn judge_refusal<R>(address: &Address, error: ErrorBody) -> Verdict<R> {
    let leader = error.leader.as_ref().and_then(|leader| leader.http_addr);
    let leader = leader.and_then(|http_addr| hinted(address, http_addr));
    let reason = format!("{}: {}", error.code, error.message);
    let unsure = UNCERTAIN.contains(&error.code.as_str());
    let may_pass = may_pass(&error.code);
    let address = address.clone();
    let error = ClientError::Refused { error: Box::new(error), address, outcome_unknown: None };
    if may_pass {
        Verdict::Again(Again { error: Some(error), reason, leader, unsure })
    } else {
        Verdict::Fail { error, unsure: false }
    }
}

fn not_understood(address: &Address, status: StatusCode, reason: String) -> ClientError {
    ClientError::NotUnderstood {
        address: address.clone(),
        status: status.as_u16(),
        reason,
        outcome_unknown: None,
    }
}
