//! Keeps a running node in its cluster: completes its bootstrap or its join, and asks for a new node ID
//! whenever it needs one.
//!
//! The node's state is checked at short intervals. Each check starts the tasks that are due, such as polling
//! the host names or asking for an ID. These tasks run concurrently, so a host that is down delays only the
//! task that calls it.

use std::time::Duration;

use aspen_model::Founders;

use super::applicant::{Applicant, Outcome, Request, obstacle};
use super::founder::Founder;
use super::name_watch::NameWatch;
use super::{
    Action, Admission, Context, Event, Failure, Level, Marker, Observation, Record, Secret, State, Ticket,
};
use crate::application::{Cause, Decision};

/// How often a running node checks its own metadata, membership and connections, to see whether it must join
/// or ask for a new ID.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(500);

/// Replaces `OBSERVE_INTERVAL` while the node is bootstrapping a cluster. At this interval the node also
/// polls the other initial members, unless its earlier requests to them are still pending.
const BOOTSTRAP_INTERVAL: Duration = Duration::from_millis(250);

/// For this long after its start, a joining node only asks to be added under its assigned ID. After that it
/// also asks for a new ID, because the cluster may have forgotten the assigned one.
const JOIN_ALONE_FOR: Duration = Duration::from_secs(10);

/// The membership state machine's phase once Raft is running. It completes the node's bootstrap or join,
/// polls the host names in `initial_cluster`, and asks for a new node ID when needed.
pub(super) struct Running {
    began: Duration,
    /// The latest view of this node's metadata, membership and connections. `None` until the first
    /// `Event::Observed`.
    node: Option<Observation>,
    founder: Option<Founder>,
    names: NameWatch,
    applicant: Applicant,
    /// The join ticket with which this node asks to be added to the membership. It is `None` once the node
    /// has been added.
    joining: Option<Ticket>,
    /// Whether a request for a new node ID, or the request to be added to the membership that follows it, is
    /// in progress. No new request for an ID starts meanwhile.
    is_calling: bool,
    /// When the node next checks whether to ask for a new ID or to be added.
    due: Duration,
    /// Whether this node may still be a valid member, although it asks for a new ID. If so, its status
    /// reports no problem when no leader answers that request.
    may_be_member: bool,
    /// Whether a member of a cluster has answered the last request for a new ID.
    has_found_cluster: bool,
    /// Why the node last asked for a new ID.
    cause: Cause,
    /// Whether the node's status shows `Decision::Wait` or `Decision::Copy`. If so, the outcome of the next
    /// request for an ID replaces that status, even if no leader answers.
    is_waiting: bool,
}

impl Running {
    pub fn begin(cx: &mut Context, ticket: Option<Ticket>, founders: Option<Founders>) -> Self {
        cx.state = State::Member;
        cx.act(Action::Observe(Duration::ZERO));
        let applicant = Applicant::new(ticket);
        Self {
            began: cx.now,
            node: None,
            founder: founders.map(Founder::new),
            names: NameWatch::default(),
            due: cx.now + applicant.pause(),
            applicant,
            joining: None,
            is_calling: false,
            may_be_member: false,
            has_found_cluster: false,
            cause: Cause::NoLeader,
            is_waiting: false,
        }
    }

    pub fn step(&mut self, cx: &mut Context, event: Event) {
        match event {
            Event::Observed(node) => self.tick(cx, *node),
            Event::Reloaded(settings) => {
                (cx.settings, self.applicant.attempts) = (settings, 0);
                self.names.reloaded();
            }
            Event::Polled(poll, _) => self.names.polled(poll),
            Event::Viewed { .. }
            | Event::Agreed(_)
            | Event::Bootstrapped(_)
            | Event::NotStored(Record::Agreement(_), _) => {
                if let Some((founder, node)) = self.founder.as_mut().zip(self.node.as_ref()) {
                    founder.step(cx, node, event);
                }
            }
            Event::Joined(answer) => {
                self.is_calling = false;
                match answer {
                    Ok(_) => self.joined(),
                    Err(error) => {
                        let sentence = format!("not admitted to the cluster yet: {error}");
                        if std::mem::replace(&mut cx.last_logged_reason, sentence.clone()) != sentence {
                            cx.log(Level::Warn, sentence);
                        }
                    }
                }
            }
            Event::NotStored(Record::Peers(admission), _) => self.restart_as(cx, admission),
            Event::NotStored(Record::Admission(_), reason) => {
                self.note(cx, Decision::Wait { reason, action: "the node then joins".to_owned() });
                self.join(cx);
            }
            Event::NotStored(Record::Marker(Marker::Copy, cluster_id), reason) => {
                self.applicant.unmarked_copy_of = Some(cluster_id);
                self.note(
                    cx,
                    Decision::Wait { reason, action: "stop this node, which runs on a copy".to_owned() },
                );
                self.join(cx);
            }
            Event::NotStored(_, reason) => cx.act(Action::Fail(Failure::NotStored(reason))),
            event => {
                // If a member has just issued a new join ticket, stop joining with the previously issued one.
                // The driver keeps the secret of only one issued ticket, so the old secret has been
                // overwritten.
                let is_issued = matches!(event, Event::Issued(Ok(())));
                self.joining.take_if(|ticket| is_issued && ticket.secret == Secret::Issued);
                if let Some(outcome) = self.applicant.step(cx, event) {
                    self.applied(cx, outcome);
                }
            }
        }
    }

    fn tick(&mut self, cx: &mut Context, node: Observation) {
        let is_first = self.node.is_none();
        if is_first && node.directory.id_was_assigned {
            self.joining.clone_from(&self.applicant.ticket);
        }
        if self.joining.is_some() && node.has_joined {
            self.joined();
        }
        cx.state = self.state(&node);
        cx.act(Action::Observe(if cx.state == State::Bootstrapping {
            BOOTSTRAP_INTERVAL
        } else {
            OBSERVE_INTERVAL
        }));
        if is_first {
            self.join(cx);
        } else if !self.is_calling && cx.now >= self.due {
            self.apply(cx, &node);
            self.due = cx.now + self.applicant.pause();
        }
        let before = self.node.as_ref().and_then(marker);
        if let Some(record) = marker(&node).filter(|it| cx.settings.is_on_disk && Some(it) != before.as_ref())
        {
            cx.act(Action::Store(record));
        }
        if let Some(founder) = &mut self.founder {
            founder.tick(cx, &node);
        }
        // The host names are checked last, because a failure to store their keys drops all later actions of
        // this step.
        self.names.tick(cx, &node);
        self.node = Some(node);
    }

    fn state(&self, node: &Observation) -> State {
        let has_cause = node
            .application
            .is_some_and(|it| !matches!(it.cause, Cause::Empty | Cause::NoLeader | Cause::Disputed));
        match node {
            _ if node.is_kept_out || has_cause => State::Applying,
            _ if self.joining.is_some() => State::Joining,
            Observation { has_log: true, .. } => State::Member,
            _ if node.directory.id_was_assigned => State::Joining,
            _ if self.founder.is_some() => State::Bootstrapping,
            _ => State::Seeking,
        }
    }

    /// Forgets the join ticket once the node is a member. Otherwise the node could use the ticket to join
    /// again after being removed.
    fn joined(&mut self) {
        (self.joining, self.applicant.ticket) = (None, None);
    }

    /// Asks to be added to the membership, if this node has not joined yet. Otherwise clears `is_calling`, so
    /// that the next round of requests can start.
    fn join(&mut self, cx: &mut Context) {
        self.is_calling = self.joining.is_some();
        cx.actions.extend(self.joining.clone().map(Action::Join));
    }

    fn apply(&mut self, cx: &mut Context, node: &Observation) {
        if !cx.settings.is_on_disk || self.joining.is_some() && cx.now < self.began + JOIN_ALONE_FOR {
            return self.join(cx);
        }
        let Some(application) = node.application else {
            self.note(cx, Decision::Member);
            self.applicant.attempts = 0;
            return self.join(cx);
        };
        let directory = &node.directory;
        let cause = application.cause;
        // An initial member with an empty data directory may agree to a bootstrap while its request for a
        // node ID is in progress. That request may then find the new cluster before its first election. So in
        // this case a missing leader is expected, and is not reported as a problem.
        let may_yet_agree = cause == Cause::Empty && self.founder.is_some() && !self.has_found_cluster;
        let is_expected = directory.id_was_assigned || directory.founding.is_some() || may_yet_agree;
        self.may_be_member = cause == Cause::Disputed
            || application.refused_boot.is_none() && (cause == Cause::NoLeader || is_expected);
        (self.is_calling, self.cause) = (true, cause);
        // The cluster ID in an empty data directory is ignored. It came from the first cluster that connected
        // to this node, and that cluster may no longer exist.
        let own = directory.cluster_id.filter(|_| cause != Cause::Empty);
        let excluded_from = directory.diverged_from();
        let host = directory.host();
        self.applicant.begin(cx, Request { application, own, excluded_from, host, peers: Vec::new() });
    }

    fn applied(&mut self, cx: &mut Context, outcome: Outcome) {
        self.has_found_cluster = !matches!(outcome, Outcome::NoCluster);
        match outcome {
            Outcome::Admitted(admission) if self.has_id_of(&admission) => {
                self.applicant.ticket = Some(admission.ticket.clone());
                self.joining = Some(admission.ticket.clone());
                cx.act(Action::Store(Record::Peers(admission)));
                self.note(cx, Decision::Member);
            }
            Outcome::Admitted(admission) => return self.restart_as(cx, admission),
            Outcome::Decided(decision) => self.note(cx, decision),
            Outcome::Undecided(decision) if !self.may_be_member => self.note(cx, decision),
            Outcome::NoCluster if self.cause == Cause::Empty => self.note(cx, Decision::Member),
            outcome if self.is_waiting => self.note(cx, outcome.into_decision(self.cause)),
            Outcome::Undecided(_) | Outcome::NoCluster | Outcome::Unknown => {}
        }
        self.join(cx);
    }

    fn note(&mut self, cx: &mut Context, decision: Decision) {
        if obstacle(&decision).is_some() {
            cx.state = State::Applying;
        }
        self.is_waiting = matches!(decision, Decision::Wait { .. } | Decision::Copy);
        cx.act(Action::Note(decision));
    }

    fn has_id_of(&self, Admission { node_id, incarnation, ticket, .. }: &Admission) -> bool {
        self.node.as_ref().is_some_and(|Observation { directory, .. }| {
            (Some(*node_id), *incarnation) == (directory.node_id, directory.incarnation)
                && directory.cluster_id.is_none_or(|own| own == ticket.cluster_id)
        })
    }

    fn restart_as(&mut self, cx: &mut Context, admission: Admission) {
        self.joining.take_if(|ticket| *ticket == admission.ticket);
        cx.actions.extend([Action::Store(Record::Admission(admission)), Action::Restart]);
    }
}

/// Returns the change to make to the data directory's marker files, if any. A node that holds writes which
/// its cluster lacks writes the `Diverged` marker. Otherwise, a node that has caught up with a leader deletes
/// all markers.
fn marker(node: &Observation) -> Option<Record> {
    match node.directory.diverged_from() {
        // The metadata records that this node holds writes which its cluster lacks. Store that in a marker
        // file too, so that it survives a corruption of the metadata.
        Some(cluster_id) => Some(Record::Marker(Marker::Diverged, cluster_id)),
        // A member that has caught up is neither diverged nor a copy. A leftover marker file would keep it
        // from ever getting a new node ID.
        None => node.has_caught_up.then_some(Record::NoMarkers),
    }
}
