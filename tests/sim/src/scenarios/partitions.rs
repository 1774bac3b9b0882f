//! One partition after the other, of every shape: wherever a node still reaches a majority of the voters,
//! writes go on soon.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aspen_model::NodeId;
use aspen_raft::consensus::start::{ELECTION_LAN_TIMEOUT_MS, HEARTBEAT_LAN_INTERVAL_MS};
use aspen_store::types::LogId;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;

use super::{liveness, mixed};
use crate::chance;
use crate::machine::Machine;
use crate::nemesis::graphs::{self, Partition};
use crate::nemesis::{Fault, links};
use crate::network::CLIENTS;
use crate::scenario::{Run, Scenario};
use crate::settings::Settings;
use crate::world::Violation;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "partitions",
    purpose: "partitions of every shape, in which writes go on wherever a node reaches a majority",
    settings,
    script,
};

const ROUNDS: u64 = 6;

/// Time after a cut in which writes go on, with the default timings.
const RESUME_TIMEOUT: Duration = Duration::from_secs(5);

/// Time after a partition in which the whole cluster serves again.
const HEAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Timings of a real cluster; other scenarios that need them begin here.
pub(super) fn settings() -> Settings {
    Settings {
        voters: chance::one_of(&[3, 5, 5]),
        // Only what this scenario does by itself.
        faults: vec![Fault::Partition],
        heartbeat_ms: HEARTBEAT_LAN_INTERVAL_MS,
        election_ms: ELECTION_LAN_TIMEOUT_MS,
        // Nothing is purged: a node that waits for a snapshot cannot be elected.
        snapshot_every: 1_000_000,
        lag_max: 2_000_000,
        ..mixed::settings()
    }
}

fn script(run: Run) -> BoxFuture<'static, Result<(), Violation>> {
    async move {
        run.form().await?;
        let clients = run.start_clients();
        for _ in 0..ROUNDS {
            liveness::serves_everywhere(&run, HEAL_TIMEOUT).await?;
            let voters = run.cluster.voters();
            let partition = graphs::draw(voters.iter().copied().collect());
            run.cluster.world().count(format!("fault: {}", Fault::Partition.name()));
            links::begin_cut(&run.cluster, &partition.name, &partition.cuts);
            writes_go_on(&run, &voters, &partition).await?;
            madsim::time::sleep(chance::millis(0, 3_000)).await;
            links::end_cut(&run.cluster, &partition.name, &partition.cuts);
        }
        run.finish(clients).await
    }
    .boxed()
}

/// Waits until a write succeeds through some voter, if one of them reaches a majority.
async fn writes_go_on(run: &Run, voters: &BTreeSet<NodeId>, partition: &Partition) -> Result<(), Violation> {
    let reached = |voter: &NodeId| graphs::neighbours(*voter, voters, &partition.cuts);
    let is_majority = |nodes: &BTreeSet<NodeId>| nodes.len() * 2 > voters.len();
    if !voters.iter().any(|voter| is_majority(&reached(voter))) {
        return Ok(());
    }
    let written = liveness::serves_somewhere(run, voters);
    if tokio::time::timeout(RESUME_TIMEOUT, written).await.is_ok() {
        return Ok(());
    }
    // Nobody votes for a node whose log ends before its own. Entries that were on their way when the network
    // was cut may be on nodes that reach no majority, and be missing on the only one that does: Raft has to
    // wait there.
    let ends = log_ends(run);
    let would_vote = |voter: &NodeId, candidate: &NodeId| ends.get(voter) <= ends.get(candidate);
    let may_win = |candidate: &NodeId| {
        let votes = reached(candidate).into_iter().filter(|voter| would_vote(voter, candidate)).collect();
        is_majority(&votes)
    };
    if !voters.iter().any(may_win) {
        run.cluster.world().milestone(CLIENTS, "nobody can win an election");
        run.cluster.world().count("partitions in which nobody can win an election");
        return Ok(());
    }
    let what = "writes do not go on although a node reaches a majority of the voters";
    let expected = format!("a write within {} s", RESUME_TIMEOUT.as_secs());
    let found = format!("none in {}; {}", partition.name, liveness::standing(run));
    Err(Violation::new("liveness", what, expected, found))
}

/// The last entry in each node's log.
fn log_ends(run: &Run) -> BTreeMap<NodeId, Option<LogId>> {
    let running = |machine: Arc<Machine>| machine.running().map(|running| (machine.id(), running));
    let running = run.cluster.machines().into_iter().filter_map(running);
    running.map(|(id, running)| (id, running.raft.data_metrics().borrow_watched().last_log)).collect()
}
