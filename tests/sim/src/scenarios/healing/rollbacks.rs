//! Disks that are put back to earlier moments, which the nodes' guards must notice.
//!
//! ```text
//! no acknowledged write is lost, if a member that holds it answers while the others ask    (`ledger`)
//! the members that take part have one history                                              (`Invariants::of_one_history`)
//! a node is never barred if its disk is intact, or once a majority has gone on with it     (`Past`)
//! no intact member moves its files, or is removed                                          (`rules`)
//! in the end, all hosts vote and serve, unless proofs bar a majority and a finding says so
//! ```

mod copies;
mod many_disks;
mod one_disk;

use std::sync::Arc;
use std::time::Duration;

use aspen_membership::application::Decision;
use aspen_model::ClusterVersion;
use aspen_store::testing::planted::Bug;
use futures::FutureExt;
use futures::future::BoxFuture;
use madsim::runtime::Handle;

use self::many_disks::Quorum;
use super::fleet::{Fleet, JoinMethod};
use super::ledger::Ledger;
use super::server::Server;
use super::{INCIDENT_TIMEOUT, linger, lists, rules, until, within_time};
use crate::chance;
use crate::invariants::{Invariants, state_machine_safety};
use crate::machine::{Corruption, Image, NEEDLESS_EXCLUSION, Past};
use crate::network::CLIENTS;
use crate::scenario::{Run, Scenario};
use crate::scenarios::liveness;
use crate::settings::Settings;
use crate::world::{Violation, lock};

pub(in crate::scenarios) const SCENARIO: Scenario =
    Scenario { name: "rollbacks", purpose: "disks that are put back to earlier moments", settings, script };

/// The number of schedules, which consecutive seeds take in turn.
pub(crate) const SCHEDULES_COUNT: u64 = Schedule::CYCLE.len() as u64;

/// Time in which members tell each other how far they have got, and collect vouchers.
const TELLING: Duration = Duration::from_secs(3);

/// The rule that an injected bug of this scenario breaks, and the first seed of the schedule that shows it.
pub(crate) fn rule_and_seed_for(bug: Bug) -> Option<(&'static str, u64)> {
    let (rule, schedule) = match bug {
        Bug::BarredNodeVotes => (state_machine_safety::NAME, Schedule::Refused),
        Bug::ProofLapses => ("liveness", Schedule::AmongAll),
        Bug::VotesWithoutAsking | Bug::SoleVoterIgnoresMembers => {
            (state_machine_safety::NAME, Schedule::SoleVoter)
        }
        Bug::LogIdIsIdentity => ("liveness", Schedule::Resumed),
        Bug::OutgrownNodeBarred => (NEEDLESS_EXCLUSION, Schedule::Fork),
        Bug::HealsIntoFork => (rules::REMOVAL_FIRST, Schedule::HiddenFork),
        Bug::ForeignRefusalCounts => (rules::SILENCE, Schedule::NoVolumes),
        Bug::CopiesOutvote => (NEEDLESS_EXCLUSION, Schedule::Drill),
        Bug::FailingWitnessIsSilent => (state_machine_safety::NAME, Schedule::WitnessFails),
        Bug::DivergenceLasts => ("liveness", Schedule::CurrentDisks),
        Bug::CopyReplacesOriginal => (rules::SILENCE, Schedule::Copies),
        Bug::BarredNodeAccuses => (NEEDLESS_EXCLUSION, Schedule::BarredCopy),
        _ => return None,
    };
    (0..).zip(Schedule::CYCLE).find(|(_, it)| *it == schedule).map(|(seed, _)| (rule, seed))
}

/// B is rolled back in most schedules. A holds the writes that B forgets, and C lacks them if it was down.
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
    /// B is the leader, and resumes from a snapshot with memory.
    Resumed,
    /// B returns to a time with other members.
    EarlierMembers,
    /// B gets its right disk back after a wrong snapshot.
    Mistake,
    /// B is a sole voter again while A and C are down, and purges its log before they return.
    HiddenFork,
    /// Copies of any members start while those run, and the originals then reboot.
    Copies,
    /// B and C are rolled back, and A may be too.
    Majority,
    /// All boot without their volumes, and get them back later.
    NoVolumes,
    /// A sole voter loses power while it adds members.
    Growing,
    /// Copies of a majority serve behind a firewall, which then opens.
    Drill,
    /// B and C serve from their backups for a while, and then get their current disks back.
    CurrentDisks,
    /// A runs when B returns, but its disk has failed.
    WitnessFails,
    /// A barred copy meets a drill that serves in a higher term, and still runs when the firewall opens.
    BarredCopy,
}

impl Schedule {
    const CYCLE: [Self; 18] = [
        Self::AmongAll,
        Self::Refused,
        Self::WitnessLeaves,
        Self::Unproven,
        Self::SoleVoter,
        Self::Fork,
        Self::Resumed,
        Self::EarlierMembers,
        Self::Mistake,
        Self::HiddenFork,
        Self::Copies,
        Self::Majority,
        Self::NoVolumes,
        Self::Growing,
        Self::Drill,
        Self::CurrentDisks,
        Self::WitnessFails,
        Self::BarredCopy,
    ];

    fn of_this_seed() -> Self {
        Self::CYCLE[(Handle::current().seed() % SCHEDULES_COUNT) as usize]
    }

    /// Machines that have joined by ticket form no cluster when they are empty.
    fn join_methods(self) -> &'static [JoinMethod] {
        if self == Self::NoVolumes { &[JoinMethod::Keys, JoinMethod::Names] } else { JoinMethod::ALL }
    }

    /// Versions below 5 cannot tell entries with the same log ID apart.
    fn versions(self) -> &'static [ClusterVersion] {
        const NEWEST: ClusterVersion = ClusterVersion::NEWEST;
        match self {
            Self::Fork | Self::Resumed | Self::Drill | Self::CurrentDisks | Self::BarredCopy => &[NEWEST],
            _ => &[NEWEST, ClusterVersion::FIFTH, ClusterVersion::FOURTH, ClusterVersion::THIRD],
        }
    }

    async fn play(self, fleet: &mut Fleet, ledger: &Ledger) -> Quorum {
        match self {
            Self::AmongAll | Self::Refused | Self::WitnessLeaves | Self::Unproven => {
                one_disk::forget_writes(fleet, ledger, self).await;
            }
            Self::SoleVoter => one_disk::return_to_one_voter(fleet, ledger).await,
            Self::Fork => one_disk::fork(fleet, ledger).await,
            Self::Resumed => one_disk::resume_leader(fleet, ledger).await,
            Self::EarlierMembers => one_disk::return_to_earlier_members(fleet, ledger).await,
            Self::Mistake => one_disk::correct_a_mistake(fleet, ledger).await,
            Self::HiddenFork => one_disk::hide_a_fork(fleet, ledger).await,
            Self::Copies => copies::run_beside_originals(fleet, ledger).await,
            Self::Drill => copies::run_drill(fleet, ledger).await,
            Self::BarredCopy => copies::run_drill_with_barred_copy(fleet, ledger).await,
            Self::CurrentDisks => copies::return_current_disks(fleet, ledger).await,
            Self::WitnessFails => one_disk::fail_witness(fleet, ledger).await,
            Self::Majority => return many_disks::roll_back_majority(fleet, ledger).await,
            Self::NoVolumes => many_disks::boot_without_volumes(fleet, ledger).await,
            Self::Growing => many_disks::cut_power_while_growing(fleet, ledger).await,
        }
        Quorum::Remains
    }
}

fn settings() -> Settings {
    let grows =
        matches!(Schedule::of_this_seed(), Schedule::SoleVoter | Schedule::HiddenFork | Schedule::Growing);
    let mut settings =
        Settings { voters: if grows { 1 } else { 3 }, faults: Vec::new(), ..super::settings() };
    if Schedule::of_this_seed() == Schedule::CurrentDisks {
        // A diverged node returns only while the leader's log has its last entry.
        (settings.log_kept, settings.lag_max) = (1_000, 2_000);
    }
    settings
}

fn script(run: Run) -> BoxFuture<'static, Result<(), Violation>> {
    async move {
        let (schedule, world) = (Schedule::of_this_seed(), run.cluster.world());
        world.count(format!("schedule: {schedule:?}"));
        world.check_only(Invariants::of_one_history());
        let (join_method, version) =
            (chance::one_of(schedule.join_methods()), chance::one_of(schedule.versions()));
        let (mut fleet, ledger) = (Fleet::new(&run.cluster, join_method, version), Ledger::new(&run.cluster));
        within_time(&run, "the declared cluster is not formed", fleet.form()).await?;
        world.milestone(CLIENTS, format_args!("FAULT {schedule:?}"));
        run.cluster.network().weather().reordering = chance::one_of(&[0.0, 0.2]);
        lock(&fleet.rules).begin_incident(fleet.declared.len());
        let healed = async {
            let quorum = schedule.play(&mut fleet, &ledger).await;
            linger().await;
            if quorum == Quorum::Remains {
                fleet.settle().await;
            }
            quorum
        };
        let failure = format!("the hosts do not all vote after {schedule:?}");
        if within_time(&run, &failure, healed).await? == Quorum::NeedsRecovery {
            world.count("recoveries advised");
            return Ok(());
        }
        liveness::serves_everywhere(&run, INCIDENT_TIMEOUT).await?;
        liveness::converges(&run, INCIDENT_TIMEOUT).await?;
        within_time(&run, "a member answers no read", ledger.check()).await?
    }
    .boxed()
}

/// The writers end with the run.
fn start_writers(servers: &[Arc<Server>], ledger: &Ledger) {
    for server in servers {
        tokio::spawn(ledger.clone().keep_writing(server.clone()));
    }
}

/// Its host may then crash at any step of its healing.
fn roll_back(server: &Server, image: &Image, past: Past) {
    lock(&server.rules).released(server.machine.id());
    server.machine.mount(image, past);
    server.machine.crash_between_actions(chance::between(0, 3));
}

/// Waits until a host says that it holds writes which its cluster lacks. It must keep them, also once a file
/// is corrupt.
async fn wipe_diverged(server: &Server) {
    until(|| server.machine.decision() == Some(Decision::Diverged)).await;
    if chance::happens(0.5) {
        server.start_corrupt(chance::one_of(&[Corruption::State, Corruption::Log, Corruption::Metadata]));
    }
    linger().await;
    lock(&server.rules).diverged = None;
    server.machine.tell("is wiped by its operator");
    server.start_empty(None);
}

fn shuffled(fleet: &Fleet) -> [Arc<Server>; 3] {
    let mut servers = fleet.declared.clone();
    [(); 3].map(|()| lists::take_any(&mut servers))
}

/// Whether a witness has the running process of another host on its disk.
fn has_stored_start(witness: &Server, other: &Server) -> bool {
    let stored = witness.machine.running().map(|it| it.metadata.processes()).unwrap_or_default();
    let boot = other.machine.running().map(|it| it.metadata.boots()[0]);
    stored.iter().any(|(_, process)| Some(process.boot) == boot)
}
