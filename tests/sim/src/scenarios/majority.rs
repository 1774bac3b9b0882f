//! Progress while faults last.
//!
//! Random faults accompany one [`Incident`], and all of them become permanent at its worst moment. Only a
//! majority of the voters is healed, and it must serve without an operator. Then all machines are healed.
//! Once the doctor calls the cluster safe, it must survive the loss of any voter. At the end, no membership
//! change may be half done.

mod doctor;
mod incident;
mod survivors;

use std::collections::BTreeSet;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use aspen_model::NodeId;
use aspen_raft::consensus::start::{ELECTION_LAN_TIMEOUT_MS, HEARTBEAT_LAN_INTERVAL_MS};
use futures::FutureExt;
use futures::future::BoxFuture;
use madsim::runtime::Handle;

use self::incident::Incident;
use self::survivors::Survivors;
use super::{liveness, mixed};
use crate::chance;
use crate::machine::End;
use crate::nemesis::{self, Fault};
use crate::network::CLIENTS;
use crate::scenario::{Run, Scenario};
use crate::settings::Settings;
use crate::world::Violation;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "majority",
    purpose: "faults that stay, under which a healed majority serves",
    settings,
    script,
};

/// Faults that may become permanent at any moment.
const FAULTS: &[Fault] = &[
    Fault::Crash,
    Fault::LeaderCrash,
    Fault::PowerCut,
    Fault::Blackout,
    Fault::Pause,
    Fault::DiskStall,
    Fault::Partition,
    Fault::Isolation,
    Fault::OneWayCut,
    Fault::Loss,
    Fault::Reordering,
    Fault::DelaySpike,
    Fault::SlowNode,
    Fault::HandOver,
    Fault::Snapshot,
];

/// Time for each step. An election and the first write after it take six syncs.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Writes that must succeed, because a leader may take one just before it falls.
const WRITES_COUNT: usize = 3;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

fn settings() -> Settings {
    // With all kinds of faults in each run, a restart would cure most stuck states before they are noticed.
    let share = chance::one_of(&[0.0, 0.2, 1.0]);
    Settings {
        voters: chance::one_of(&[2, 3, 3, 3, 4, 5]),
        clients: 2,
        think_ms: (100, 600),
        faults: FAULTS.iter().copied().filter(|_| chance::happens(share)).collect(),
        fault_every_ms: (300, 2_500),
        heartbeat_ms: HEARTBEAT_LAN_INTERVAL_MS,
        election_ms: ELECTION_LAN_TIMEOUT_MS,
        has_real_timeouts: true,
        snapshot_every: 15,
        checkpoint_ms: 2_000,
        ..mixed::settings()
    }
}

fn script(run: Run) -> BoxFuture<'static, Result<(), Violation>> {
    async move {
        run.form_newest().await?;
        let clients = run.start_clients();
        let (incident, old) = (Incident::choose(&run.cluster), chance::one_of(&run.cluster.machines()).id());
        let may_leave = matches!(incident, Incident::Removal | Incident::Replacement).then_some(old);
        serve_under_lasting_faults(&run, incident, old).await?;
        survive_what_the_doctor_promises(&run).await?;
        let is_complete =
            || run.cluster.settled().is_some_and(|it| it.get_joint_config()[..] == [run.cluster.members()]);
        within_time(&run, "a membership change stays half done", until(is_complete)).await?;
        let mut stay = (1..=run.cluster.settings().voters).map(NodeId).filter(|id| Some(*id) != may_leave);
        assert!(stay.all(|id| run.cluster.voters().contains(&id)), "only {may_leave:?} was to leave");
        run.finish(clients).await
    }
    .boxed()
}

async fn serve_under_lasting_faults(run: &Run, incident: Incident, old: NodeId) -> Result<(), Violation> {
    let cluster = &run.cluster;
    // Faults end in tasks of this node, so they stay when it is killed.
    let faults = Handle::current().create_node().name("nemesis").build();
    faults.spawn(nemesis::torment(cluster.clone(), Default::default()));
    madsim::time::sleep(chance::millis(300, 4_000)).await;
    let dead = incident.provoke(cluster, old).await;
    Handle::current().kill(faults.id());

    let mut survivors = Survivors::heal(cluster, dead, incident.sync_ms(cluster));
    let nodes = survivors.nodes.clone();
    tokio::select! {
        biased;
        served = serve(run, &nodes, "a healed majority does not serve while the other faults last") => served,
        never = survivors.keep_majority() => match never {},
    }
}

async fn survive_what_the_doctor_promises(run: &Run) -> Result<(), Violation> {
    let cluster = &run.cluster;
    cluster.world().milestone(CLIENTS, "all machines are healed");
    cluster.machines().iter().for_each(|machine| machine.set_sync_ms(cluster.settings().sync_ms));
    run.calm_down(&AtomicUsize::new(0)).await?;
    within_time(run, "the doctor never calls the healed cluster safe", until(|| doctor::calls_safe(cluster)))
        .await?;

    let mut voters = cluster.voters();
    let lost = chance::one_of(&Vec::from_iter(voters.clone()));
    voters.remove(&lost);
    let machine = cluster.machine(lost).expect("this scenario destroys no machine");
    machine.end(End::PowerCut);
    serve(run, &voters, "the loss of one voter stops a cluster that the doctor called safe").await?;
    machine.start();
    Ok(())
}

async fn serve(run: &Run, nodes: &BTreeSet<NodeId>, failure: &str) -> Result<(), Violation> {
    let writes = async {
        for _ in 0..WRITES_COUNT {
            liveness::serves_somewhere(run, nodes).await;
        }
    };
    within_time(run, failure, writes).await
}

async fn within_time(run: &Run, failure: &str, step: impl Future<Output = ()>) -> Result<(), Violation> {
    tokio::time::timeout(STEP_TIMEOUT, step).await.map_err(|_| {
        let expected = format!("progress within {} s", STEP_TIMEOUT.as_secs());
        Violation::new("liveness", failure, expected, liveness::standing(run))
    })
}

async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        madsim::time::sleep(POLL_INTERVAL).await;
    }
}
