//! The disks of all followers are slow, which must not cost the leader its place.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;

use super::{liveness, partitions};
use crate::chance;
use crate::network::CLIENTS;
use crate::scenario::{Run, Scenario};
use crate::settings::Settings;
use crate::world::Violation;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "slow_disks",
    purpose: "syncs of up to two seconds on all followers, under which the leader stays",
    settings,
    script,
};

/// How long a sync of a follower takes.
const SYNC_TIME: (Duration, Duration) = (Duration::from_millis(700), Duration::from_secs(2));

/// Time for the cluster to serve before and after.
const SERVES_TIMEOUT: Duration = Duration::from_secs(40);

fn settings() -> Settings {
    Settings {
        voters: chance::one_of(&[3, 5]),
        faults: Vec::new(),
        has_real_timeouts: true,
        ..partitions::settings()
    }
}

fn script(run: Run) -> BoxFuture<'static, Result<(), Violation>> {
    async move {
        run.form().await?;
        let clients = run.start_clients();
        liveness::serves_everywhere(&run, SERVES_TIMEOUT).await?;
        let terms = |run: &Run| run.cluster.views().iter().map(|view| view.vote.leader_id().term).max();
        let (leader, term) = (run.cluster.leader(), terms(&run));
        run.cluster.world().milestone(CLIENTS, "the disks of all followers become slow");
        let machines = run.cluster.machines();
        let followers: Vec<_> = machines.iter().filter(|machine| Some(machine.id()) != leader).collect();
        for machine in &followers {
            machine.disk().set_sync_time(SYNC_TIME.0, SYNC_TIME.1);
        }
        madsim::time::sleep(chance::millis(10_000, 20_000)).await;
        let now = (run.cluster.leader(), terms(&run));
        if now != (leader, term) {
            let what = "a leader lost its place because the disks of its followers are slow";
            let (expected, found) = (format!("{leader:?} leads in {term:?}"), format!("{now:?}"));
            return Err(Violation::new("a slow disk is no lost majority", what, expected, found));
        }
        let (from, to) = run.cluster.settings().sync_ms;
        for machine in followers {
            machine.disk().set_sync_time(Duration::from_millis(from), Duration::from_millis(to));
        }
        run.finish(clients).await
    }
    .boxed()
}
