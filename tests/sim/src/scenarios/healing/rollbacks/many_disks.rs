//! Schedules in which several disks are put back or missing, and one in which a power cut looks like a
//! rollback.

use aspen_membership::lineage::findings::TOO_MANY_ROLLED_BACK;
use aspen_membership::lineage::testimony::Stage;
use madsim::time::sleep;

use super::super::fleet::Fleet;
use super::super::ledger::Ledger;
use super::super::{linger, lists, until};
use super::{roll_back, shuffled, start_writers};
use crate::chance;
use crate::invariants::View;
use crate::machine::{End, Past};
use crate::world::Violation;

/// Whether a schedule has left enough members to serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quorum {
    Remains,
    NeedsRecovery,
}

/// B and C are put back to different moments. A keeps its disk, or has one that holds all acknowledged
/// writes, and answers.
pub(super) async fn roll_back_majority(fleet: &Fleet, ledger: &Ledger) -> Quorum {
    let ([a, b, c], mut images) = (shuffled(fleet), Vec::new());
    for server in [&b, &c] {
        images.push((server, server.machine.image()));
        ledger.write(&a, chance::between(0, 10)).await;
        sleep(chance::millis(0, 2_000)).await;
    }
    fleet.converge().await;
    let (newest, committed) = (a.machine.image(), fleet.cluster.committed_index());
    images.iter().for_each(|(server, image)| roll_back(server, image, Past::RolledBack));
    if chance::happens(0.5) {
        roll_back(&a, &newest, Past::RolledBack);
        a.machine.start();
        until(|| a.machine.running().is_some()).await;
    }
    start_writers(&fleet.declared, ledger);
    for server in [&b, &c] {
        sleep(chance::millis(0, chance::one_of(&[0, 2_000]))).await;
        server.machine.start();
    }
    linger().await;
    if fleet.declared.iter().filter(|it| it.machine.stage().is_some_and(Stage::is_excluded)).count() < 2 {
        return Quorum::Remains;
    }
    let advice = || {
        let findings = a.machine.running()?.services.replica.findings.all();
        findings.into_iter().find(|finding| finding.code == TOO_MANY_ROLLED_BACK)
    };
    until(|| advice().is_some()).await;
    let action = advice().map(|finding| finding.action).unwrap_or_default();
    let is_named = |view: &View| action.contains(&format!("`aspen-node recover` on node {},", view.node));
    if !fleet.cluster.views().iter().any(|view| is_named(view) && view.flushed >= committed) {
        let (what, expected) =
            ("the advice would lose writes", format!("a node with the entries up to {committed:?}"));
        fleet.cluster.world().broken(Violation::new(
            "rollbacks: the newest data is recovered",
            what,
            expected,
            action,
        ));
    }
    Quorum::NeedsRecovery
}

/// All machines boot without their volumes, and form an empty cluster. Then the volumes return, one after the
/// other.
pub(super) async fn boot_without_volumes(fleet: &Fleet, ledger: &Ledger) {
    ledger.write(&fleet.declared[0], chance::between(1, 10)).await;
    let mut volumes = Vec::from_iter(fleet.declared.iter().map(|server| (server, server.unmount())));
    for server in &fleet.declared {
        server.machine.wipe();
        server.machine.start();
    }
    let empty = Ledger::new(&fleet.cluster);
    for server in &fleet.declared {
        empty.write(server, chance::between(1, 10)).await;
    }
    while !volumes.is_empty() {
        let (server, volume) = lists::take_any(&mut volumes);
        server.machine.mount(&volume, Past::Intact);
        server.machine.start();
        sleep(chance::millis(0, chance::one_of(&[0, 10_000]))).await;
    }
}

/// A sole voter loses power while it adds members, which may hold its signature of an entry that it has lost.
pub(super) async fn cut_power_while_growing(fleet: &mut Fleet, ledger: &Ledger) {
    let (first, world) = (fleet.declared[0].clone(), fleet.cluster.world().clone());
    start_writers(&fleet.declared, ledger);
    let cuts = tokio::spawn(async move {
        for _ in 0..chance::between(1, 4) {
            world.next_membership().await;
            first.machine.set_sync_ms((0, chance::one_of(&[1, 2_000])));
            sleep(chance::millis(0, chance::one_of(&[5, 2_000]))).await;
            first.machine.end(End::PowerCut);
            first.machine.set_sync_ms((0, 1));
            first.machine.start();
        }
    });
    fleet.grow(2).await;
    linger().await;
    cuts.abort();
}
