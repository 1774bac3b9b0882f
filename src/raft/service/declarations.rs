//! What this node's settings declare, and the names that other members have reported.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use aspen_model::{Declaration, NodeId};

/// The declarations that a node knows.
#[derive(Default)]
pub struct Declarations(Mutex<(Declaration, BTreeMap<NodeId, String>)>);

impl Declarations {
    /// This node's own.
    pub fn own(&self) -> Declaration {
        self.lock().0.clone()
    }

    /// Changes this node's own.
    pub fn change(&self, change: impl FnOnce(&mut Declaration)) {
        change(&mut self.lock().0);
    }

    /// Notes the answers of all members. One without an answer keeps its last name.
    pub fn note<'a>(&self, answers: impl Iterator<Item = (NodeId, Option<&'a Declaration>)>) {
        let names = &mut self.lock().1;
        let name = |(id, said): (NodeId, Option<&Declaration>)| {
            Some((id, said.map(|said| &said.name).or(names.get(&id))?.clone()))
        };
        *names = answers.filter_map(name).collect();
    }

    pub(super) fn reported_name(&self, node_id: NodeId) -> Option<String> {
        self.lock().1.get(&node_id).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, (Declaration, BTreeMap<NodeId, String>)> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}
