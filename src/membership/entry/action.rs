//! The events and actions that pass between the membership state machine and its driver, which does the I/O.

use std::collections::BTreeSet;
use std::time::Duration;

use aspen_model::status::Finding;
use aspen_model::{ClusterId, Founders, Founding, NodeId, NodeInfo, Peer, PublicKey};
use aspen_store::metadata::roster::Roster;
use serde::{Deserialize, Serialize};

use super::{
    Directory, Examination, Failure, Found, JoinError, Keys, Marker, Markers, Observation, Probe, Settings,
};
use crate::application::{Answer, Application, Decision};
use crate::bootstrap::by_name::Polled;
use crate::bootstrap::founding::{Answers, BootstrapView};

/// Refers to one of the join secrets. Only the driver, which does the state machine's I/O, holds their bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Secret {
    /// The secret of the ticket with which the node was started.
    Given,
    /// The secret of the join ticket that is stored in the data directory's metadata.
    Stored,
    /// The secret of the last ticket that a member has issued for this machine's host name.
    Issued,
    /// The random secret that this machine sends with its requests for a new node ID. If the cluster admits
    /// the machine because of its key, this secret becomes its join ticket.
    Own,
}

/// A join ticket, which lets a node join a cluster. `S` is the type of its secret. The state machine uses
/// `Secret`, which only names a secret, because the driver that does the I/O keeps the bytes. The ticket is
/// stored as JSON, which must stay stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket<S = Secret> {
    /// The cluster that the ticket lets a node join.
    pub cluster_id: ClusterId,
    /// Some members of the cluster, to which the joining node presents the ticket.
    pub members: Vec<Peer>,
    /// The secret that admits a node.
    pub secret: S,
}

/// The new node ID and the ticket with which the cluster has admitted a machine. It is stored as JSON, which
/// must stay stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission<S = Secret> {
    /// The node ID that the cluster has assigned to the machine.
    pub node_id: NodeId,
    /// The random number that identifies the machine's data directory under the new node ID.
    pub incarnation: u64,
    /// The join ticket for the new ID. It lists all members that the leader's answer named.
    pub ticket: Ticket<S>,
    /// This machine's host name in `initial_cluster`.
    pub host: Option<String>,
    /// Whether the data directory still holds the files of the machine's earlier node ID.
    pub has_data: bool,
}

impl<S> Admission<S> {
    /// Returns this admission with its ticket's secret replaced by `secret`. Used to convert between a
    /// `Secret` reference and the actual bytes.
    pub fn with_secret<T>(self, secret: T) -> Admission<T> {
        let Self { node_id, incarnation, ticket: Ticket { cluster_id, members, .. }, host, has_data } = self;
        Admission { node_id, incarnation, ticket: Ticket { cluster_id, members, secret }, host, has_data }
    }
}

/// An input to the state machine: something that the driver has observed, or the result of an `Action`.
#[derive(Clone, Debug)]
pub enum Event {
    /// The process has started. If the cluster assigned the machine a new node ID before this start, the
    /// machine has already switched to that ID.
    Booted {
        /// The data directory's metadata, if it can be read.
        directory: Option<Directory>,
        /// The ticket in the settings.
        ticket: Option<Ticket>,
        /// Whether the last attempt to start the node failed in a way that corrupt files may explain.
        has_failed: bool,
    },
    /// Answers [`Action::Open`]: the data directory's metadata has been opened. For a node that runs in
    /// memory, this is the first event.
    Opened {
        /// The data directory's metadata, if there is any.
        directory: Option<Directory>,
        /// The join ticket that is stored in the metadata. There is one only if a cluster has assigned the
        /// node's ID.
        stored: Option<Ticket>,
        /// The ticket in the settings.
        given: Option<Ticket>,
    },
    /// Answers [`Action::Start`]: Raft is now running.
    Started {
        /// The join ticket that was passed to `Action::Start`.
        ticket: Option<Ticket>,
        /// The initial members, if the node is one of them.
        founders: Option<Founders>,
    },
    /// The settings of a running node have changed.
    Reloaded(Settings),
    /// Answers [`Action::Pause`]: the requested time has passed.
    Paused,
    /// Answers [`Action::Observe`], with the running node's current metadata, membership and connections.
    Observed(Box<Observation>),
    /// Answers [`Action::Examine`], with the result of checking the data directory for corruption.
    Examined(Examination),
    /// Answers [`Action::Repair`]. The value is true if the corrupt state file was rebuilt.
    Repaired(bool),
    /// Answers [`Action::Poll`]. The list has the answers for each polled host name. The set has the host
    /// names by which other nodes have reached this node since the last poll.
    Polled(Vec<Polled>, BTreeSet<String>),
    /// Answers [`Action::AskForTicket`]. `Ok` means that the member has issued a join ticket. An error says
    /// why it has not, in words that are printed right after the member's name.
    Issued(Result<(), String>),
    /// Answers [`Action::Join`], with this node's ID and the cluster's members, or with the reason why the
    /// node was not admitted.
    Joined(Result<(NodeId, Vec<Peer>), JoinError>),
    /// Answers [`Action::Probe`], with the members that have answered. The second value lists the marker
    /// files that flag this data directory as diverged or as a copy, or says why those files cannot be read.
    Probed(Vec<Found>, Result<Markers, String>),
    /// Answers [`Action::Apply`], with the member's reply to the request for a new node ID. `None` means that
    /// the request could not be sent or got no reply.
    Answered(Option<Answer>),
    /// Answers [`Action::AskFounders`], with what each initial member knows about the cluster's bootstrap.
    Viewed {
        /// What this node knows about the bootstrap, read after the other initial members have answered.
        own: BootstrapView,
        /// What each other initial member knows about the bootstrap, or why it has not answered.
        answers: Answers,
        /// A newly generated cluster ID. The bootstrap uses it unless an earlier attempt has already chosen
        /// an ID.
        fresh: ClusterId,
    },
    /// Answers [`Action::Propose`]: the initial member has agreed to the bootstrap, or the error says why it
    /// has not.
    Agreed(Result<(), String>),
    /// Answers [`Action::Bootstrap`]: Raft was initialized with the initial members, or the error says why it
    /// was not.
    Bootstrapped(Result<(), String>),
    /// An [`Action::Store`] has failed, and the actions after it were dropped. This event occurs only once
    /// Raft is running. Before that, such a failure makes the process exit.
    NotStored(Record, String),
}

/// The I/O that the state machine asks its driver, the node or the simulation, to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Waits for this time, and then answers with `Event::Paused`.
    Pause(Duration),
    /// Waits for this time, and then answers with `Event::Observed`: this node's current metadata, membership
    /// and connections.
    Observe(Duration),
    /// Checks all files in the data directory for corruption.
    Examine,
    /// Rebuilds the corrupt state file from this node's own files.
    Repair,
    /// Asks the nodes at these host names whether they belong to a cluster or are ready to bootstrap one.
    Poll(Vec<String>),
    /// Asks a member for a join ticket, and authenticates with the cluster secret. The driver keeps the
    /// ticket's secret as [`Secret::Issued`].
    AskForTicket {
        /// The key and the addresses of the member to ask.
        member: NodeInfo,
        /// This machine's host name in `initial_cluster`.
        name: String,
        /// The keys that members have recorded for this machine's host name.
        replaces: Vec<PublicKey>,
    },
    /// Presents a join ticket to the members that the ticket lists. Before Raft has started, this asks for a
    /// node ID. Once Raft is running, it asks to be added to the membership.
    Join(Ticket),
    /// Asks nodes which cluster they belong to, whether it has a leader, and whether it knows this machine's
    /// key.
    Probe(Probe),
    /// Sends this machine's request for a new node ID to a member, with [`Secret::Own`].
    Apply {
        /// The member that passes the request on to the leader.
        member: Found,
        /// The machine's request for a new node ID.
        application: Application,
        /// The secret of the join ticket to send with the request, if the machine has a ticket.
        ticket: Option<Secret>,
    },
    /// Asks these initial members what they know about the bootstrap.
    AskFounders(Vec<NodeId>),
    /// Asks an initial member to agree to this bootstrap, and to store its agreement.
    Propose(NodeId, Founding),
    /// Initializes Raft with the initial members, who have all agreed.
    Bootstrap(Founding),
    /// Writes the record durably to the data directory. No event follows unless the write fails.
    Store(Record),
    /// Generates a new random value for [`Secret::Own`]. It has no answer.
    RenewSecret,
    /// Logs a message, to which [`State::label`](super::State::label) appends the state's name. It has no
    /// answer.
    Log(Level, String),
    /// Sets the node's status message, which says what the node waits for. It has no answer.
    Show(String),
    /// Shows the outcome of the last request for a new node ID. It goes to the running node's status and log.
    /// This action has no answer.
    Note(Decision),
    /// Replaces all of this node's findings that have this code with the given list. A finding is a problem
    /// that `aspen doctor` shows. This action has no answer.
    Report(&'static str, Vec<Finding>),
    /// Opens the data directory's metadata, and then answers with `Event::Opened`.
    Open,
    /// Starts Raft. If a join ticket is given, the node then uses it to ask to be added to the membership.
    Start(Option<Ticket>),
    /// Restarts the node by executing its binary again, because only ending the process closes all files and
    /// stops all threads.
    Restart,
    /// Makes the process exit with this error.
    Fail(Failure),
}

/// A change that `Action::Store` makes durable in the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// The node ID that the cluster has assigned for a join ticket, with the cluster's ID and its members.
    /// The driver creates an empty log before it stores them.
    Id(NodeId, ClusterId, Vec<Peer>),
    /// This node's ID and the list of initial members, after it has found the other initial members by their
    /// host names.
    InitialMember(NodeId, Roster),
    /// The updated list of initial members, after one of them has got a new key.
    Roster(Roster),
    /// This machine's host name, and the join ticket that a member has issued for that name.
    Ticket(String, Ticket),
    /// The public key that has answered at each host name. [`assign`](super::names::assign) merges these keys
    /// into the stored map from host names to keys.
    Names(Keys),
    /// This node's own agreement to a bootstrap.
    Agreement(Founding),
    /// A newly assigned node ID with its ticket. The node switches to that ID at its next start.
    Admission(Admission),
    /// Adds the members that an `Admission` lists to the running node's known peers. This fails if they
    /// contradict the peers that it already knows.
    Peers(Admission),
    /// Writes a marker file that flags the data directory as diverged (it has writes that this cluster lacks)
    /// or as a copy of another node's directory. A failure to store [`Marker::Diverged`] is only logged.
    Marker(Marker, ClusterId),
    /// The removal of the files that mark the directory as diverged or as a copy. A failure is only logged.
    NoMarkers,
    /// Records that this node no longer counts as having writes that its cluster lacks. From its next start
    /// on, it may take part in the cluster again.
    NotDiverged,
    /// Records in the metadata that this data directory is a copy of another running node's directory. That
    /// bars this node from voting.
    Copy,
}

/// The level of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// All goes as expected.
    Info,
    /// The node has to wait, or falls back on another way to join.
    Warn,
    /// Data is corrupt.
    Error,
}
