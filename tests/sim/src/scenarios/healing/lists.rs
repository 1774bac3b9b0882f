//! Lists that grow, swap a host or shrink. They reach the hosts in any order, and may be reverted halfway.

use std::sync::Arc;

use madsim::time::sleep;

use super::fleet::Fleet;
use super::incident::damage;
use super::server::{List, Server};
use super::{linger, until};
use crate::chance;
use crate::machine::End;

/// The host that a swap reaches last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Late {
    Staying,
    Dropped,
    Added,
}

/// Swaps one host for a new one. The swap may be undone once it is complete, so that the old host returns
/// with its data.
pub(super) async fn swap(fleet: &mut Fleet, late: Late) {
    let (before, mut early) = (fleet.declared.clone(), fleet.wanted());
    let (old, new) = (take_any(&mut fleet.declared), fleet.new_server());
    let last = match late {
        Late::Staying => chance::one_of(&fleet.declared),
        Late::Dropped => old.clone(),
        Late::Added => new.clone(),
    };
    fleet.declared.push(new.clone());
    fleet.dropped = vec![old];
    early.retain(|host| host.key != last.key);
    deploy(&fleet.list(), early).await;
    if late == Late::Added {
        linger().await;
    }
    new.set_list(&fleet.list());
    new.start_empty(None);
    until(|| new.member_id().is_some()).await;
    if late != Late::Added {
        if late == Late::Staying {
            // Before its promotion, it is then silent while one list lacks it.
            sleep(chance::millis(1_000, 2_000)).await;
            new.machine.end(End::PowerCut);
        }
        linger().await;
        new.machine.start();
        last.set_list(&fleet.list());
    }
    if chance::happens(0.3) {
        fleet.settle().await;
        (fleet.declared, fleet.dropped) = (before, vec![new.clone()]);
        deploy(&fleet.list(), [fleet.wanted(), vec![new]].concat()).await;
    }
}

/// Changes the list to another one of three to five hosts.
pub(super) async fn change(fleet: &mut Fleet) {
    let (before, mut waiting) = (fleet.declared.clone(), fleet.wanted());
    let (more, fewer) = chance::one_of(&match before.len() {
        3 => [(1, 1), (1, 1), (1, 0), (2, 0)],
        4 => [(1, 1), (1, 0), (0, 1), (0, 1)],
        _ => [(1, 1), (2, 2), (0, 1), (0, 2)],
    });
    fleet.cluster.world().count(format!("lists: {more} added, {fewer} dropped"));
    fleet.dropped = (0..fewer).map(|_| take_any(&mut fleet.declared)).collect();
    let staying = chance::one_of(&fleet.declared);
    let added: Vec<_> = (0..more).map(|_| fleet.new_server()).collect();
    fleet.declared.extend(added.clone());
    waiting.extend(added.clone());

    let (is_reverted, has_damage) = (chance::happens(0.3), chance::happens(0.2));
    // A voter without a list abstains, so the majority for a removal may need the dropped hosts.
    let may_stop = !has_damage && fleet.guests.iter().all(|guest| guest.has_list());
    let late: Vec<_> = (0..chance::one_of(&[0, 1, 1, 1, 2])).map(|_| take_any(&mut waiting)).collect();
    let reach = |fleet: &Fleet, host: &Arc<Server>, may_stop: bool| {
        let is_among = |hosts: &[Arc<Server>]| hosts.iter().any(|it| it.key == host.key);
        if is_among(&fleet.dropped) && may_stop && chance::happens(0.5) {
            host.stop();
        } else if host.has_list() {
            host.set_list(&fleet.list());
        } else if is_among(&fleet.declared) {
            host.set_list(&fleet.list());
            host.start_empty(None);
        }
    };
    in_any_order(waiting, |host| reach(fleet, host, may_stop && !is_reverted)).await;
    if has_damage {
        damage(&staying);
    }
    if is_reverted {
        sleep(chance::millis(0, 7_000)).await;
        fleet.cluster.world().count("lists: reverted");
        fleet.withdrawn.extend(added.iter().map(|host| host.key));
        (fleet.declared, fleet.dropped) = (before, added.clone());
        in_any_order([fleet.wanted(), added].concat(), |host| reach(fleet, host, may_stop)).await;
    } else if !late.is_empty() {
        linger().await;
        in_any_order(late, |host| reach(fleet, host, may_stop)).await;
    }
}

/// Gives a list to those of the hosts that have one.
pub(super) async fn deploy(list: &List, mut hosts: Vec<Arc<Server>>) {
    hosts.retain(|host| host.has_list());
    in_any_order(hosts, |host| host.set_list(list)).await;
}

async fn in_any_order(mut hosts: Vec<Arc<Server>>, act: impl Fn(&Arc<Server>)) {
    while !hosts.is_empty() {
        act(&take_any(&mut hosts));
        sleep(chance::millis(0, 1_000)).await;
    }
}

pub(super) fn take_any<T>(all: &mut Vec<T>) -> T {
    all.remove(chance::one_of(&Vec::from_iter(0..all.len())))
}
