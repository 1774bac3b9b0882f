//! Errors of the client library, for its callers.

use aspen_model::json::{ErrorBody, FormError, OTHER_CLUSTER, OTHER_CLUSTER_ACTION};
use aspen_model::{ClusterId, KvError, Revision, code, key_count};
use bytes::Bytes;

use super::{Address, JsonError};
use crate::unreached::Unreached;

/// Codes whose error message already says that the outcome is unknown.
const UNKNOWN_OUTCOME_CODES: [&str; 2] = [code::OUTCOME_UNKNOWN, code::TIMEOUT];

/// Advice for when an address answers with a different cluster ID than the one that an earlier run saved for
/// it.
const CHANGED_CLUSTER_ACTION: &str = "the node has probably lost its data directory and bootstrapped a new, empty cluster. Stop it, then put the directory back, or remove the node and let it join again. If you expect the new cluster, as after `aspen-node recover`, confirm its ID once";

/// Advice for when the answering cluster is not the expected one, but is related to it: `aspen-node recover`
/// created one of them from the other. The text does not say which cluster is newer, because their IDs do not
/// show that.
const RECOVERED_ACTION: &str = "`aspen-node recover` keeps the data, and gives the cluster a new ID. If this node is in the recovered cluster, confirm its ID, and restart the clients with it";

/// Advice for when a server has answered a TLS handshake with something else, or has closed the connection,
/// at an address without a scheme.
const PLAIN_ACTION: &str = "check that the nodes serve TLS at these addresses, and that they accept this client's certificate if they require one (--cert). With a credential, an address without a scheme means TLS. To send the credential in clear text instead, begin the address with http://";

/// Why a client could not be made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// A TLS certificate or private key cannot be used.
    #[error(transparent)]
    Tls(#[from] crate::tls::TlsFileError),
    /// No node address was given, so the client could not send any request.
    #[error("no node address was given")]
    NoAddress,
    /// Earlier runs saved different cluster IDs for the given addresses, so it is unclear which cluster is
    /// meant.
    #[error("the given addresses were last seen in different clusters: {}", each(known))]
    #[non_exhaustive]
    SeveralClusters {
        /// Each given address that has a saved cluster ID, with that ID.
        known: Vec<(Address, ClusterId)>,
    },
}

/// What a request with an unknown outcome may have done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Effect {
    /// Keys were changed.
    Write,
    /// The cluster's configuration was changed, such as its members, tickets or users.
    Change,
    /// The upload of a restore was begun, continued or aborted. The cluster's keys are unchanged.
    Staging,
}

/// Why a call failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// A node refused the request, or could not serve it before the timeout. `outcome_unknown` says whether
    /// the request may still have taken effect.
    #[error("{}{}", .error.message, unknown_unless_stated(error, *.outcome_unknown))]
    #[non_exhaustive]
    Refused {
        /// The node's error: its code, message and advice.
        error: Box<ErrorBody>,
        /// The address of the node that returned the error.
        address: Address,
        /// What an attempt of this request may have changed. `None` if [`Self::is_outcome_unknown`] is false.
        outcome_unknown: Option<Effect>,
    },
    /// No node answered in time.
    #[error("{}{}", unreached(.tried, *.waited_ms, *.cause, .reason), unknown(*.outcome_unknown))]
    #[non_exhaustive]
    Unreachable {
        /// The addresses that were tried.
        tried: Vec<Address>,
        /// The total time of all attempts.
        waited_ms: u64,
        /// The kind of the failure.
        cause: Unreached,
        /// Why the last attempt at each address failed, in words.
        reason: String,
        /// What an attempt of this request may have changed. `None` if [`Self::is_outcome_unknown`] is false.
        outcome_unknown: Option<Effect>,
    },
    /// The response cannot be parsed. For example, it comes from a proxy or another server that is not an
    /// Aspen node, or from a node of a newer version.
    #[error("invalid response from {address} (status {status}): {reason}{}", unknown(*.outcome_unknown))]
    #[non_exhaustive]
    NotUnderstood {
        /// The address that answered.
        address: Address,
        /// The answer's status.
        status: u16,
        /// The reason why the answer is not understood.
        reason: String,
        /// What the request may have changed. `None` if [`Self::is_outcome_unknown`] is false.
        outcome_unknown: Option<Effect>,
    },
    /// A node of another cluster answered, and no node of the client's cluster served the request.
    #[error(
        "{address} belongs to cluster {found}, but {}{asked}{}{}{}{}",
        if *.is_remembered { "previously belonged to cluster " } else { "this client expects cluster " },
        if .found.is_related_to(*.asked) { "; one of these clusters was recovered from the other" } else { "" },
        .elsewhere.as_deref().map_or_default(|failure| format!("; {failure}")),
        unknown(*.outcome_unknown),
        if .outcome_unknown.is_some() { " in either cluster" } else { "" }
    )]
    #[non_exhaustive]
    OtherCluster {
        /// The address of the node that belongs to the other cluster.
        address: Address,
        /// The client's cluster.
        asked: ClusterId,
        /// The node's cluster.
        found: ClusterId,
        /// Whether the client's cluster was remembered from an earlier run, and not given by the caller.
        is_remembered: bool,
        /// If one of the client's other addresses did not answer at all, the reason why.
        elsewhere: Option<String>,
        /// What the request may have changed, in either of the two clusters. `None` if
        /// [`Self::is_outcome_unknown`] is false.
        outcome_unknown: Option<Effect>,
    },
    /// The client is at its limit of writes in flight, and this write timed out while it waited for its turn.
    #[error(
        "this client is at its limit of {in_work} writes in flight, and none completed within {waited_ms} ms"
    )]
    #[non_exhaustive]
    Busy {
        /// The number of writes in flight.
        in_work: usize,
        /// How long the call waited for one of the writes in flight to complete, in milliseconds.
        waited_ms: u64,
    },
    /// A streamed response was interrupted.
    #[error("the response from {address} was interrupted: {reason}")]
    #[non_exhaustive]
    BrokenOff {
        /// The address of the node that was sending the response.
        address: Address,
        /// Why the response was interrupted.
        reason: String,
    },
    /// This client's key in a lock or an election no longer exists: another client deleted it, or its lease
    /// expired. The client has therefore lost the lock or leadership, or its position in the queue for it.
    #[error("the key {} was deleted, by another client or because its lease expired", crate::printable::bytes(.key))]
    #[non_exhaustive]
    OutOfQueue {
        /// The deleted key, with which this client held or awaited the lock or leadership.
        key: Bytes,
    },
    /// A [`Lease`](crate::Lease) or a [`Lock`](crate::Lock) was not renewed in time, because of an outage.
    /// It stays lost when the outage ends. The error's [code](Self::code) is that of `source`.
    #[error("the lease is lost: {source}")]
    #[non_exhaustive]
    Lost {
        /// Why the lease was not renewed.
        source: Box<ClientError>,
    },
    /// A conditional write found its key in another state than the caller expected. Nothing was written.
    #[error("the key {} {}", crate::printable::bytes(.key), conflict(*.expected, *.found))]
    #[non_exhaustive]
    Conflict {
        /// The key.
        key: Bytes,
        /// The `mod_revision` that the write required, or 0 if it required that the key does not exist.
        expected: i64,
        /// The `mod_revision` that the key had instead, or 0 if it did not exist.
        found: i64,
    },
    /// Other clients won every race of an [`update`](crate::KvClient::update) until the timeout. Nothing was
    /// written.
    #[error("concurrent writes kept changing the key {} for {waited_ms} ms", crate::printable::bytes(.key))]
    #[non_exhaustive]
    Contended {
        /// The key.
        key: Bytes,
        /// How long the update was retried, in milliseconds.
        waited_ms: u64,
    },
    /// A delete that took several writes has stopped after some of them. Its [code](Self::code) is that of
    /// `source`.
    #[error("the delete stopped after {}, at revision {revision}: {source}", key_count(*.deleted))]
    #[non_exhaustive]
    PartlyDeleted {
        /// How many keys are known to be deleted.
        deleted: u64,
        /// The store's revision after the last write that is known to have succeeded.
        revision: Revision,
        /// Why the next write failed.
        source: Box<ClientError>,
    },
    /// A delete has an empty prefix, which probably comes from a missing setting. Nothing was sent.
    #[error("the prefix is empty, so this would delete every key; nothing was changed")]
    EmptyPrefix,
    /// A lock or an election has an empty name. Nothing was sent.
    #[error("the name is empty, so this would wait for every key that begins with /")]
    EmptyName,
    /// The record of a [periodic job](crate::KvClient::lock_if_due) does not show whether the job is due.
    #[error("the key {} should hold the last start, but {problem}", crate::printable::bytes(.key))]
    #[non_exhaustive]
    BadLastStart {
        /// The key of the record.
        key: Bytes,
        /// What is wrong with its value, in words.
        problem: &'static str,
    },
    /// A value cannot be converted from or to JSON.
    #[error(transparent)]
    Json(#[from] JsonError),
    /// The request cannot be expressed in the HTTP API. Nothing was sent.
    #[error(transparent)]
    Form(#[from] FormError),
    /// The request is invalid, so every node would refuse it. Nothing was sent.
    #[error(transparent)]
    Invalid(#[from] KvError),
}

impl ClientError {
    /// Whether the request may have taken effect, or may still do so. This is always false for reads, for
    /// grants and renewals of leases, and for operations on one node, such as taking a snapshot or starting
    /// an election.
    pub fn is_outcome_unknown(&self) -> bool {
        self.outcome_unknown().is_some()
    }

    /// Whether a conditional write has [lost a race](Self::Conflict), and so has written nothing.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Conflict { .. })
    }

    /// Whether the node has said that the request took effect despite this error.
    /// [`Self::is_outcome_unknown`] is then true as well, so that no caller takes the error for a refusal.
    pub fn is_applied(&self) -> bool {
        matches!(self, Self::Refused { error, .. } if says_applied(error))
    }

    /// If the request's outcome is unknown, returns the kind of change that it may have made, or may still
    /// make. Otherwise returns `None`.
    pub fn outcome_unknown(&self) -> Option<Effect> {
        match self {
            Self::Refused { outcome_unknown, .. }
            | Self::Unreachable { outcome_unknown, .. }
            | Self::OtherCluster { outcome_unknown, .. }
            | Self::NotUnderstood { outcome_unknown, .. } => *outcome_unknown,
            Self::PartlyDeleted { .. } => Some(Effect::Write),
            Self::Busy { .. }
            | Self::BrokenOff { .. }
            | Self::OutOfQueue { .. }
            | Self::Lost { .. }
            | Self::Conflict { .. }
            | Self::Contended { .. }
            | Self::EmptyPrefix
            | Self::EmptyName
            | Self::BadLastStart { .. }
            | Self::Json(_)
            | Self::Form(_)
            | Self::Invalid(_) => None,
        }
    }

    /// The error's stable code. If a node refused the request, it is the node's code. The module
    /// [`mod@code`] has names for the common ones.
    pub fn code(&self) -> &str {
        match self {
            Self::Refused { error, .. } => &error.code,
            Self::PartlyDeleted { source, .. } | Self::Lost { source } => source.code(),
            Self::Unreachable { .. } => code::UNREACHABLE_CLUSTER,
            Self::OtherCluster { .. } => OTHER_CLUSTER,
            Self::NotUnderstood { .. } => code::NOT_UNDERSTOOD,
            Self::Busy { .. } => code::BUSY_CLIENT,
            Self::BrokenOff { .. } => code::BROKEN_OFF,
            Self::OutOfQueue { .. } => code::OUT_OF_QUEUE,
            Self::Conflict { .. } => code::CONFLICT,
            Self::Contended { .. } => code::CONTENDED,
            Self::EmptyPrefix => code::EMPTY_PREFIX,
            Self::EmptyName => code::EMPTY_NAME,
            Self::BadLastStart { .. } => code::BAD_INPUT,
            Self::Json(_) => code::BAD_JSON_VALUE,
            Self::Form(error) => error.code(),
            Self::Invalid(error) => error.code(),
        }
    }

    /// Advice on what to do about the error.
    pub fn action(&self) -> &str {
        let is_partial = matches!(self, Self::PartlyDeleted { .. });
        match self.outcome_unknown().filter(|_| !self.is_applied() && !is_partial) {
            Some(_) if matches!(self, Self::OtherCluster { .. }) => {
                return "check in both clusters whether the request took effect, and use addresses of only one cluster";
            }
            Some(Effect::Write) if self.code() == code::NO_QUORUM => {
                return "restart members until a majority of the voters is running, then read the keys to see whether the write took effect. Only if the majority is permanently lost, create a new cluster from a surviving node with `aspen-node recover`";
            }
            Some(Effect::Write) => return "read the keys to see whether the write took effect",
            Some(Effect::Change) => {
                return "check the quorum with `aspen status`. That command, `aspen member list`, `aspen peer list`, `aspen ticket list`, `aspen user get` or `aspen role get` then shows whether the change took effect";
            }
            Some(Effect::Staging) => {
                return "the cluster's keys are unchanged; try again, unless another restore has started in the meantime";
            }
            None => {}
        }
        match self {
            Self::Refused { error, .. } => &error.action,
            Self::PartlyDeleted { source, .. } if source.code() == code::DISK_FULL => {
                "compact the history at that revision, and repeat the delete"
            }
            Self::PartlyDeleted { source, .. } => source.action(),
            Self::OtherCluster { .. } if self.is_after_recovery() => RECOVERED_ACTION,
            Self::OtherCluster { is_remembered: true, .. } => CHANGED_CLUSTER_ACTION,
            Self::OtherCluster { .. } => OTHER_CLUSTER_ACTION,
            Self::Unreachable { tried, .. } if tried.iter().any(Address::is_embedded) => {
                "await the node's `ready`, or start the node again if it has ended"
            }
            Self::Unreachable { cause: Unreached::Denied, .. } => {
                "add this user to the socket's group and log in again, or use sudo. The node's setting `unix_socket_group` gives the socket a group"
            }
            Self::Unreachable { cause: Unreached::UntrustedListener, .. } => {
                "check that the node runs, and that no other program has its address. If the listener is the node, set data_dir in its settings to an absolute path, or pass --token-file"
            }
            Self::Unreachable { cause: Unreached::CertificateHost, .. } => {
                "use a host that the node's certificate has. With auto_tls, the node's setting allowed_hosts adds a host to its certificate"
            }
            Self::Unreachable { cause: Unreached::CertificateDates, .. } => {
                "check the clocks of this machine and of the node. If both are right, renew the node's certificate"
            }
            Self::Unreachable { tried, cause: Unreached::NotTls | Unreached::Other, .. }
                if tried.iter().any(|address| address.has_tls() && !address.has_scheme()) =>
            {
                PLAIN_ACTION
            }
            Self::Unreachable { tried, cause, .. }
                if tried.iter().any(Address::has_tls) && cause.may_be_tls() =>
            {
                "check that the nodes serve TLS at these addresses, that their CA is trusted (--ca-cert), and that they accept this client's certificate if they require one (--cert)"
            }
            Self::Unreachable { .. } => {
                "check that the nodes are running, that the addresses are correct, and that no firewall blocks them"
            }
            Self::NotUnderstood { .. } => "check that the address is the client port of an Aspen node",
            Self::Busy { .. } => "send fewer concurrent writes, or raise the timeout",
            Self::BrokenOff { .. } => "try again, and check the node's log for the cause",
            Self::OutOfQueue { .. } => "try again, with a longer TTL if the cluster is slow",
            Self::Lost { .. } => "stop the work, drop the lock or the lease, and get a new one",
            Self::Conflict { .. } => "read the key, and decide again whether to write it",
            Self::Contended { .. } => "try again in a moment",
            Self::EmptyPrefix => "to delete every key, call `delete_range(KeyRange::all())`",
            Self::EmptyName => "pass a name",
            Self::BadLastStart { .. } => {
                "check the members' clocks with `aspen doctor`, and delete that key, or choose another name"
            }
            Self::Json(error) => error.action(),
            Self::Form(error) => error.action(),
            Self::Invalid(error) => error.action(),
        }
    }

    /// Whether the cluster was unable to serve the request, as opposed to refusing it. For example, it is
    /// unreachable, has no quorum, or is not bootstrapped yet.
    pub fn is_unavailable(&self) -> bool {
        match self {
            Self::Unreachable { .. }
            | Self::OtherCluster { .. }
            | Self::NotUnderstood { .. }
            | Self::Busy { .. }
            | Self::BrokenOff { .. }
            | Self::OutOfQueue { .. }
            | Self::Lost { .. }
            | Self::Contended { .. } => true,
            Self::Refused { error, .. } => crate::codes::is_unavailable(&error.code),
            Self::PartlyDeleted { source, .. } => source.is_unavailable(),
            Self::Conflict { .. }
            | Self::EmptyPrefix
            | Self::EmptyName
            | Self::BadLastStart { .. }
            | Self::Json(_)
            | Self::Form(_)
            | Self::Invalid(_) => false,
        }
    }

    /// Whether waiting may help: the cluster [is unavailable](Self::is_unavailable), but has not been
    /// replaced by another cluster. Nor does it help the client of an embedded node that was removed, which
    /// reaches no other member. Nor does it bring back a lock or a lease that is lost.
    ///
    /// It is also an outage if another cluster answers that does not know the client's token. That is how a
    /// rebuilt cluster answers until its backup is restored.
    pub fn is_outage(&self) -> bool {
        // The client's cluster counts as replaced if another cluster answered and no address was
        // unresponsive. If an address was unresponsive, the client's cluster may still come back there, so
        // waiting may help. Waiting never helps after `aspen-node recover`, which permanently gives the
        // cluster a new ID.
        let is_replaced = matches!(self, Self::OtherCluster { elsewhere: None, .. });
        let is_rebuilding =
            matches!(self, Self::Refused { error, .. } if error.details.contains_key(OTHER_CLUSTER));
        let is_lost = matches!(self, Self::OutOfQueue { .. } | Self::Lost { .. });
        is_rebuilding || self.is_unavailable() && !is_replaced && !is_lost && !self.is_permanent()
    }

    /// Whether the client will never reach its cluster again: the cluster was recovered, or the client's only
    /// way into it is an embedded node that was removed.
    pub(super) fn is_permanent(&self) -> bool {
        let is_own_node = matches!(self, Self::Refused { address, .. } if address.is_own_node());
        self.is_after_recovery() || is_own_node && self.code() == aspen_model::code::REMOVED
    }

    /// Whether a task in the background tries again after this error. It does after an outage, but not after
    /// a reply that would stay the same, such as the 404 of a proxy.
    pub(super) fn is_passing(&self) -> bool {
        self.is_outage() && !matches!(self, Self::NotUnderstood { status: ..500, .. })
    }

    /// Whether this error says that a node of another cluster answered, and that cluster [is
    /// related](ClusterId::is_related_to) to the client's: one of the two was recovered from the other.
    pub(super) fn is_after_recovery(&self) -> bool {
        matches!(self, Self::OtherCluster { asked, found, .. } if found.is_related_to(*asked))
    }

    /// Sets this error's `outcome_unknown`, which says what the request may have changed. Errors without that
    /// field are returned unchanged.
    pub(super) fn with_outcome(mut self, unknown: Option<Effect>) -> Self {
        if let Self::Refused { outcome_unknown, .. }
        | Self::Unreachable { outcome_unknown, .. }
        | Self::OtherCluster { outcome_unknown, .. }
        | Self::NotUnderstood { outcome_unknown, .. } = &mut self
        {
            *outcome_unknown = unknown;
        }
        self
    }
}

fn each(known: &[(Address, ClusterId)]) -> String {
    let each: Vec<_> =
        known.iter().map(|(address, cluster_id)| format!("cluster {cluster_id} at {address}")).collect();
    each.join(", ")
}

fn conflict(expected: i64, found: i64) -> String {
    match (expected, found) {
        (0, _) => format!("already exists, and was last changed at revision {found}"),
        (_, 0) => format!("does not exist, but was expected at revision {expected}"),
        _ => format!("was last changed at revision {found}, but was expected at revision {expected}"),
    }
}

fn unknown(outcome_unknown: Option<Effect>) -> &'static str {
    if outcome_unknown.is_some() { "; the request may or may not have taken effect" } else { "" }
}

fn says_applied(error: &ErrorBody) -> bool {
    error.details.get("applied").and_then(serde_json::Value::as_bool) == Some(true)
}

/// Returns the note that the outcome is unknown, unless the node's message already states the outcome.
fn unknown_unless_stated(error: &ErrorBody, outcome_unknown: Option<Effect>) -> &'static str {
    if says_applied(error) || UNKNOWN_OUTCOME_CODES.contains(&error.code.as_str()) {
        ""
    } else if outcome_unknown.is_some() && !crate::codes::is_unavailable(&error.code) {
        "; that is the answer to the last attempt, and an earlier one may or may not have taken effect"
    } else {
        unknown(outcome_unknown)
    }
}

fn unreached(tried: &[Address], waited_ms: u64, cause: Unreached, reason: &str) -> String {
    match cause {
        Unreached::Denied | Unreached::UntrustedListener => {
            format!("cannot connect to {}: {reason}", list(tried))
        }
        _ if cause.is_handshake_failure() => format!("no TLS connection to {}: {reason}", list(tried)),
        _ => format!("no answer within {waited_ms} ms from {}: {reason}", list(tried)),
    }
}

fn list(tried: &[Address]) -> String {
    let tried: Vec<_> = tried.iter().map(Address::to_string).collect();
    if tried.is_empty() { "any node".to_owned() } else { tried.join(", ") }
}

/// A response came from the wrong cluster: the client expected `asked`, but the response named `found`.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClusterMismatch {
    pub(super) asked: ClusterId,
    pub(super) found: ClusterId,
    /// Whether `asked` was remembered from an earlier process.
    pub(super) is_remembered: bool,
}
