//! What happens to the hosts. No incident destroys the data of a majority.

use std::sync::Arc;

use aspen_membership::application::{Cause, Held};
use aspen_model::PublicKey;
use madsim::rand::random;
use madsim::time::sleep;

use super::fleet::{Fleet, findings};
use super::host::Host;
use super::lists::{self, Late};
use super::rules::FREE_HEALINGS_COUNT;
use super::{linger, until};
use crate::chance;
use crate::machine::End;
use crate::network::CLIENTS;
use crate::world::lock;

/// A number of entries or terms that no run reaches.
const FAR_AHEAD: u64 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Incident {
    /// A minority of the hosts is wiped, corrupted or rolled back.
    DataLoss,
    /// A host is wiped whenever it has joined again.
    RepeatedWipes,
    /// A member takes a process for rolled back that the leader has accepted.
    Refusal,
    /// A host gets a new key. It keeps its data, or is wiped and has a ticket.
    NewKey,
    /// A host claims a committed entry that the cluster lacks, until the operator wipes it.
    Divergence,
    /// A copy of a host runs for a while.
    Clone,
    /// The operator removes a declared host, and admits it again later.
    Removal,
    /// A host that is in no list joins by ticket.
    Guest { has_list: bool },
    /// A host is off for a while.
    Silence,
    /// The lists swap a host, and reach one host late.
    Swap(Late),
    /// The lists change in any way.
    Lists,
}

impl Incident {
    /// The first incidents of consecutive seeds.
    pub const CYCLE: [Self; 20] = [
        Self::RepeatedWipes,
        Self::DataLoss,
        Self::DataLoss,
        Self::DataLoss,
        Self::Refusal,
        Self::NewKey,
        Self::Divergence,
        Self::Clone,
        Self::Removal,
        Self::Guest { has_list: true },
        Self::Guest { has_list: false },
        Self::Silence,
        Self::Swap(Late::Staying),
        Self::Swap(Late::Dropped),
        Self::Swap(Late::Added),
        Self::Lists,
        Self::Lists,
        Self::Lists,
        Self::Lists,
        Self::Lists,
    ];

    /// The incidents of one run. Repeated wipes stay alone, because each further healing doubles the backoff.
    pub fn choose(seed: u64) -> Vec<Self> {
        let first = Self::CYCLE[(seed % Self::CYCLE.len() as u64) as usize];
        match first {
            Self::RepeatedWipes => vec![first],
            Self::Guest { .. } => vec![first, chance::one_of(&[Self::Lists, Self::DataLoss])],
            _ if chance::happens(0.15) => vec![first, chance::one_of(&Self::CYCLE[1..])],
            _ => vec![first],
        }
    }

    /// Returns once the operator has nothing more to do.
    pub async fn provoke(self, fleet: &mut Fleet) {
        fleet.cluster.world().milestone(CLIENTS, format_args!("FAULT {self:?}"));
        fleet.cluster.world().count(format!("incident: {self:?}"));
        lock(&fleet.rules).begin_incident(fleet.declared.len());
        let host = chance::one_of(&fleet.wanted());
        let node = host.node().expect("the fleet has settled");
        match self {
            Self::DataLoss => {
                damage(&host).await;
                // The same host may lose its data at any stage of its healing.
                let next = if fleet.wanted().len() >= 5 { chance::one_of(&fleet.wanted()) } else { host };
                if chance::happens(0.5) {
                    sleep(chance::millis(0, 8_000)).await;
                    next.start_empty(None);
                }
            }
            Self::RepeatedWipes => {
                for _ in 0..=FREE_HEALINGS_COUNT {
                    until(|| host.member_id().is_some()).await;
                    host.start_empty(None);
                }
                until(|| findings(&fleet.cluster).iter().any(|it| it.code == "repeated_healing")).await;
            }
            Self::Refusal => {
                lock(&fleet.rules).released(node.id());
                node.running().expect("the fleet has settled").station.hellos().is_refused = true;
            }
            Self::NewKey => change_key(fleet).await,
            Self::Divergence => diverge(fleet, &host).await,
            Self::Clone => clone(fleet, &host).await,
            Self::Removal => remove_and_admit(fleet, &host).await,
            Self::Guest { has_list } => {
                let guest = fleet.new_host();
                if has_list {
                    guest.set_list(&fleet.list());
                }
                guest.start_empty(Some(fleet.ticket().await));
                fleet.guests.push(guest);
            }
            Self::Silence => {
                node.end(End::PowerCut);
                sleep(chance::millis(5_000, 15_000)).await;
                node.start();
            }
            Self::Swap(late) => lists::swap(fleet, late).await,
            Self::Lists => lists::change(fleet).await,
        }
    }
}

/// Wipes a host, corrupts its data, or rolls that back.
pub(super) async fn damage(host: &Arc<Host>) {
    let earlier = host.held().await;
    sleep(chance::millis(0, 2_000)).await;
    match chance::between(0, 3) {
        0 => host.start_empty(None),
        1 => host.start_on(Cause::RolledBack, earlier, None),
        _ => {
            let now = host.held().await;
            let readable = [now, Held { owner: None, ..now }, Held { committed: None, ..now }];
            host.start_on(Cause::Corrupt, chance::one_of(&readable), None);
        }
    }
}

async fn change_key(fleet: &mut Fleet) {
    let old = lists::take_any(&mut fleet.declared);
    let (new, held) = (fleet.host(old.number, PublicKey(random())), old.held().await);
    old.lose_data();
    fleet.declared.push(new.clone());
    new.set_list(&fleet.list());
    if chance::happens(0.3) {
        new.start_on(Cause::NewKey, held, None);
    } else {
        new.start_empty(Some(fleet.ticket().await));
        if chance::happens(0.5) {
            // Its name alone must be enough to replace the old member.
            until(|| held.owner.is_some_and(|(id, _)| !lock(&fleet.rules).is_member(id))).await;
        }
    }
    lists::deploy(&fleet.list(), fleet.wanted()).await;
}

async fn diverge(fleet: &Fleet, host: &Arc<Host>) {
    let mut held = host.held().await;
    let committed = held.committed.as_mut().expect("the fleet has settled");
    if chance::happens(0.5) {
        committed.index += FAR_AHEAD;
    } else {
        committed.leader_id.term += FAR_AHEAD;
    }
    lock(&fleet.rules).diverged = Some(host.key);
    host.start_on(chance::one_of(&[Cause::Corrupt, Cause::RolledBack]), held, None);
    linger().await;
    lock(&fleet.rules).diverged = None;
    host.start_empty(None);
}

async fn clone(fleet: &Fleet, host: &Host) {
    let copy = fleet.host(host.number, host.key);
    copy.set_list(&fleet.list());
    lock(&fleet.rules).cloned(host.key);
    match chance::happens(0.5) {
        true => copy.start_empty(None),
        false => copy.start_on(Cause::RolledBack, host.held().await, None),
    }
    linger().await;
    copy.lose_data();
}

async fn remove_and_admit(fleet: &Fleet, host: &Arc<Host>) {
    lock(&fleet.rules).barred = Some(host.key);
    fleet.remove(host.member_id().expect("the fleet has settled")).await;
    if chance::happens(0.5) {
        damage(host).await;
    }
    linger().await;
    let ticket = fleet.ticket().await;
    lock(&fleet.rules).barred = None;
    host.start_empty(Some(ticket));
}
