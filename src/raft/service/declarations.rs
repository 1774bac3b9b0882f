//! What this node's settings declare, and what other members have last reported.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use aspen_model::{Declaration, NodeId, RollbackTerms};
use tokio::time::Instant;

/// Time for which the report of a removed member is kept, unless its machine returns. One that heals does so sooner.
const DEPARTED_KEPT: Duration = Duration::from_secs(60 * 60);

/// The declarations that a node knows.
#[derive(Default)]
pub struct Declarations(Mutex<(Declaration, BTreeMap<NodeId, Reported>)>);

/// What a member has last reported to this process.
#[derive(Clone, Default)]
pub(super) struct Reported {
    pub name: String,
    pub rollback: Option<RollbackTerms>,
    /// Whether it has answered the last poll.
    pub answers: bool,
    /// The first poll in which it was no longer a member.
    left_at: Option<Instant>,
}

impl Declarations {
    /// This node's own.
    pub fn own(&self) -> Declaration {
        self.lock().0.clone()
    }

    /// Changes this node's own.
    pub fn change(&self, change: impl FnOnce(&mut Declaration)) {
        change(&mut self.lock().0);
    }

    /// Notes the answers of all members. One without an answer keeps its last report.
    pub fn note<'a>(&self, answers: impl Iterator<Item = (NodeId, Option<&'a Declaration>)>) {
        let known = &mut self.lock().1;
        let report = |(id, said): (NodeId, Option<&Declaration>)| {
            let report = match said {
                Some(said) => Reported {
                    name: said.name.clone(),
                    rollback: said.rollback.clone(),
                    answers: true,
                    left_at: None,
                },
                None => Reported { answers: false, ..known.get(&id)?.clone() },
            };
            Some((id, report))
        };
        let members = answers.filter_map(report).collect();
        for (id, mut last) in std::mem::replace(known, members) {
            let is_member =
                known.contains_key(&id) || known.values().any(|it| it.answers && it.name == last.name);
            if !is_member && last.left_at.get_or_insert_with(Instant::now).elapsed() < DEPARTED_KEPT {
                known.insert(id, Reported { answers: false, ..last });
            }
        }
    }

    /// The terms of the nodes that have lately been removed.
    pub(super) fn departed(&self, is_member: impl Fn(NodeId) -> bool) -> Vec<RollbackTerms> {
        self.lock()
            .1
            .iter()
            .filter(|(id, _)| !is_member(**id))
            .filter_map(|(_, it)| it.rollback.clone())
            .collect()
    }

    pub(super) fn reported(&self, node_id: NodeId) -> Option<Reported> {
        self.lock().1.get(&node_id).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, (Declaration, BTreeMap<NodeId, Reported>)> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}
