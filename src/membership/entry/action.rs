//! What passes between the state machine and its driver.

use std::collections::BTreeSet;
use std::time::Duration;

use aspen_model::{ClusterId, Finding, Founders, Founding, NodeId, NodeInfo, Peer, PublicKey};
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
    /// The secret of the ticket in the metadata.
    Stored,
    /// The secret of the last ticket that a member has issued for this machine's name.
    Issued,
    /// The random secret that goes with this machine's requests for a new ID, and becomes its ticket if its key admits it.
    Own,
}

/// A join ticket. The state machine knows only the name of its secret. It is stored as JSON, and must stay stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket<S = Secret> {
    /// The cluster that the ticket lets a node join.
    pub cluster_id: ClusterId,
    /// Some of its members.
    pub members: Vec<Peer>,
    /// The secret that admits a node.
    pub secret: S,
}

/// What the cluster has assigned to a machine that has applied. It is stored as JSON, and must stay stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission<S = Secret> {
    /// Its new ID.
    pub node_id: NodeId,
    /// The incarnation of its new data directory.
    pub incarnation: u64,
    /// The redeemed ticket, with all members that the answer named.
    pub ticket: Ticket<S>,
    /// This machine's entry in `initial_cluster`.
    pub host: Option<String>,
    /// Whether the directory holds the files of an earlier ID.
    pub has_data: bool,
}

impl<S> Admission<S> {
    /// Returns this admission with the secret in place of its name, or the reverse.
    pub fn with_secret<T>(self, secret: T) -> Admission<T> {
        let Self { node_id, incarnation, ticket: Ticket { cluster_id, members, .. }, host, has_data } = self;
        Admission { node_id, incarnation, ticket: Ticket { cluster_id, members, secret }, host, has_data }
    }
}

/// An observation, or the answer to an action.
#[derive(Clone, Debug)]
pub enum Event {
    /// The process has started. If the cluster had assigned it a new node ID before the restart, it has switched to that ID.
    Booted {
        /// The metadata, if it can be read.
        directory: Option<Directory>,
        /// The ticket in the settings.
        ticket: Option<Ticket>,
        /// Whether the last start has failed in a way that corruption may explain.
        has_failed: bool,
    },
    /// Answers [`Action::Open`]. A node in memory begins with it.
    Opened {
        /// The metadata, if there is any.
        directory: Option<Directory>,
        /// The ticket in the metadata, if a cluster has assigned the node's ID.
        stored: Option<Ticket>,
        /// The ticket in the settings.
        given: Option<Ticket>,
    },
    /// Answers [`Action::Start`].
    Started {
        /// The join ticket that was passed to `Action::Start`.
        ticket: Option<Ticket>,
        /// The initial members, if the node is one of them.
        founders: Option<Founders>,
    },
    /// The settings of a running node have changed.
    Reloaded(Settings),
    /// Answers [`Action::Pause`].
    Paused,
    /// Answers [`Action::Observe`].
    Observed(Box<Observation>),
    /// Answers [`Action::Examine`].
    Examined(Examination),
    /// Answers [`Action::Repair`], with whether the state was rebuilt.
    Repaired(bool),
    /// Answers [`Action::Poll`], also with the names under which others have reached this node since the last poll.
    Polled(Vec<Polled>, BTreeSet<String>),
    /// Answers [`Action::AskForTicket`]. An error says why no ticket was issued, and is printed right after the member's name.
    Issued(Result<(), String>),
    /// Answers [`Action::Join`], with the node's ID and the members.
    Joined(Result<(NodeId, Vec<Peer>), JoinError>),
    /// Answers [`Action::Probe`], also with the markers in the data directory, or the reason why they cannot be read.
    Probed(Vec<Found>, Result<Markers, String>),
    /// Answers [`Action::Apply`].
    Answered(Option<Answer>),
    /// Answers [`Action::AskFounders`].
    Viewed {
        /// What this node knows about the bootstrap, read after the other initial members have answered.
        own: BootstrapView,
        /// What each other initial member knows about the bootstrap, or why it has not answered.
        answers: Answers,
        /// A random ID for a new cluster.
        fresh: ClusterId,
    },
    /// Answers [`Action::Propose`].
    Agreed(Result<(), String>),
    /// Answers [`Action::Bootstrap`].
    Bootstrapped(Result<(), String>),
    /// An [`Action::Store`] of a running node has failed, and the actions after it were dropped. Before the start, the
    /// process exits instead.
    NotStored(Record, String),
}

/// The I/O that the state machine asks its driver, the node or the simulation, to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Waits for this time, and then answers with `Event::Paused`.
    Pause(Duration),
    /// Waits for this time, and then answers with `Event::Observed`: this node's current metadata, membership and connections.
    Observe(Duration),
    /// Checks all files in the data directory for corruption.
    Examine,
    /// Rebuilds the corrupt state file from this node's own files.
    Repair,
    /// Asks the nodes at these host names whether they belong to a cluster or are ready to bootstrap one.
    Poll(Vec<String>),
    /// Asks a member for a ticket, with the cluster secret. The driver keeps it as [`Secret::Issued`].
    AskForTicket {
        /// The key and the addresses of the member to ask.
        member: NodeInfo,
        /// This machine's host name in `initial_cluster`.
        name: String,
        /// The keys that members have recorded for this machine's host name.
        replaces: Vec<PublicKey>,
    },
    /// Presents a join ticket to the members that it names: to get a node ID, or to be added to the membership if Raft runs.
    Join(Ticket),
    /// Asks nodes which cluster they belong to, whether it has a leader, and whether it knows this machine's key.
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
    /// Stores something durably. It has no answer unless it fails.
    Store(Record),
    /// Replaces [`Secret::Own`]. It has no answer.
    RenewSecret,
    /// Logs a sentence, with [`State::label`](super::State::label). It has no answer.
    Log(Level, String),
    /// Shows what the node waits for in its status. It has no answer.
    Show(String),
    /// Shows the outcome of the last request for a new node ID in the status and the log of a running node. It has no answer.
    Note(Decision),
    /// Replaces those of this node's findings that have this code. It has no answer.
    Report(&'static str, Vec<Finding>),
    /// Opens the metadata.
    Open,
    /// Starts Raft, with the ticket by which the node asks to be added.
    Start(Option<Ticket>),
    /// Executes the program again, because only the end of the process closes all files and threads.
    Restart,
    /// Exits.
    Fail(Failure),
}

/// A change that `Action::Store` makes durable in the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// The ID that a ticket was redeemed for, with the cluster and its members. The driver creates an empty log first.
    Id(NodeId, ClusterId, Vec<Peer>),
    /// The ID of an initial member that has found the others by name.
    InitialMember(NodeId, Roster),
    /// The initial members, after one of them has got a new key.
    Roster(Roster),
    /// This machine's name, and the ticket that was issued for it.
    Ticket(String, Ticket),
    /// The public key that has answered at each host name. [`assign`](super::names::assign) merges them into the stored ones.
    Names(Keys),
    /// This node's own agreement to a bootstrap.
    Agreement(Founding),
    /// A newly assigned node ID with its ticket. The node switches to that ID at its next start.
    Admission(Admission),
    /// The members of an admission, as peers of the running node. It fails if they contradict the known ones.
    Peers(Admission),
    /// A file that marks the directory as diverged or as a copy in this cluster. A failure to store [`Marker::Diverged`] is only logged.
    Marker(Marker, ClusterId),
    /// The removal of the files that mark the directory as diverged or as a copy. A failure is only logged.
    NoMarkers,
    /// The record that this node is no longer diverged, so that it may take part again from its next start on.
    NotDiverged,
    /// The record that this data directory is a copy of another running node's, which bars it from voting.
    Copy,
}

/// The level of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// All goes as expected.
    Info,
    /// The node waits, or falls back on another way.
    Warn,
    /// Data is corrupt.
    Error,
}
