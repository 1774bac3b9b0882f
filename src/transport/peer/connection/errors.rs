//! The reasons why a dial fails, and the logging of failed dials.
//!
//! # Invariants
//!
//! During a series of failed dials to a node, each kind of failure is logged only once. A successful dial
//! ends the series. A refusal is logged again if its reason changes.

use std::collections::{BTreeSet, HashMap};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use aspen_membership::lineage::testimony::Stage;
use aspen_membership::too_old;
use aspen_model::NodeId;
use aspen_service::doctor::Occupant;
use aspen_store::mutex::lock;
use iroh::endpoint::{ConnectError, ConnectingError, ConnectionError, TransportErrorCode};

use crate::wire::messages::Refusal;
use crate::wire::phrases::{WAITS, names_conflict};

/// How long a peer must keep rejecting this node as unknown before that is logged. Brief rejections are
/// normal: a member that was down needs up to a second to learn which nodes have joined meanwhile.
const REJECTION_LOGGED_AFTER_MS: u64 = 5_000;

/// How long a dial's `LinkError::Unfit` stays valid as evidence that a node must not take part in the
/// cluster. As long as the dialed node is still a peer, it is dialed again within this time, which renews the
/// evidence.
const UNFIT_FOR: Duration = Duration::from_secs(10);

/// The TLS alert that occurs if the node that answers does not have the key that was dialed.
const UNKNOWN_CA: u8 = 48;

/// The TLS alert of a node that accepts none of the offered protocols. Releases 0.1.0 and 0.1.1 send it.
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// A failed attempt to reach a node, as other crates see it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct DialFailure {
    /// The message for the operator. No decision may depend on it.
    pub reason: String,
    /// What runs at the node's address, if the failure shows that.
    pub occupant: Option<Occupant>,
}

impl From<String> for DialFailure {
    fn from(reason: String) -> Self {
        Self { reason, occupant: None }
    }
}

/// Why one of two nodes refused their connection, as far as a decision depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefusalCause {
    /// The dialed node does not know this node's key.
    UnknownKey,
    OtherCluster,
    /// The histories of the two nodes conflict, or one of them is a copy.
    Conflict,
    /// The binary of one of the two nodes does not support the cluster's version.
    TooOld,
    Other,
}

impl RefusalCause {
    pub(super) fn of(refusal: &Refusal) -> Self {
        match refusal {
            Refusal::OtherCluster { .. } => Self::OtherCluster,
            Refusal::TooOld { .. } => Self::TooOld,
            Refusal::Apart(text) if names_conflict(text) => Self::Conflict,
            _ => Self::Other,
        }
    }
}

/// Why a dial of another node failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("its address is unknown; add its ticket with `aspen peer add` (POST /peers)")]
    Unknown,
    #[error("no connection: {0}")]
    Connect(String),
    /// The dialed machine runs, but waits for a new node ID.
    #[error("no connection: {0}")]
    Waiting(String),
    #[error("no connection within {}", aspen_model::duration::human(*.0))]
    ConnectTimeout(Duration),
    #[error(
        "no connection: a node with another key answers at its address. If that is the same machine, it {}",
        lost_directory_advice(.0)
    )]
    OtherKey(NodeId),
    #[error("it refused the connection: {0}")]
    Refused(String, RefusalCause),
    /// The dialed node is a member, but it does not know this node or is in another cluster.
    #[error(
        "it rejected this node: {reason}. If the other members do the same, this node was removed from the cluster. If node {target} has been away since before this node joined and this lasts, restart it with `--peer` and the ticket in this node's file `endpoint`. Otherwise, if only node {target} does, either `aspen-node recover` was run there, and this node can join it with an empty data directory, or node {target} {}",
        lost_directory_advice(.target)
    )]
    Rejected { target: NodeId, reason: String },
    /// The node `node_id` must not take part in the cluster: its data directory was lost or rolled back, or
    /// its binary is too old. It may be this node or the dialed one.
    #[error("{reason}")]
    Unfit { node_id: NodeId, reason: String, cause: RefusalCause },
    /// This node did not dial, because it is excluded from its cluster. The rollback guard excludes a node
    /// whose log was rolled back or has diverged. The node's findings for `aspen doctor` give the reason.
    #[error("this node takes no part: {0}")]
    Excluded(String, Stage),
    /// The peer's build lacks `ClusterVersion::REQUIRED_OF_PEERS`.
    #[error("node {0} {reason}: {action}", reason = too_old::REASON, action = too_old::ACTION)]
    TooOld(NodeId),
    #[error("it first closed the stale connections of this node")]
    Restarted,
    #[error("its machine has a new node ID")]
    Renumbered,
}

fn lost_directory_advice(node_id: &NodeId) -> String {
    format!(
        "has lost its data directory. With a list or a valid ticket it joins again by itself, if the other voters are a majority; if they are not, see `aspen doctor`. Without a list or a ticket it may have bootstrapped a cluster of its own: stop it and restore the directory, or remove it (`aspen member remove {node_id}`), move its directory aside, and join it again (`aspen ticket new`, then `aspen-node --join TICKET`)"
    )
}

/// The categories of dial failure. Each category gets its own log line during a series of failed dials to a
/// node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FailureKind {
    NotFound,
    OtherKey,
    Refused,
    Rejected,
}

impl LinkError {
    /// Converts iroh's error from a failed QUIC handshake with `target` into a `LinkError`.
    pub(crate) fn of(target: NodeId, error: &ConnectError) -> Self {
        let cause = match error {
            ConnectError::Connecting { source: ConnectingError::ConnectionError { source, .. }, .. }
            | ConnectError::Connection { source, .. } => Some(source),
            _ => None,
        };
        match cause {
            Some(ConnectionError::TransportError(cause))
                if cause.code == TransportErrorCode::crypto(UNKNOWN_CA) =>
            {
                Self::OtherKey(target)
            }
            Some(ConnectionError::ConnectionClosed(close))
                if close.error_code == TransportErrorCode::crypto(NO_APPLICATION_PROTOCOL) =>
            {
                Self::TooOld(target)
            }
            Some(cause) => Self::of_closed(cause),
            None => Self::Connect(format!("{error:#}")),
        }
    }

    /// Converts the reason why a new connection has ended without a refusal into a `LinkError`.
    pub(super) fn of_closed(cause: &ConnectionError) -> Self {
        let is_waiting =
            matches!(cause, ConnectionError::ApplicationClosed(close) if *close.reason == *WAITS.as_bytes());
        // Use the text of the underlying QUIC error, because iroh's own errors include their type names if
        // `RUST_BACKTRACE` is set.
        let reason = cause.to_string();
        if is_waiting { Self::Waiting(reason) } else { Self::Connect(reason) }
    }

    pub(crate) fn to_failure(&self) -> DialFailure {
        DialFailure { reason: self.to_string(), occupant: self.occupant() }
    }

    fn occupant(&self) -> Option<Occupant> {
        match self {
            Self::Waiting(_) => Some(Occupant::Waiting),
            Self::OtherKey(_) => Some(Occupant::OtherKey),
            Self::TooOld(_) => Some(Occupant::TooOld),
            Self::Refused(_, cause) | Self::Unfit { cause, .. } => match cause {
                RefusalCause::Conflict => Some(Occupant::Conflicting),
                RefusalCause::TooOld => None,
                RefusalCause::UnknownKey | RefusalCause::OtherCluster | RefusalCause::Other => {
                    Some(Occupant::Refusing)
                }
            },
            Self::Excluded(_, Stage::Diverged) => Some(Occupant::Conflicting),
            Self::Excluded(..) | Self::Rejected { .. } => Some(Occupant::Refusing),
            Self::Unknown
            | Self::Connect(_)
            | Self::ConnectTimeout(_)
            | Self::Restarted
            | Self::Renumbered => None,
        }
    }

    /// Whether the dial failed because the node could not be reached. This is false if the node answered and
    /// refused the connection.
    pub(crate) fn is_lost(&self) -> bool {
        matches!(self, Self::Connect(_) | Self::Waiting(_) | Self::ConnectTimeout(_) | Self::OtherKey(_))
    }

    /// Whether the node was reached, and one of the two sides refused the connection.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused(..) | Self::Rejected { .. } | Self::Unfit { .. } | Self::TooOld(_))
    }

    /// Whether the dialed node does not know this node, or has no ID itself. The first is normal for a moment
    /// after a join, and the second while a cluster is bootstrapped.
    fn is_usual_at_first(&self) -> bool {
        matches!(self, Self::Refused(_, RefusalCause::UnknownKey) | Self::Rejected { .. } | Self::Waiting(_))
    }

    fn kind(&self) -> FailureKind {
        match self {
            Self::Unknown
            | Self::Connect(_)
            | Self::ConnectTimeout(_)
            | Self::Restarted
            | Self::Excluded(..)
            | Self::Waiting(_)
            | Self::Renumbered => FailureKind::NotFound,
            Self::OtherKey(_) => FailureKind::OtherKey,
            Self::Refused(..) | Self::Unfit { .. } | Self::TooOld(_) => FailureKind::Refused,
            Self::Rejected { .. } => FailureKind::Rejected,
        }
    }
}

/// A series of consecutive failed dials to one node.
struct Failure {
    /// When the node became unreachable, or began to refuse.
    since: Instant,
    last: LinkError,
    last_at: Instant,
    /// The kinds of failure that were already logged.
    logged: BTreeSet<FailureKind>,
}

/// Why the last dial to each node failed. A successful dial removes the node's entry.
#[derive(Default)]
pub(crate) struct Failures(Mutex<HashMap<NodeId, Failure>>);

impl Failures {
    /// Records the result of a dial to `target`. `failure` is `None` on success, which clears the node's
    /// entry. Logs a warning for each new kind of failure. If `target` rejects this node as unknown, or waits
    /// for an ID, the warning is delayed by `REJECTION_LOGGED_AFTER_MS`.
    pub(crate) fn note(&self, target: NodeId, failure: Option<&LinkError>) {
        let mut failures = lock(&self.0);
        let before = failures.remove(&target);
        let Some(error) = failure else {
            if before.is_some_and(|before| !before.logged.is_empty()) {
                tracing::info!(peer = %target, "node {target} can be reached again");
            }
            return;
        };
        let kind = error.kind();
        let mut since = Instant::now();
        let mut logged = BTreeSet::new();
        if let Some(before) = before {
            if before.last.is_lost() == error.is_lost() {
                since = before.since;
            }
            logged = before.logged;
            if kind == FailureKind::Refused && before.last != *error {
                // Allow this refusal to be logged again, because it has a new reason or follows a failure of
                // another kind.
                logged.remove(&kind);
            }
        }
        let delay = Duration::from_millis(REJECTION_LOGGED_AFTER_MS);
        let is_due = !error.is_usual_at_first() || since.elapsed() >= delay;
        if is_due && logged.insert(kind) {
            match kind {
                FailureKind::NotFound | FailureKind::OtherKey => {
                    tracing::warn!(peer = %target, "node {target} cannot be reached: {error}");
                }
                FailureKind::Refused | FailureKind::Rejected => {
                    tracing::warn!(peer = %target, "node {target} and this node cannot connect: {error}");
                }
            }
        }
        failures.insert(target, Failure { since, last: error.clone(), last_at: Instant::now(), logged });
    }

    /// Records a failed dial without logging it, for a failure whose cause is already known.
    pub(crate) fn note_expected(&self, target: NodeId, error: &LinkError) {
        let mut failures = lock(&self.0);
        let logged = BTreeSet::new();
        let failure = failures.entry(target).or_insert_with(|| Failure {
            since: Instant::now(),
            last: error.clone(),
            last_at: Instant::now(),
            logged,
        });
        failure.last = error.clone();
    }

    /// Clears the recorded refusal of a dial to `peer`, because a connection with that peer has now been
    /// accepted. One refusal is kept: a `LinkError::Unfit` in which the peer declared this node unfit. The
    /// peer's judgement stands whichever side dials.
    pub(crate) fn note_met(&self, peer: NodeId) {
        let mut failures = lock(&self.0);
        let is_over = |failure: &Failure| match &failure.last {
            LinkError::Unfit { node_id, .. } => *node_id == peer,
            other => other.is_refusal(),
        };
        if failures.get(&peer).is_some_and(is_over) {
            failures.remove(&peer);
        }
    }

    /// Returns the reason why the node `node_id` must not take part in the cluster, if a recent dial has
    /// revealed one. The reason is that the node has lost data, or that its binary is too old.
    pub(crate) fn unfit_because(&self, node_id: NodeId) -> Option<String> {
        lock(&self.0).values().find_map(|failure| match &failure.last {
            LinkError::Unfit { node_id: unfit, reason, .. }
                if *unfit == node_id && failure.last_at.elapsed() < UNFIT_FOR =>
            {
                Some(reason.clone())
            }
            _ => None,
        })
    }

    /// Returns the error for a peer whose release is too old, if a recent dial has found one.
    pub(crate) fn too_old_peer(&self) -> Option<String> {
        let failures = lock(&self.0);
        let recent = failures.iter().filter(|(_, failure)| failure.last_at.elapsed() < UNFIT_FOR);
        let too_old = recent.filter(|(_, failure)| matches!(failure.last, LinkError::TooOld(_)));
        too_old.min_by_key(|(node_id, _)| **node_id).map(|(_, failure)| failure.last.to_string())
    }

    pub(crate) fn of(&self, target: NodeId) -> Option<String> {
        lock(&self.0).get(&target).map(|failure| failure.last.to_string())
    }

    /// Returns how long a node has been unreachable. Returns `None` if the last dial reached it, even if it
    /// refused.
    pub(crate) fn lost_for(&self, target: NodeId) -> Option<Duration> {
        let failures = lock(&self.0);
        failures.get(&target).filter(|failure| failure.last.is_lost()).map(|failure| failure.since.elapsed())
    }

    /// Returns the error and time of the last dial to `target`, or `None` if no failure is on record.
    pub(crate) fn last(&self, target: NodeId) -> Option<(LinkError, Instant)> {
        lock(&self.0).get(&target).map(|failure| (failure.last.clone(), failure.last_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    fn lost() -> LinkError {
        LinkError::ConnectTimeout(Duration::from_secs(3))
    }

    fn rejected() -> LinkError {
        LinkError::Rejected { target: PEER, reason: "an unknown key".to_owned() }
    }

    /// Has it failed for so long.
    fn make_older(failures: &Failures, ms: u64) {
        lock(&failures.0).get_mut(&PEER).unwrap().since -= Duration::from_millis(ms);
    }

    #[test]
    fn node_is_lost_for_as_long_as_it_is_not_found_and_not_while_it_refuses() {
        let failures = Failures::default();
        failures.note(PEER, Some(&rejected()));
        make_older(&failures, 20);
        assert_eq!(failures.lost_for(PEER), None);
        let before = Instant::now();
        failures.note(PEER, Some(&lost()));
        assert!(failures.lost_for(PEER).unwrap() <= before.elapsed(), "it was found until now");
        make_older(&failures, 20);
        failures.note(PEER, Some(&LinkError::OtherKey(PEER)));
        assert!(failures.lost_for(PEER).unwrap() >= Duration::from_millis(20));
        failures.note(PEER, None);
        assert_eq!((failures.lost_for(PEER), failures.of(PEER)), (None, None));
    }

    #[test]
    fn refusal_is_forgotten_once_the_node_comes_itself_and_silence_is_not() {
        let failures = Failures::default();
        failures.note(PEER, Some(&rejected()));
        failures.note_met(PEER);
        assert_eq!(failures.of(PEER), None);
        failures.note(PEER, Some(&lost()));
        failures.note_met(PEER);
        assert!(failures.of(PEER).is_some());
    }

    #[test]
    fn refusal_for_lost_data_stays_until_the_node_itself_gets_through() {
        let failures = Failures::default();
        let lost_by = |node_id| LinkError::Unfit {
            node_id,
            reason: "rolled back".to_owned(),
            cause: RefusalCause::Other,
        };
        failures.note(PEER, Some(&lost_by(NodeId(1))));
        failures.note_met(PEER);
        assert_eq!(failures.unfit_because(NodeId(1)).as_deref(), Some("rolled back"));
        assert_eq!(failures.unfit_because(PEER), None);
        failures.note(PEER, None);
        assert_eq!(failures.unfit_because(NodeId(1)), None);
        failures.note(PEER, Some(&lost_by(PEER)));
        failures.note_met(PEER);
        assert_eq!(failures.of(PEER), None, "it came with its data");
    }

    #[test]
    fn refusal_of_a_node_that_is_no_member_yet_is_logged_only_if_it_lasts() {
        let failures = Failures::default();
        let refused = LinkError::Refused("closed by peer".to_owned(), RefusalCause::UnknownKey);
        failures.note(PEER, Some(&refused));
        assert!(lock(&failures.0)[&PEER].logged.is_empty());
        make_older(&failures, REJECTION_LOGGED_AFTER_MS);
        failures.note(PEER, Some(&refused));
        assert!(lock(&failures.0)[&PEER].logged.contains(&FailureKind::Refused));
    }

    #[test]
    fn each_kind_of_failure_is_logged_once_and_a_rejection_only_if_it_lasts() {
        let failures = Failures::default();
        let logged = || lock(&failures.0)[&PEER].logged.iter().copied().collect::<Vec<_>>();
        failures.note(PEER, Some(&rejected()));
        assert_eq!(logged(), []);
        make_older(&failures, REJECTION_LOGGED_AFTER_MS);
        failures.note(PEER, Some(&rejected()));
        assert_eq!(logged(), [FailureKind::Rejected]);
        failures.note(PEER, Some(&lost()));
        failures.note(PEER, Some(&LinkError::Connect("no route".to_owned())));
        failures.note(PEER, Some(&LinkError::OtherKey(PEER)));
        assert_eq!(logged(), [FailureKind::NotFound, FailureKind::OtherKey, FailureKind::Rejected]);
    }
}
