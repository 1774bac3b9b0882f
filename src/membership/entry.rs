//! The machine's side of membership: how it gets a node ID, becomes a member, and returns after it has lost
//! its data.
//!
//! This is a state machine without I/O. A driver passes each [`Event`] to [`Entry::step`], and carries out
//! the returned [`Action`]s in order. If an action has no answer, the driver completes it before starting the
//! next action. Actions that have an answer run concurrently, and each ends with one event.
//!
//! Each line below shows the event that begins a phase, the states and final actions of that phase, and its
//! file:
//!
//! ```text
//! Booted   examining -> Open | applying -> Restart                          (repair.rs)
//! Opened   redeeming -> seeking -> redeeming -> applying, or Start           (newcomer.rs)
//! Started  bootstrapping | seeking | joining -> member -> applying -> Restart (running.rs)
//! ```
//!
//! # Invariants
//! - The old data files are not moved away before the cluster has committed the removal of the old ID.
//! - A machine whose data directory records a cluster ID asks no other cluster for a node ID.
//! - Nothing here holds a secret or changes the membership. The leader's reconciler makes the membership
//!   changes.

mod action;
mod applicant;
mod facts;
mod failure;
mod founder;
mod name_watch;
pub mod names;
mod newcomer;
mod probe;
mod repair;
mod running;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use self::action::{Action, Admission, Event, Level, Record, Secret, Ticket};
pub use self::applicant::obstacle;
pub use self::facts::{Directory, Examination, Keys, Marker, Markers, Observation, Settings};
pub use self::failure::{Failure, JoinError};
pub use self::name_watch::SEPARATE_CLUSTER;
use self::newcomer::Newcomer;
pub use self::newcomer::ticket_of;
pub use self::probe::{Found, OTHERS_TIMEOUT, Probe};
use self::repair::Repair;
pub use self::repair::has_new_key;
use self::running::Running;
use crate::bootstrap::by_name::Affiliation;

/// A machine's progress towards being a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// The machine is checking or repairing its data directory.
    Examining,
    /// The machine presents its join ticket to the members, to be assigned a node ID.
    Redeeming,
    /// The machine is looking for a cluster, or waiting to be added to one.
    Seeking,
    /// The machine is forming a new cluster with the other initial members.
    Bootstrapping,
    /// The machine is asking its cluster for a new node ID.
    Applying,
    /// The machine has a node ID, and is asking to be added to the membership.
    Joining,
    /// The machine is a member of its cluster, as far as it knows.
    #[default]
    Member,
}

impl State {
    /// Returns the state's name, as the node's log and status show it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Examining => "examining",
            Self::Redeeming => "redeeming",
            Self::Seeking => "seeking",
            Self::Bootstrapping => "bootstrapping",
            Self::Applying => "applying",
            Self::Joining => "joining",
            Self::Member => "member",
        }
    }

    /// Appends the state's name to a status message, unless the node is a member.
    pub fn label(self, sentence: &str) -> String {
        match self {
            Self::Member => sentence.to_owned(),
            state => format!("{sentence} (state: {})", state.name()),
        }
    }
}

/// The state machine that gets this machine a node ID and keeps it a member. Each process has one.
pub struct Entry {
    cx: Context,
    phase: Phase,
}

/// The phase of the process's startup. Each phase after `Idle` begins with the `Event` of the same name, even
/// if earlier phases were skipped.
enum Phase {
    Idle,
    Booted(Box<Repair>),
    Opened(Box<Newcomer>),
    Started(Box<Running>),
}

/// The data that the state machine keeps across all startup phases, including the actions to return from the
/// current step.
struct Context {
    settings: Settings,
    /// The random number that will identify this machine's next data directory.
    next_incarnation: u64,
    now: Duration,
    state: State,
    actions: Vec<Action>,
    /// The last reason for waiting that was logged.
    last_logged_reason: String,
}

impl Entry {
    /// Creates the state machine. `next_incarnation` is a random number that will identify the machine's next
    /// data directory.
    pub fn new(settings: Settings, next_incarnation: u64) -> Self {
        let now = Duration::ZERO;
        let state = State::Examining;
        let cx = Context {
            settings,
            next_incarnation,
            now,
            state,
            actions: Vec::new(),
            last_logged_reason: String::new(),
        };
        Self { cx, phase: Phase::Idle }
    }

    /// Returns the machine's progress towards being a member, as of the last `step`.
    pub fn state(&self) -> State {
        self.cx.state
    }

    /// Returns this node's answer to a poll of its host name, while this node has no node ID yet. The answer
    /// says whether this node may bootstrap a cluster. `None` means that such polls are rejected.
    pub fn affiliation(&self) -> Option<Affiliation> {
        match &self.phase {
            Phase::Opened(newcomer) => newcomer.affiliation(&self.cx),
            _ => None,
        }
    }

    /// Handles one event, and returns the actions that the driver must carry out, in order. `now` is the time
    /// on a monotonic clock.
    pub fn step(&mut self, now: Duration, event: Event) -> Vec<Action> {
        let cx = &mut self.cx;
        cx.now = now;
        match (event, &mut self.phase) {
            (Event::Booted { directory, ticket, has_failed }, phase) => {
                *phase = Phase::Booted(Box::new(Repair::begin(cx, directory, ticket, has_failed)));
            }
            (Event::Opened { directory, stored, given }, phase) => {
                *phase = Phase::Opened(Box::new(Newcomer::begin(cx, directory.as_ref(), stored, given)));
            }
            (Event::Started { ticket, founders }, phase) => {
                *phase = Phase::Started(Box::new(Running::begin(cx, ticket, founders)));
            }
            (event, Phase::Booted(repair)) => repair.step(cx, event),
            (event, Phase::Opened(newcomer)) => newcomer.step(cx, event),
            (event, Phase::Started(running)) => running.step(cx, event),
            (_, Phase::Idle) => {}
        }
        std::mem::take(&mut cx.actions)
    }
}

impl Context {
    fn act(&mut self, action: Action) {
        self.actions.push(action);
    }

    fn log(&mut self, level: Level, sentence: String) {
        self.act(Action::Log(level, sentence));
    }

    /// Shows `sentence`, the reason why the node waits, in its status and its log. Does nothing if the reason
    /// is the same as the last one.
    fn wait(&mut self, sentence: String) {
        if self.last_logged_reason != sentence {
            self.last_logged_reason.clone_from(&sentence);
            self.log(Level::Warn, sentence.clone());
            self.act(Action::Show(sentence));
        }
    }
}
