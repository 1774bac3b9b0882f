//! Schedules in which machines are restored from backups although their current disks still exist.
//!
//! ```text
//! no original is removed for a copy                                             (`rules`)
//! no original is barred, and none that stays in touch with its cluster stops    (`Past`)
//! in the end, all originals vote and serve under their IDs
//! ```

use std::sync::Arc;
use std::time::Duration;

use aspen_membership::application::Decision;
use aspen_membership::lineage::testimony::Stage;
use madsim::time::sleep;

use super::super::fleet::Fleet;
use super::super::ledger::Ledger;
use super::super::server::Server;
use super::super::{linger, until};
use super::{TELLING, has_stored_start, shuffled, start_writers};
use crate::chance;
use crate::machine::{Corruption, Past};

/// Time for which a machine is down when it reboots. The leader takes it for silent well before that.
const REBOOT: Duration = Duration::from_secs(9);

/// Copies of any members start beside their originals, which then reboot. The copies of an idle cluster are
/// not behind.
pub(super) async fn run_beside_originals(fleet: &Fleet, ledger: &Ledger) {
    let originals = &shuffled(fleet)[..chance::between(1, 3) as usize];
    sleep(TELLING).await;
    let copies = copies_of(fleet, originals);
    if chance::happens(0.7) {
        start_writers(&fleet.declared, ledger);
        ledger.write(&originals[0], chance::between(1, 20)).await;
        sleep(chance::millis(0, chance::one_of(&[0, 3_000]))).await;
    }
    for copy in &copies {
        if chance::happens(0.2) {
            copy.machine.corrupt(chance::one_of(&[Corruption::State, Corruption::Log, Corruption::Metadata]));
        }
        copy.machine.start();
    }
    linger().await;
    for (original, copy) in originals.iter().zip(&copies).take(2) {
        original.crash();
        if chance::happens(0.5) {
            copy.restart();
        }
        sleep(REBOOT).await;
        original.machine.start();
        ledger.write(original, 1).await;
    }
    copies.iter().for_each(|copy| copy.stop());
}

/// Copies of a majority serve behind a firewall, which then opens. Either side may have the longer log or the
/// later term.
pub(super) async fn run_drill(fleet: &Fleet, ledger: &Ledger) {
    let (network, originals) = (fleet.cluster.network(), shuffled(fleet));
    let copies = copies_of(fleet, &originals[..chance::one_of(&[2, 3, 3])]);
    ledger.write(&originals[0], chance::between(1, 20)).await;
    network.close_firewall(copies.iter().map(|copy| copy.machine.address()).collect());
    copies.iter().for_each(|copy| copy.machine.start());
    let drill = Ledger::new(&fleet.cluster);
    for _ in 0..2 {
        if chance::happens(0.4) {
            chance::one_of(&originals).restart();
        }
        drill.write(&copies[0], chance::one_of(&[1, 20])).await;
    }
    for original in &originals {
        ledger.write(original, 1).await;
    }
    sleep(TELLING).await;
    network.open_firewall();
    if chance::happens(0.5) {
        start_writers(&originals, ledger);
    }
    if chance::happens(0.5) {
        start_writers(&copies, &drill);
    }
    if chance::happens(0.5) {
        let rebooting = chance::one_of(&originals);
        rebooting.crash();
        sleep(chance::one_of(&[Duration::ZERO, REBOOT])).await;
        rebooting.machine.start();
        ledger.write(&rebooting, 1).await;
    } else {
        linger().await;
    }
    for copy in &copies {
        copy.stop();
        sleep(chance::millis(0, 6_000)).await;
    }
}

/// The copy of A is barred, and the copies of B and C serve behind a firewall, in a higher term than their
/// originals. The barred copy meets those two, and still runs when the firewall opens.
pub(super) async fn run_drill_with_barred_copy(fleet: &Fleet, ledger: &Ledger) {
    let (network, originals) = (fleet.cluster.network(), shuffled(fleet));
    sleep(TELLING).await;
    let copies = match chance::happens(0.6) {
        true => copies_with_one_refused(fleet, ledger, &originals).await,
        false => copies_with_one_older(fleet, &originals).await,
    };
    let (barred, serving) = copies.split_first().expect("each original has a copy");
    network.close_firewall(copies.iter().map(|copy| copy.machine.address()).collect());
    for original in &originals {
        ledger.write(original, chance::between(1, 10)).await;
    }
    let term = |server: &Arc<Server>| server.machine.view().map(|view| view.vote.leader_id().term);
    let drill = Ledger::new(&fleet.cluster);
    while term(&serving[0]) <= originals.iter().filter_map(term).max() {
        serving.iter().for_each(|copy| copy.restart());
        drill.write(&serving[0], chance::one_of(&[1, 20])).await;
    }
    barred.machine.start();
    until(|| barred.machine.stage() == Some(Stage::Barred)).await;
    linger().await;
    if chance::happens(0.3) {
        barred.restart();
    }
    network.open_firewall();
    // The barred copy finds an original once the copy with the same key is gone.
    for copy in serving {
        sleep(chance::millis(0, chance::one_of(&[0, 6_000]))).await;
        copy.stop();
    }
    linger().await;
    barred.stop();
}

/// Copies of which the first has booted beside its original, and is marked as refused. The copy of an idle
/// cluster is not behind.
async fn copies_with_one_refused(
    fleet: &Fleet,
    ledger: &Ledger,
    originals: &[Arc<Server>],
) -> Vec<Arc<Server>> {
    let copies = copies_of(fleet, originals);
    if chance::happens(0.7) {
        ledger.write(&originals[0], chance::between(1, 20)).await;
        sleep(TELLING).await;
    }
    copies[0].machine.start();
    until(|| copies[0].machine.decision() == Some(Decision::Copy)).await;
    sleep(TELLING).await;
    copies[0].crash();
    copies
}

/// Copies of which the first lacks a start that the others have witnessed, so that they bar it.
async fn copies_with_one_older(fleet: &Fleet, originals: &[Arc<Server>]) -> Vec<Arc<Server>> {
    let (first, witnesses) = originals.split_at(1);
    let older = copies_of(fleet, first);
    // It would otherwise get a new ID from the drill, and no longer be barred when the firewall opens.
    older[0].configure(|config| config.forbids_healing = true);
    first[0].restart();
    until(|| witnesses.iter().all(|witness| has_stored_start(witness, &first[0]))).await;
    [older, copies_of(fleet, witnesses)].concat()
}

/// B and C serve from their backups until A has stopped as diverged. Then they get their current disks back.
pub(super) async fn return_current_disks(fleet: &Fleet, ledger: &Ledger) {
    let [a, b, c] = shuffled(fleet);
    let restored = [b, c].map(|server| (server.machine.image(), server));
    ledger.write(&a, chance::between(1, 10)).await;
    sleep(TELLING).await;
    a.crash();
    let current = restored.map(|(backup, server)| {
        let current = server.unmount();
        server.machine.mount(&backup, Past::Stray);
        server.machine.start();
        (current, server)
    });
    Ledger::new(&fleet.cluster).write(&current[0].1, chance::between(1, 20)).await;
    sleep(TELLING).await;
    a.machine.set_past(Past::Abandoned);
    a.machine.start();
    until(|| a.machine.stage() == Some(Stage::Diverged) && a.machine.decision() == Some(Decision::Diverged))
        .await;
    if chance::happens(0.5) {
        a.restart();
    }
    a.machine.crash_between_actions(chance::between(0, 4));
    current.iter().for_each(|(disk, server)| server.machine.mount(disk, Past::Intact));
    for (_, server) in &current {
        server.machine.start();
        sleep(chance::millis(0, chance::one_of(&[0, 5_000]))).await;
    }
    ledger.write(&a, 1).await;
}

/// Hosts that are off, and have copies of the disks of these hosts.
fn copies_of(fleet: &Fleet, originals: &[Arc<Server>]) -> Vec<Arc<Server>> {
    let copy = |original: &Arc<Server>| {
        let copy = fleet.copy_of(original);
        copy.machine.mount(&original.machine.image(), Past::Stray);
        copy
    };
    originals.iter().map(copy).collect()
}
