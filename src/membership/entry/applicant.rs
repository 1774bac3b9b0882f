//! Asks the cluster for a new node ID: finds the members, sends them this machine's request, and reads their
//! answers (ADR 0056).

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use aspen_model::{ClusterError, ClusterId, ClusterVersion, Joiner, Peer};

use super::probe::{Found, Probe, may_apply_to};
use super::{
    Action, Admission, Context, Event, Failure, Level, Marker, Markers, Record, Secret, State, Ticket,
};
use crate::application::{Answer, Application, Cause, Decision, Held};
use crate::reconciler::verdict::{COPY_ACTION, DIVERGED_ACTION};

/// The pause between requests for a new node ID: short for the first `QUICK_ATTEMPTS_COUNT` attempts, and
/// long afterwards.
const PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(3)];
const QUICK_ATTEMPTS_COUNT: u32 = 20;

const NO_QUORUM_ACTION: &str = "start the members that still have their data. If a majority has lost it, stop one that has it, and see `aspen-node recover --help`";

/// Returns why `decision` keeps this machine out of the cluster, and the advice for the operator. Returns
/// `None` if the decision lets the machine in.
pub fn obstacle(decision: &Decision) -> Option<(String, &str)> {
    let declare = "add it to the lists of the members, or move its data directory aside and start it with a ticket from `aspen ticket new`";
    Some(match decision {
        Decision::Admitted { .. } | Decision::Member | Decision::SameHistory => return None,
        Decision::Barred(node_id) => (
            format!("this machine was removed from the cluster by an operator, as node {node_id}"),
            "stop it. To admit it again, move its data directory aside and start it with a ticket from `aspen ticket new`",
        ),
        Decision::NotDeclared(Some(node_id)) => (
            format!("this machine was removed from the cluster as node {node_id}, and is not declared"),
            declare,
        ),
        Decision::NotDeclared(None) => {
            ("a cluster exists, but most of its voters do not declare this machine".to_owned(), declare)
        }
        Decision::Diverged => (
            "this machine may hold committed writes that its cluster lacks, so it does not heal".to_owned(),
            DIVERGED_ACTION,
        ),
        Decision::Copy => (
            "this machine runs on a copy of a data directory, and its original has answered since the copy was started. It counts as rolled back, but does not heal by itself".to_owned(),
            COPY_ACTION,
        ),
        Decision::Wait { reason, action } => (reason.clone(), action.as_str()),
    })
}

fn wait(cause: Cause, reason: &str, action: &str) -> Decision {
    let reason = format!("this machine needs a new node ID, because {cause}, but {reason}");
    Decision::Wait { reason, action: action.to_owned() }
}

/// The result of one attempt to get a new node ID from the cluster.
pub(super) enum Outcome {
    /// The machine has found no member that it could ask for an ID. Members of other clusters do not count.
    NoCluster,
    /// Members have answered, but none of them knows this machine's key, so the machine has not asked them
    /// for an ID.
    Unknown,
    /// The attempt ended without a decision from a leader, for example because the cluster has no quorum. The
    /// value is a `Decision::Wait` that gives the reason.
    Undecided(Decision),
    Decided(Decision),
    Admitted(Admission),
}

impl Outcome {
    /// Converts this outcome to the decision that the node's status and log show. `cause` is why the machine
    /// has asked for a new ID.
    pub fn into_decision(self, cause: Cause) -> Decision {
        match self {
            Self::Admitted(_) => Decision::Member,
            Self::Decided(decision) | Self::Undecided(decision) => decision,
            Self::NoCluster => wait(cause, "no member of its cluster answers", "start the other members"),
            Self::Unknown => wait(
                cause,
                "the members that answer do not know its key, so it keeps its files",
                "start the members that know it. To join these ones without its data, move its data directory aside",
            ),
        }
    }
}

/// A machine's request for a new node ID, with what it needs to find the members to ask.
#[derive(Clone)]
pub(super) struct Request {
    pub application: Application,
    /// The ID of the machine's cluster, if known. If it is `None`, the machine asks for a node ID only if all
    /// members that it could ask belong to the same cluster.
    pub own: Option<ClusterId>,
    /// The machine's cluster ID, if its metadata records that it may hold committed writes which that cluster
    /// lacks.
    pub excluded_from: Option<ClusterId>,
    /// This machine's host name in `initial_cluster`.
    pub host: Option<String>,
    /// The members that are recorded in the machine's data directory. The list is empty for a running node,
    /// because its driver already knows the members.
    pub peers: Vec<Peer>,
}

/// Finds the members of this machine's cluster, and asks them in turn for a new node ID.
pub(super) struct Applicant {
    /// The join ticket to send with the request for a node ID, if the machine has one.
    pub ticket: Option<Ticket>,
    /// Counts the attempts to get a new node ID, to choose the pause between them. A running node resets the
    /// count when it no longer needs an ID, or reloads its settings.
    pub attempts: u32,
    /// The ID of a cluster that has refused this data directory as a copy of another node's. It is set only
    /// if writing the marker file for that refusal has failed, so that the next attempt writes the file
    /// again.
    pub unmarked_copy_of: Option<ClusterId>,
    round: Option<Round>,
}

/// One attempt to get a new node ID: the machine first looks for members, and then sends its request to each
/// of them in turn.
struct Round {
    request: Request,
    probe: Probe,
    markers: Markers,
    /// The members that are left to ask, all of which can reach a leader. The first one is being asked now.
    members: VecDeque<Found>,
    /// The outcome to report if no member returns a final decision of the leader.
    outcome: Outcome,
}

impl Round {
    /// Whether this machine may hold writes that the cluster `cluster_id` lacks. That is recorded in the
    /// machine's metadata or in a marker file, and either record may exist without the other. If this node
    /// detects the extra writes itself, it updates the metadata first. If a leader detects them, only the
    /// marker file is written.
    fn has_diverged(&self, cluster_id: ClusterId) -> bool {
        let records = [self.request.excluded_from, self.markers.get(&Marker::Diverged).copied()];
        // Ignore both records if the data directory is empty. It then holds no writes, even if a marker file
        // was left in it.
        records.contains(&Some(cluster_id)) && self.request.application.cause != Cause::Empty
    }

    /// Whether a marker file records that a leader has refused this data directory as a copy of another
    /// node's. The machine then stops asking for an ID, so no leader can admit it.
    fn is_copy(&self) -> bool {
        let Request { application, own, .. } = self.request;
        let marked = self.markers.get(&Marker::Copy);
        application.cause.may_be_copy() && marked.is_some_and(|marked| own.is_none_or(|own| own == *marked))
    }
}

impl Applicant {
    pub fn new(ticket: Option<Ticket>) -> Self {
        Self { ticket, attempts: 0, unmarked_copy_of: None, round: None }
    }

    pub fn pause(&self) -> Duration {
        PAUSES[usize::from(self.attempts >= QUICK_ATTEMPTS_COUNT)]
    }

    pub fn begin(&mut self, cx: &mut Context, request: Request) {
        self.attempts = self.attempts.saturating_add(1);
        let of_ticket = self.ticket.iter().flat_map(|ticket| &ticket.members);
        let nodes = request.peers.iter().chain(&cx.settings.peers).chain(of_ticket);
        let nodes = nodes.map(|peer| peer.info.clone()).collect();
        let probe = Probe { nodes, resolves: false, own: request.own, cause: request.application.cause };
        cx.act(Action::Probe(probe.clone()));
        self.round = Some(Round {
            request,
            probe,
            markers: Markers::new(),
            members: VecDeque::new(),
            outcome: Outcome::NoCluster,
        });
    }

    /// Advances the current request for a new node ID by one event. Returns the outcome once the attempt has
    /// ended.
    pub fn step(&mut self, cx: &mut Context, event: Event) -> Option<Outcome> {
        let mut round = self.round.take()?;
        let cause = round.request.application.cause;
        let outcome = match event {
            // Unreadable marker files might say that the data is diverged or a copy, so the machine waits. An
            // empty directory can be neither, and goes on.
            Event::Probed(_, Err(reason)) if cause != Cause::Empty => Some(Outcome::Undecided(wait(
                cause,
                &reason,
                "check the disk and the permissions of that file",
            ))),
            Event::Probed(found, markers) => {
                round.markers = markers.unwrap_or_default();
                if let Some(cluster_id) = self.unmarked_copy_of.take() {
                    round.markers.insert(Marker::Copy, cluster_id);
                    cx.act(Action::Store(Record::Marker(Marker::Copy, cluster_id)));
                }
                self.choose(cx, &mut round, found)
            }
            Event::Answered(answer) => self.read(cx, &mut round, answer),
            Event::Issued(issued) => {
                if let Some(Found { cluster_id, .. }) = round.members.pop_front().filter(|_| issued.is_ok()) {
                    self.ticket = Some(Ticket { cluster_id, members: Vec::new(), secret: Secret::Issued });
                }
                self.ask(cx, &mut round)
            }
            _ => None,
        };
        self.round = outcome.is_none().then_some(round);
        outcome
    }

    fn choose(&self, cx: &mut Context, round: &mut Round, mut found: Vec<Found>) -> Option<Outcome> {
        if round.is_copy() {
            // Bar this node from voting only if a member is in contact with another process under the same
            // node ID (`Disputed`). A node that just cannot reach a leader keeps its vote, because the marker
            // file may be left from an earlier data directory.
            if round.request.application.cause == Cause::Disputed {
                cx.act(Action::Store(Record::Copy));
            }
            return Some(Outcome::Decided(Decision::Copy));
        }
        let probe = &mut round.probe;
        let cause = round.request.application.cause;
        let has_names = cx.settings.has_host_names || !cx.settings.names.is_empty();
        if has_names && !probe.resolves && !found.iter().any(|member| probe.is_ended_by(member)) {
            probe.resolves = true;
            cx.act(Action::Probe(probe.clone()));
            return None;
        }
        found.retain(|member| probe.concerns(member));
        if !found.is_empty() && !found.iter().any(|member| may_apply_to(cause, member)) {
            return Some(Outcome::Unknown);
        }
        // If the machine's settings list no members and it has no join ticket, it asks only members that
        // already know its key. A new machine then waits for an operator to add it.
        let seeks_cluster = cx.settings.declares_members || self.ticket.is_some();
        found.retain(|member| may_apply_to(cause, member) && (seeks_cluster || member.knows_caller));
        match found.iter().map(|member| member.cluster_id).collect::<BTreeSet<_>>().len() {
            0 => Some(Outcome::NoCluster),
            1 => {
                round.outcome =
                    Outcome::Undecided(wait(cause, "its cluster has no quorum", NO_QUORUM_ACTION));
                round.members = found.into_iter().filter(|member| member.has_leader).collect();
                self.ask(cx, round)
            }
            _ => Some(Outcome::Undecided(wait(
                cause,
                "its peers belong to different clusters",
                "stop the nodes of the wrong one",
            ))),
        }
    }

    fn ask(&self, cx: &mut Context, round: &mut Round) -> Option<Outcome> {
        let Some(member) = round.members.front().cloned() else {
            return Some(std::mem::replace(&mut round.outcome, Outcome::NoCluster));
        };
        debug_assert!(
            round.request.own.is_none_or(|own| own == member.cluster_id),
            "a machine that knows its cluster asks no other cluster for an ID"
        );
        debug_assert!(!round.is_copy(), "a refused copy asks for no ID");
        let mut application = round.request.application;
        if round.has_diverged(member.cluster_id) {
            application.held = application.held.diverged();
        }
        cx.act(Action::Apply { member, application, ticket: self.secret() });
        None
    }

    fn secret(&self) -> Option<Secret> {
        self.ticket.as_ref().map(|ticket| ticket.secret)
    }

    fn read(&self, cx: &mut Context, round: &mut Round, answer: Option<Answer>) -> Option<Outcome> {
        let Found { info, cluster_id, .. } = round.members.front()?.clone();
        let (Application { joiner, cause, .. }, host) =
            (round.request.application, round.request.host.clone());
        let undecided = |reason: &str, action: &str| Outcome::Undecided(wait(cause, reason, action));
        match answer {
            Some(Answer::Decided(Decision::Admitted { node_id, by_ticket }, members)) => {
                cx.log(Level::Info, format!("admitted to cluster {cluster_id} as node {node_id}"));
                let secret = self.secret().filter(|_| by_ticket).unwrap_or(Secret::Own);
                let ticket = Ticket { cluster_id, members, secret };
                let incarnation = joiner.incarnation;
                let has_data = cause != Cause::Empty;
                return Some(Outcome::Admitted(Admission { node_id, incarnation, ticket, host, has_data }));
            }
            // The answer is that this machine is not declared as a member. Another member may have a newer
            // member list, so the machine goes on to ask the next one.
            Some(Answer::Decided(decision @ Decision::NotDeclared(_), _)) => {
                round.outcome = Outcome::Decided(decision);
                if let Some(name) = host.filter(|host| cx.settings.names.contains(host)) {
                    cx.act(Action::AskForTicket { member: info, name, replaces: Vec::new() });
                    return None;
                }
            }
            Some(Answer::Decided(decision, _)) => {
                match decision {
                    Decision::Diverged => cx.act(Action::Store(Record::Marker(Marker::Diverged, cluster_id))),
                    Decision::Copy => {
                        bar_copy(cx, cause);
                        cx.act(Action::Store(Record::Marker(Marker::Copy, cluster_id)));
                    }
                    Decision::SameHistory => end_divergence(cx, &round.request),
                    _ => {}
                }
                return Some(Outcome::Decided(decision));
            }
            Some(Answer::Failed(ClusterError::JoinRefused(refusal))) => {
                cx.act(Action::RenewSecret);
                round.outcome = undecided(&refusal.to_string(), "wait for the next attempt");
            }
            _ => {
                round.outcome =
                    undecided("the leader has not answered", "if this lasts, run `aspen doctor` on a member");
            }
        }
        round.members.pop_front();
        self.ask(cx, round)
    }
}

/// Records in the metadata that this data directory is a copy, if `cause` is `Disputed` or `NoLeader`. The
/// record keeps the node from voting and from accusing other nodes of a rollback.
///
/// Call this before writing the marker file. After a power cut between the two writes, the copy then cannot
/// vote, and asks for an ID again. With only the marker file, it could vote.
fn bar_copy(cx: &mut Context, cause: Cause) {
    // `NoLeader` covers a copy that was made before the original node got a new node ID. No member disputes
    // the old ID that such a copy uses, so the copy only notices that no leader contacts it.
    if matches!(cause, Cause::Disputed | Cause::NoLeader) {
        cx.act(Action::Store(Record::Copy));
    }
}

/// Clears the records that this node may hold writes which its cluster lacks. Called once a leader has shown
/// that it has all of the node's log entries.
///
/// The marker files are deleted first, and the record in the metadata second. After a power cut in between,
/// the node recreates the marker file from that record, and asks the leader again.
///
/// Once the record is cleared, the node restarts, because a starting node checks with the other members
/// before it votes. Those members may still prove that its data directory was rolled back.
fn end_divergence(cx: &mut Context, request: &Request) {
    cx.log(Level::Info, "the leader has all entries of this node, so it is no longer diverged".to_owned());
    cx.act(Action::Store(Record::NoMarkers));
    // Clear the record in the metadata only if it already existed when the request was sent. If this node
    // detected its extra log entries later, the leader may not have compared them.
    if request.excluded_from.is_some() {
        cx.actions.extend([Action::Store(Record::NotDiverged), Action::Restart]);
    }
}

/// Asks for a new node ID on behalf of a machine that cannot start Raft. The request is repeated until the
/// machine is admitted. If `refusal` is set, the process may instead give up and exit with that error.
pub(super) struct Stopped {
    applicant: Applicant,
    request: Request,
    /// The error with which the machine's join ticket failed, and a deadline. The process exits with that
    /// error if the leader also refuses to admit the machine by its key. It also exits if no leader answers
    /// an attempt that ends after the deadline.
    pub refusal: Option<(Failure, Duration)>,
}

impl Stopped {
    /// Builds the request for a new node ID of a machine that cannot start Raft.
    pub fn application(cx: &Context, cause: Cause, held: Held) -> Application {
        let (public_key, wants_vote) = (cx.settings.key, cx.settings.wants_vote);
        let joiner = Joiner {
            public_key,
            incarnation: cx.next_incarnation,
            wants_vote,
            supports: ClusterVersion::NEWEST,
        };
        Application { joiner, cause, held, refused_boot: None, forbids_healing: !cx.settings.heals }
    }

    pub fn begin(cx: &mut Context, request: Request, ticket: Option<Ticket>) -> Self {
        cx.state = State::Applying;
        let mut applicant = Applicant::new(ticket);
        applicant.begin(cx, request.clone());
        Self { applicant, request, refusal: None }
    }

    pub fn step(&mut self, cx: &mut Context, event: Event) {
        if let Event::Paused = event {
            return self.applicant.begin(cx, self.request.clone());
        }
        let Some(outcome) = self.applicant.step(cx, event) else { return };
        let gives_up = |(_, until): &mut (Failure, Duration)| match outcome {
            Outcome::Admitted(_) | Outcome::Decided(Decision::Wait { .. }) => false,
            Outcome::Decided(_) => true,
            Outcome::Undecided(_) | Outcome::NoCluster | Outcome::Unknown => cx.now >= *until,
        };
        if let Some((refusal, _)) = self.refusal.take_if(gives_up) {
            return cx.act(Action::Fail(refusal));
        }
        if let Outcome::Admitted(admission) = outcome {
            return cx.actions.extend([Action::Store(Record::Admission(admission)), Action::Restart]);
        }
        let decision = outcome.into_decision(self.request.application.cause);
        if let Some((message, action)) = obstacle(&decision) {
            cx.wait(format!("waiting for its cluster: {message}; {action}"));
        }
        cx.act(Action::Pause(self.applicant.pause()));
    }
}
