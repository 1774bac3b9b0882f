//! A client that watches all keys, now at one node and now at another.
//!
//! It resumes as etcd's Go client does: after its last event, or after the last progress that a node
//! reported, also if that lies before the event.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_model::{NodeId, Revision};

use crate::chance;
use crate::cluster::Cluster;
use crate::invariants::watches;
use crate::network::{ClientReply, ClientRequest, Told};
use crate::oracle::Oracle;
use crate::world::{Violation, lock};

/// Time for what a node tells beyond the time that it watches.
const PATIENCE: Duration = Duration::from_millis(1_000);

/// See the module.
pub struct Watcher {
    cluster: Cluster,
    oracle: Arc<Mutex<Oracle>>,
    /// The revision at which it resumes.
    next: Revision,
}

impl Watcher {
    /// One that has seen nothing yet.
    pub fn new(cluster: Cluster, oracle: Arc<Mutex<Oracle>>) -> Self {
        Self { cluster, oracle, next: Revision(1) }
    }

    /// Watches until it is over.
    pub async fn run(mut self, is_over: Arc<AtomicBool>) {
        while !is_over.load(Ordering::Relaxed) {
            let nodes: Vec<NodeId> = self.cluster.machines().iter().map(|machine| machine.id()).collect();
            let node = chance::one_of(&nodes);
            // A watch without time is asked for its progress before it has caught up.
            let time = if chance::happens(0.2) { Duration::ZERO } else { chance::millis(0, 800) };
            let request = ClientRequest::Watch(self.next, time);
            let answer = self.cluster.network().ask(node, &request, time + PATIENCE).await;
            if let Ok(ClientReply::Watched(told)) = answer
                && let Err(violation) = self.take(node, told)
            {
                self.cluster.world().broken(violation);
            }
            madsim::time::sleep(chance::millis(1, 50)).await;
        }
    }

    fn take(&mut self, node: NodeId, told: Told) -> Result<(), Violation> {
        watches::check(node, self.next, &told)?;
        for (revision, events) in told.changes.iter().flat_map(watches::by_revision) {
            lock(&self.oracle).told(node, revision, events)?;
            self.cluster.world().count("changes told by watches");
            self.next = revision.next();
        }
        if let Some((_, revision)) = told.progress {
            self.next = revision.next();
        }
        self.next = told.compacted.unwrap_or(self.next);
        Ok(())
    }
}
