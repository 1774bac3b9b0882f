//! Schedules in which the disk of B is put back. A holds the writes that B forgets, and C lacks them if it
//! was down.

use std::time::Duration;

use aspen_membership::application::Decision;
use aspen_membership::lineage::testimony::Stage;
use madsim::time::sleep;

use super::super::fleet::{Fleet, JoinMethod};
use super::super::ledger::Ledger;
use super::super::{POLL_INTERVAL, linger, until};
use super::{Schedule, TELLING, has_stored_start, roll_back, shuffled, start_writers, wipe_diverged};
use crate::chance;
use crate::invariants::Invariants;
use crate::machine::{End, Past};
use crate::nemesis::membership::hand_over;
use crate::world::lock;

/// Time after which a node that only defers to a longer log has campaigned.
const OUTLASTS_DEFERRING: Duration = Duration::from_secs(40);

pub(super) async fn forget_writes(fleet: &Fleet, ledger: &Ledger, schedule: Schedule) {
    let [a, b, c] = shuffled(fleet);
    start_writers(&fleet.declared, ledger);
    sleep(chance::millis(0, 2_000)).await;
    if schedule != Schedule::AmongAll {
        c.crash();
    }
    let image = b.machine.image();
    if chance::happens(0.3) {
        b.restart();
    }
    ledger.write(&a, chance::between(1, 20)).await;
    sleep(chance::millis(0, chance::one_of(&[0, 3_000]))).await;
    roll_back(&b, &image, Past::RolledBack);
    if schedule == Schedule::Unproven {
        a.restart();
        until(|| a.machine.running().is_some()).await;
    }
    sleep(chance::millis(0, chance::one_of(&[0, 2_000]))).await;
    b.machine.start();
    if schedule == Schedule::WitnessLeaves {
        linger().await;
        a.crash();
        if chance::happens(0.5) {
            b.restart();
        }
        c.machine.start();
        linger().await;
        a.machine.start();
    } else {
        sleep(chance::millis(0, chance::one_of(&[0, 3_000]))).await;
        c.machine.start();
    }
}

/// The disk of A returns only errors when B asks, and A is down when C returns.
pub(super) async fn fail_witness(fleet: &Fleet, ledger: &Ledger) {
    let [a, b, c] = shuffled(fleet);
    c.crash();
    let image = b.machine.image();
    b.restart();
    ledger.write(&a, chance::between(1, 20)).await;
    until(|| has_stored_start(&a, &b)).await;
    sleep(TELLING).await;
    roll_back(&b, &image, Past::RolledBack);
    // A new process has none of its entries in memory.
    if chance::happens(0.7) {
        a.restart();
        until(|| a.machine.running().is_some()).await;
    }
    a.machine.tell("FAULT its disk returns only errors");
    a.machine.disk().cut_power();
    b.machine.start();
    until(|| b.machine.stage().is_some_and(|stage| stage != Stage::Asking)).await;
    sleep(TELLING).await;
    a.machine.end(End::PowerCut);
    c.machine.start();
    start_writers(&fleet.declared, ledger);
    linger().await;
    a.machine.start();
}

/// The leader resumes from a snapshot with memory, while the others run.
pub(super) async fn resume_leader(fleet: &Fleet, ledger: &Ledger) {
    sleep(TELLING).await;
    // The first leader was elected before the cluster had a version that tells histories apart. It must not
    // restart: its next hello would learn how far B has got, and that would bar B before any follower
    // compares hashes.
    let first = fleet.leader().await;
    let mut b = first.clone();
    while b.key == first.key {
        hand_over(&fleet.cluster).await;
        sleep(POLL_INTERVAL * 2).await;
        b = fleet.leader().await;
    }
    ledger.write(&b, chance::between(1, 20)).await;
    let image = b.machine.take_image_of_election();
    fleet.converge().await;
    roll_back(&b, &image, Past::RolledBack);
    start_writers(&fleet.declared, ledger);
    sleep(chance::millis(0, chance::one_of(&[0, 2_000]))).await;
    b.machine.resume_next();
    b.machine.start();
}

/// The disk is from before B or C got a new ID, and the leader may have purged its last entry.
pub(super) async fn return_to_earlier_members(fleet: &Fleet, ledger: &Ledger) {
    let [a, b, c] = shuffled(fleet);
    start_writers(&fleet.declared, ledger);
    let image = b.machine.image();
    chance::one_of(&[&b, &c]).start_empty(None);
    fleet.settle().await;
    ledger.write(&a, chance::one_of(&[1, 150])).await;
    lock(&fleet.rules).begin_incident(fleet.declared.len());
    roll_back(&b, &image, Past::RolledBack);
    b.machine.start();
}

/// The right disk follows a wrong snapshot, and must not be barred.
pub(super) async fn correct_a_mistake(fleet: &Fleet, ledger: &Ledger) {
    let [a, b, _] = shuffled(fleet);
    start_writers(&fleet.declared, ledger);
    let wrong = b.machine.image();
    ledger.write(&a, chance::between(1, 20)).await;
    sleep(TELLING).await;
    let right = b.unmount();
    roll_back(&b, &wrong, Past::RolledBack);
    b.machine.start();
    sleep(chance::millis(0, chance::one_of(&[300, 6_000]))).await;
    b.start_on(&right, Past::Intact);
}

pub(super) async fn return_to_one_voter(fleet: &mut Fleet, ledger: &Ledger) {
    let b = fleet.declared[0].clone();
    ledger.write(&b, chance::between(0, 5)).await;
    let image = b.machine.image();
    let added = fleet.grow(2).await;
    lock(&fleet.rules).begin_incident(fleet.declared.len());
    // Without a list it knows of no other node, and is found out only when one of them calls.
    let asks = fleet.join_method != JoinMethod::Tickets;
    start_writers(if asks { &fleet.declared } else { &added }, ledger);
    ledger.write(&b, chance::between(1, 20)).await;
    sleep(if asks { Duration::ZERO } else { TELLING }).await;
    // The members weigh no process of a removed node, so they have no proof against it.
    let is_removed = asks && chance::happens(0.5);
    if is_removed {
        fleet.remove(b.machine.id()).await;
    }
    roll_back(&b, &image, if asks { Past::RolledBack } else { Past::Stray });
    if chance::happens(0.5) {
        added.iter().for_each(|server| server.restart());
        until(|| added.iter().all(|server| server.machine.running().is_some())).await;
    }
    sleep(chance::millis(0, chance::one_of(&[0, 3_000]))).await;
    b.machine.start();
    if is_removed {
        sleep(OUTLASTS_DEFERRING).await;
        b.start_empty(Some(fleet.ticket().await));
    } else if !asks {
        // It may have committed the first entry of a new term before the others called.
        until(|| b.machine.decision() == Some(Decision::Diverged) || b.machine.is_observed()).await;
        if !b.machine.is_observed() {
            wipe_diverged(&b).await;
        }
    }
}

/// B is a sole voter again while the others are down, and its fork gets further than they are. Then A returns
/// alone.
pub(super) async fn hide_a_fork(fleet: &mut Fleet, ledger: &Ledger) {
    let b = fleet.declared[0].clone();
    let image = b.machine.image();
    let added = fleet.grow(2).await;
    lock(&fleet.rules).begin_incident(fleet.declared.len());
    ledger.write(&b, chance::between(1, 10)).await;
    sleep(TELLING).await;
    let end = fleet.cluster.views().into_iter().filter_map(|view| view.committed).max();
    let end = end.expect("writes were acknowledged");
    added.iter().for_each(|server| server.crash());
    roll_back(&b, &image, Past::Stray);
    let fork = Ledger::new(&fleet.cluster);
    while b.machine.view().and_then(|view| view.purged).is_none_or(|it| it <= end || it.index <= end.index) {
        if b.machine.view().is_none_or(|view| view.vote.leader_id().term <= end.leader_id.term) {
            b.restart();
        }
        fork.write(&b, 10).await;
    }
    lock(&fleet.rules).diverged = Some(b.key);
    added[0].machine.start();
    until(|| b.machine.stage().is_some_and(Stage::is_excluded)).await;
    linger().await;
    added[1].machine.start();
    wipe_diverged(&b).await;
}

/// B and C go on while A is down. B may win its term again, or resume as its leader, and so reuse log IDs.
pub(super) async fn fork(fleet: &Fleet, ledger: &Ledger) {
    let (cluster, [one, other, c]) = (&fleet.cluster, shuffled(fleet));
    ledger.write(&c, chance::between(1, 5)).await;
    sleep(chance::millis(1_000, 2_000)).await;
    fleet.declared.iter().for_each(|server| server.crash());
    let mut pair = [one, other].map(|server| (server.machine.image(), server));
    pair.iter().for_each(|(_, server)| server.machine.start());
    cluster.world().check_only(Invariants::none());
    let leader = fleet.leader().await;
    pair.sort_by_key(|(_, server)| server.key == leader.key);
    let ([(_, a), (mut image, b)], resumes) = (pair, chance::happens(0.3));
    if resumes {
        image = b.machine.take_image_of_election();
    }
    // A can testify against B only if it has stored the start that B forgets, and only until it hears C and
    // is outvoted.
    let testifies = !resumes && chance::happens(0.5);
    if testifies {
        cluster.world().count("late witnesses");
        until(|| has_stored_start(&a, &b)).await;
    }
    let lost = Ledger::new(cluster);
    lost.write(&b, chance::between(1, 4)).await;
    sleep(chance::millis(0, chance::one_of(&[0, 0, 2_000]))).await;
    a.crash();
    roll_back(&b, &image, Past::RolledBack);
    if resumes {
        b.machine.resume_next();
    }
    b.machine.start();
    until(|| b.machine.running().is_some()).await;
    c.machine.start();
    ledger.write(&c, chance::between(10, 30)).await;
    sleep(POLL_INTERVAL * 10).await;

    b.machine.set_past(Past::Outgrown);
    a.machine.set_past(Past::Abandoned);
    lock(&fleet.rules).released(a.machine.id());
    cluster.world().check_only(Invariants::of_one_history());
    start_writers(&fleet.declared, ledger);
    let links = [(a.machine.id(), c.machine.id()), (c.machine.id(), a.machine.id())];
    if testifies {
        links.into_iter().for_each(|(from, to)| cluster.network().weather().cut(from, to));
    }
    a.machine.start();
    let has_shown_writes = tokio::time::timeout(TELLING, until(|| lost.is_held_by(&a))).await.is_ok();
    lock(&fleet.rules).diverged = has_shown_writes.then_some(a.key);
    if testifies {
        sleep(TELLING).await;
        links.into_iter().for_each(|(from, to)| cluster.network().weather().mend(from, to));
    }
    linger().await;
    if has_shown_writes || a.machine.stage() == Some(Stage::Diverged) {
        cluster.world().count("diverged nodes wiped");
        wipe_diverged(&a).await;
    }
}
