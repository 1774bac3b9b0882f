//! Disks that are put back to earlier moments, which the nodes' guards must notice.
//!
//! ```text
//! no acknowledged write is lost, if a member that holds it answers while the others ask    (`ledger`)
//! the members that take part have one history                                              (`Invariants::of_one_history`)
//! a node is never barred if its disk is intact, or once a majority has gone on with it     (`Past`)
//! in the end, all hosts vote and serve
//! ```

use std::sync::Arc;
use std::time::Duration;

use aspen_membership::history::testimony::Stage;
use aspen_store::testing::planted::Bug;
use futures::FutureExt;
use futures::future::BoxFuture;
use madsim::runtime::Handle;
use madsim::time::sleep;

use super::fleet::Fleet;
use super::host::Host;
use super::ledger::Ledger;
use super::{INCIDENT_TIMEOUT, POLL_INTERVAL, linger, lists, until, within_time};
use crate::chance;
use crate::invariants::Invariants;
use crate::machine::{End, Image, Machine, Past};
use crate::network::CLIENTS;
use crate::scenario::{Run, Scenario};
use crate::scenarios::liveness;
use crate::settings::Settings;
use crate::world::{Violation, lock};

pub(in crate::scenarios) const SCENARIO: Scenario =
    Scenario { name: "rollbacks", purpose: "disks that are put back to earlier moments", settings, script };

/// The injected bugs that this scenario looks for.
pub(crate) const BUGS: &[Bug] = &[
    Bug::BarredNodeVotes,
    Bug::ProofLapses,
    Bug::VotesWithoutAsking,
    Bug::SoleVoterIgnoresMembers,
    Bug::LogIdIsIdentity,
    Bug::OutgrownNodeBarred,
];

/// Time after which a node that only defers to a longer log has campaigned.
const OUTLASTS_DEFERRING: Duration = Duration::from_secs(40);

/// B is rolled back in each schedule. A holds the writes that B forgets, and C lacks them if it was down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Schedule {
    /// All run.
    AmongAll,
    /// A runs when B returns, and C returns a moment later.
    Refused,
    /// A runs when B returns, but is down when C returns.
    WitnessLeaves,
    /// A has restarted, and may have no proof.
    Unproven,
    /// B returns to the time when it was the only voter. An operator may have removed it since.
    SoleVoter,
    /// B and C go on while A is down, which excuses the loss. B may win its term again, and reuse log IDs.
    Fork,
}

impl Schedule {
    const CYCLE: [Self; 6] =
        [Self::AmongAll, Self::Refused, Self::WitnessLeaves, Self::Unproven, Self::SoleVoter, Self::Fork];

    fn of_this_seed() -> Self {
        Self::CYCLE[(Handle::current().seed() % Self::CYCLE.len() as u64) as usize]
    }
}

fn settings() -> Settings {
    let voters = if Schedule::of_this_seed() == Schedule::SoleVoter { 1 } else { 3 };
    Settings { voters, faults: Vec::new(), is_guarded: true, ..super::settings() }
}

fn script(run: Run) -> BoxFuture<'static, Result<(), Violation>> {
    async move {
        let (schedule, world) = (Schedule::of_this_seed(), run.cluster.world());
        world.count(format!("schedule: {schedule:?}"));
        world.check_only(Invariants::of_one_history());
        let (mut fleet, ledger) = (Fleet::new(&run.cluster), Ledger::new(&run.cluster));
        within_time(&run, "the declared cluster is not formed", fleet.form()).await?;
        world.milestone(CLIENTS, format_args!("FAULT {schedule:?}"));
        run.cluster.network().weather().reordering = chance::one_of(&[0.0, 0.2]);
        lock(&fleet.rules).begin_incident(fleet.declared.len());
        let healed = async {
            match schedule {
                Schedule::SoleVoter => return_to_one_voter(&mut fleet, &ledger).await,
                Schedule::Fork => fork(&fleet, &ledger).await,
                _ => forget_writes(&fleet, &ledger, schedule).await,
            }
            linger().await;
            fleet.settle().await;
        };
        within_time(&run, &format!("the hosts do not all vote after {schedule:?}"), healed).await?;
        liveness::serves_everywhere(&run, INCIDENT_TIMEOUT).await?;
        liveness::converges(&run, INCIDENT_TIMEOUT).await?;
        let mut checked = Ok(());
        within_time(&run, "a member answers no read", async { checked = ledger.check().await }).await?;
        checked
    }
    .boxed()
}

async fn forget_writes(fleet: &Fleet, ledger: &Ledger, schedule: Schedule) {
    let [a, b, c] = shuffled(fleet);
    start_writers(fleet, ledger);
    sleep(chance::millis(0, 2_000)).await;
    if schedule != Schedule::AmongAll {
        stop(&c);
    }
    let image = node(&b).image();
    if chance::happens(0.3) {
        restart(&b);
    }
    ledger.write(&a, chance::between(1, 20)).await;
    sleep(chance::millis(0, chance::one_of(&[0, 3_000]))).await;
    roll_back(fleet, &b, &image);
    if schedule == Schedule::Unproven {
        restart(&a);
        until(|| node(&a).running().is_some()).await;
    }
    sleep(chance::millis(0, chance::one_of(&[0, 2_000]))).await;
    node(&b).start();
    if schedule == Schedule::WitnessLeaves {
        linger().await;
        stop(&a);
        if chance::happens(0.5) {
            restart(&b);
        }
        node(&c).start();
        linger().await;
        node(&a).start();
    } else {
        sleep(chance::millis(0, chance::one_of(&[0, 3_000]))).await;
        node(&c).start();
    }
}

async fn return_to_one_voter(fleet: &mut Fleet, ledger: &Ledger) {
    let b = fleet.declared[0].clone();
    ledger.write(&b, chance::between(0, 5)).await;
    let image = node(&b).image();
    let added = [fleet.new_host(), fleet.new_host()];
    fleet.declared.extend(added.clone());
    fleet.declared.iter().for_each(|host| host.set_list(&fleet.list()));
    added.iter().for_each(|host| host.start_empty(None));
    fleet.settle().await;
    lock(&fleet.rules).begin_incident(fleet.declared.len());
    start_writers(fleet, ledger);
    ledger.write(&b, chance::between(1, 20)).await;
    // The members weigh no process of a removed node, so they have no proof against it.
    let is_removed = chance::happens(0.5);
    if is_removed {
        fleet.remove(node(&b).id()).await;
    }
    roll_back(fleet, &b, &image);
    if chance::happens(0.5) {
        added.iter().for_each(|host| restart(host));
        until(|| added.iter().all(|host| node(host).running().is_some())).await;
    }
    sleep(chance::millis(0, chance::one_of(&[0, 3_000]))).await;
    node(&b).start();
    if is_removed {
        sleep(OUTLASTS_DEFERRING).await;
        b.start_empty(Some(fleet.ticket().await));
    }
}

async fn fork(fleet: &Fleet, ledger: &Ledger) {
    let (cluster, [one, other, c]) = (&fleet.cluster, shuffled(fleet));
    ledger.write(&c, chance::between(1, 5)).await;
    sleep(chance::millis(1_000, 2_000)).await;
    fleet.declared.iter().for_each(|host| stop(host));
    let mut pair = [one, other].map(|host| (node(&host).image(), host));
    pair.iter().for_each(|(_, host)| node(host).start());
    cluster.world().check_only(Invariants::none());
    until(|| cluster.leader().is_some()).await;
    pair.sort_by_key(|(_, host)| cluster.leader() == Some(node(host).id()));
    let [(_, a), (image, b)] = pair;
    Ledger::new(cluster).write(&b, chance::between(1, 4)).await;
    sleep(chance::millis(0, chance::one_of(&[0, 0, 2_000]))).await;
    stop(&a);
    roll_back(fleet, &b, &image);
    node(&b).start();
    node(&c).start();
    ledger.write(&c, chance::between(10, 30)).await;
    sleep(POLL_INTERVAL * 10).await;

    let late = node(&a);
    node(&b).set_past(Past::Outgrown);
    late.set_past(Past::Abandoned);
    lock(&fleet.rules).released(late.id());
    cluster.world().check_only(Invariants::of_one_history());
    start_writers(fleet, ledger);
    late.start();
    linger().await;
    if late.stage() == Some(Stage::Diverged) {
        cluster.world().count("diverged nodes wiped");
        a.start_empty(None);
    }
}

/// The writers end with the run.
fn start_writers(fleet: &Fleet, ledger: &Ledger) {
    for host in &fleet.declared {
        tokio::spawn(ledger.clone().keep_writing(host.clone()));
    }
}

fn roll_back(fleet: &Fleet, host: &Host, image: &Image) {
    lock(&fleet.rules).released(node(host).id());
    node(host).roll_back(image);
}

fn shuffled(fleet: &Fleet) -> [Arc<Host>; 3] {
    let mut hosts = fleet.declared.clone();
    [(); 3].map(|()| lists::take_any(&mut hosts))
}

fn node(host: &Host) -> Arc<Machine> {
    host.node().expect("a host has a node until it is wiped")
}

fn stop(host: &Host) {
    node(host).end(chance::one_of(&[End::Kill, End::PowerCut]));
}

fn restart(host: &Host) {
    stop(host);
    node(host).start();
}
