//! Bootstraps a cluster with the initial members, in whatever order they start.
//!
//! Each initial member polls all the others. Only the one with the lowest ID bootstraps the cluster. It first
//! waits until all the others have answered that they list the same initial members and have no Raft log.
//! Each node then stores its agreement to the bootstrap, which is valid only for its current data directory.
//! After a crash at any point, the same steps are repeated.
//!
//! # Invariants
//! At most one cluster results: only one node may bootstrap it, and only while no node has a log. A node that
//! has lost its disk finds that the others have logs, and bootstraps nothing.

use aspen_model::{ClusterId, Founders, Founding, NodeId};

use super::{Action, Context, Event, Level, Observation, Record};
use crate::bootstrap::founding::{Answers, BootstrapView, Verdict, verdict};

/// Runs the cluster bootstrap for an initial member that has no Raft log yet.
pub(super) struct Founder {
    founders: Founders,
    stage: Stage,
    /// The last logged reason why the bootstrap waits, so that it is not logged twice in a row.
    last_logged_reason: String,
}

enum Stage {
    Idle,
    Asking,
    /// The proposed bootstrap, and the nodes that have yet to agree to it. The first of these nodes is being
    /// asked.
    Proposing(Founding, Vec<NodeId>),
    Ended,
}

impl Founder {
    pub fn new(founders: Founders) -> Self {
        Self { founders, stage: Stage::Idle, last_logged_reason: String::new() }
    }

    pub fn tick(&mut self, cx: &mut Context, node: &Observation) {
        // A node that waits to be admitted to an existing cluster stops polling the initial members. They
        // would otherwise report it as an unknown peer.
        if matches!(self.stage, Stage::Idle) && !node.has_log && !node.is_kept_out {
            cx.act(Action::AskFounders(self.others(node)));
            self.stage = Stage::Asking;
        }
    }

    pub fn step(&mut self, cx: &mut Context, node: &Observation, event: Event) {
        self.stage = match (std::mem::replace(&mut self.stage, Stage::Idle), event) {
            (_, Event::Viewed { own, answers, fresh }) => self.viewed(cx, node, &own, &answers, fresh),
            (Stage::Proposing(founding, mut others), Event::Agreed(agreed)) => {
                match (others.remove(0), agreed) {
                    (_, Ok(())) => propose(cx, founding, others),
                    (node_id, Err(reason)) => {
                        self.wait(cx, format!("node {node_id} refused to bootstrap the cluster: {reason}"))
                    }
                }
            }
            (Stage::Proposing(Founding { cluster_id, founders, .. }, _), Event::Bootstrapped(Ok(()))) => {
                cx.log(Level::Info, format!("bootstrapped cluster {cluster_id} with nodes {founders}"));
                Stage::Ended
            }
            (_, Event::Bootstrapped(Err(reason))) => {
                self.wait(cx, format!("cannot bootstrap the cluster: {reason}"))
            }
            (_, Event::NotStored(_, reason)) => self.wait(cx, reason),
            (stage, _) => stage,
        };
    }

    fn others(&self, node: &Observation) -> Vec<NodeId> {
        self.founders.ids().filter(|node_id| Some(*node_id) != node.directory.node_id).collect()
    }

    fn viewed(
        &mut self,
        cx: &mut Context,
        node: &Observation,
        own: &BootstrapView,
        answers: &Answers,
        fresh: ClusterId,
    ) -> Stage {
        let founders = self.founders.clone();
        let first = self.founders.first();
        let taken = match verdict(own, &founders, answers) {
            Verdict::Wait(reason) => return self.wait(cx, reason),
            Verdict::Ready(_) if Some(first) != node.directory.node_id => {
                return self.wait(
                    cx,
                    format!("waiting for node {first} to bootstrap the cluster of nodes {founders}"),
                );
            }
            Verdict::Ready(taken) => taken,
        };
        let views = answers.iter().filter_map(|(node_id, answer)| Some((*node_id, answer.as_ref().ok()?)));
        let incarnations =
            views.chain([(first, own)]).map(|(node_id, view)| (node_id, view.incarnation)).collect();
        let before = node.directory.founding.as_ref().filter(|before| before.founders == founders);
        let cluster_id = taken.or(before.map(|before| before.cluster_id)).unwrap_or(fresh);
        let founding = Founding { cluster_id, founders, incarnations };
        // This node stores its own agreement first, so that it proposes the same bootstrap again after a
        // crash.
        cx.act(Action::Store(Record::Agreement(founding.clone())));
        propose(cx, founding, self.others(node))
    }

    fn wait(&mut self, cx: &mut Context, reason: String) -> Stage {
        if self.last_logged_reason != reason {
            cx.log(Level::Info, format!("no cluster yet: {reason}"));
            cx.act(Action::Show(reason.clone()));
            self.last_logged_reason = reason;
        }
        Stage::Idle
    }
}

fn propose(cx: &mut Context, founding: Founding, others: Vec<NodeId>) -> Stage {
    cx.act(match others.first() {
        Some(node_id) => Action::Propose(*node_id, founding.clone()),
        None => Action::Bootstrap(founding.clone()),
    });
    Stage::Proposing(founding, others)
}
