//! The reconciler, with machines that lose their data and lists that change.
//!
//! A run has one or two incidents. Random faults accompany most of them, and leaders die while they change
//! the membership. The [`rules`] hold throughout. After each incident, the voters must be exactly the
//! machines that the operator wants.

mod fleet;
mod incident;
mod ledger;
mod lists;
pub(crate) mod rollbacks;
mod rules;
mod server;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use aspen_model::ClusterVersion;
use aspen_store::testing::planted::Bug;
use futures::FutureExt;
use futures::future::BoxFuture;
use madsim::runtime::Handle;
use madsim::time::sleep;

use self::fleet::{Fleet, JoinMethod};
use self::incident::Incident;
use self::lists::Late;
use super::{liveness, mixed};
use crate::chance;
use crate::cluster::Cluster;
use crate::nemesis::{self, Fault};
use crate::scenario::{Run, Scenario};
use crate::settings::Settings;
use crate::world::Violation;

pub(super) const SCENARIO: Scenario =
    Scenario { name: "healing", purpose: "wipes, corruption, clones and changing lists", settings, script };

/// Faults of which the rules can tell whom they silence.
const FAULTS: &[Fault] = &[
    Fault::Crash,
    Fault::LeaderCrash,
    Fault::PowerCut,
    Fault::Pause,
    Fault::Partition,
    Fault::Partition,
    Fault::Isolation,
    Fault::OneWayCut,
    Fault::Reordering,
    Fault::HandOver,
];

/// Time for an incident and the recovery from it, with several backoffs and membership changes that time out.
const INCIDENT_TIMEOUT: Duration = Duration::from_secs(150);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The seeds of the second cycle of incidents, which have three voters and no random faults.
const PLAIN_SEEDS: Range<u64> = Incident::CYCLE.len() as u64..2 * Incident::CYCLE.len() as u64;

/// The rule that an injected bug of the reconciler breaks, and the seed that shows it.
pub(crate) fn rule_and_seed_for(bug: Bug) -> Option<(&'static str, u64)> {
    let (rule, incident) = match bug {
        Bug::OldIdAssignedAgain => (rules::NEW_ID, Incident::RepeatedWipes),
        Bug::AdmittedBeforeRemoval => (rules::REMOVAL_FIRST, Incident::Refusal),
        Bug::DivergedNodeHeals => (rules::DIVERGED, Incident::Divergence),
        Bug::CloneReplacesMember => (rules::CLONE, Incident::Clone),
        Bug::HealingWithoutBackoff => (rules::BACKOFF, Incident::RepeatedWipes),
        Bug::RemovedKeyReturns => (rules::BARRED, Incident::Removal),
        Bug::SilenceRemoves => (rules::SILENCE, Incident::Silence),
        Bug::UndeclaredMemberDropped => (rules::UNDECLARED, Incident::Guest { has_list: true }),
        Bug::OneListRemoves => (rules::ALL_LISTS, Incident::Swap(Late::Staying)),
        Bug::RunningMemberDropped => (rules::CONSENT, Incident::Swap(Late::Dropped)),
        Bug::RemovedBeforeSuccessor => (rules::TOLERANCE, Incident::Swap(Late::Added)),
        Bug::PromotedWithoutData => (rules::PROMOTION, Incident::SmallDisk),
        _ => return None,
    };
    PLAIN_SEEDS.zip(Incident::CYCLE).find(|(_, first)| *first == incident).map(|(seed, _)| (rule, seed))
}

fn settings() -> Settings {
    let is_plain = PLAIN_SEEDS.contains(&Handle::current().seed());
    Settings {
        voters: if is_plain { 3 } else { chance::one_of(&[3, 3, 3, 3, 4, 5]) },
        clients: 2,
        think_ms: (200, 1_200),
        // The rules are strictest where no fault explains a member's silence.
        faults: if !is_plain && chance::happens(0.85) { FAULTS.to_vec() } else { Vec::new() },
        fault_every_ms: (300, 4_000),
        heartbeat_ms: 200,
        election_ms: (600, 1_200),
        has_real_timeouts: true,
        is_guarded: true,
        checkpoint_ms: 2_000,
        ..mixed::settings()
    }
}

fn script(run: Run) -> BoxFuture<'static, Result<(), Violation>> {
    async move {
        let incidents = Incident::choose(Handle::current().seed());
        let mut fleet = fleet_for(&run, &incidents);
        within_time(&run, "the declared cluster is not formed", fleet.form()).await?;
        let clients = run.start_clients();
        for incident in incidents {
            let under_way = Arc::new(AtomicUsize::new(0));
            let faults = tokio::spawn(disturb(run.cluster.clone(), under_way.clone()));
            let healed = async {
                incident.provoke(&mut fleet).await;
                fleet.settle().await;
            };
            within_time(&run, &format!("the voters are not the declared ones after {incident:?}"), healed)
                .await?;
            faults.abort();
            run.calm_down(&under_way).await?;
            within_time(&run, "the voters do not stay the declared ones", fleet.rest()).await?;
        }
        run.finish(clients).await
    }
    .boxed()
}

/// Hosts that can go through these incidents. Those of a plain seed have the first such form, and the newest
/// version.
fn fleet_for(run: &Run, incidents: &[Incident]) -> Fleet {
    let mut join_methods = JoinMethod::ALL.to_vec();
    join_methods
        .retain(|join_method| incidents.iter().all(|incident| incident.join_methods().contains(join_method)));
    let newest = ClusterVersion::NEWEST;
    if PLAIN_SEEDS.contains(&Handle::current().seed()) {
        return Fleet::new(&run.cluster, join_methods[0], newest);
    }
    let oldest = incidents.iter().map(|incident| incident.oldest_version()).max().unwrap_or(newest);
    let version = chance::one_of(&[newest, ClusterVersion::FIFTH, ClusterVersion::FOURTH, oldest]);
    Fleet::new(&run.cluster, chance::one_of(&join_methods), version)
}

/// Injects random faults for a while, and kills a few leaders that have just logged a membership.
async fn disturb(cluster: Cluster, under_way: Arc<AtomicUsize>) {
    if cluster.settings().faults.is_empty() {
        return;
    }
    let time = Duration::from_millis(cluster.settings().faulty_ms);
    let random = tokio::time::timeout(time, nemesis::torment(cluster.clone(), under_way.clone()));
    let aimed = async {
        for _ in 0..chance::between(0, 3) {
            for _ in 0..chance::between(1, 5) {
                cluster.world().next_membership().await;
            }
            sleep(chance::millis(0, 3 * cluster.settings().delay_ms.1)).await;
            cluster.world().count("leaders killed in a step");
            nemesis::inject(&cluster, Fault::LeaderCrash, &under_way);
        }
    };
    futures::future::join(random.map(drop), aimed).await;
}

async fn within_time<T>(run: &Run, failure: &str, step: impl Future<Output = T>) -> Result<T, Violation> {
    tokio::time::timeout(INCIDENT_TIMEOUT, step).await.map_err(|_| {
        let findings = fleet::findings(&run.cluster).into_iter().map(|finding| finding.message);
        let found = format!("{}; {:?}", liveness::standing(run), Vec::from_iter(findings));
        Violation::new(
            "liveness",
            failure,
            format!("progress within {} s", INCIDENT_TIMEOUT.as_secs()),
            found,
        )
    })
}

async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Lets a state last for long enough that a wrong step would be taken.
async fn linger() {
    sleep(chance::millis(6_000, 8_000)).await;
}
