//! What happens to the hosts. No incident destroys the data of a majority.

use aspen_model::{ClusterVersion, NodeId};
use madsim::time::sleep;

use super::fleet::{Fleet, JoinMethod, findings};
use super::lists::{self, Late};
use super::rules::FREE_HEALINGS_COUNT;
use super::server::Server;
use super::{linger, until};
use crate::chance;
use crate::machine::{Corruption, End, Past};
use crate::network::CLIENTS;
use crate::world::lock;

/// A number of entries or terms that no run reaches.
const FAR_AHEAD: u64 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Incident {
    /// A minority of the hosts is wiped or corrupted.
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
    /// A host boots without its volume, and gets that back at any stage of its healing.
    Volume,
    /// A wiped host has too little disk space for a while.
    SmallDisk,
    /// Two hosts exchange their names, and one of them is then installed again with a new key.
    SwappedNames,
    /// A host is off for a while.
    Silence,
    /// The lists swap a host, and reach one host late.
    Swap(Late),
    /// The lists change in any way.
    Lists,
}

impl Incident {
    /// The first incidents of consecutive seeds.
    pub const CYCLE: [Self; 23] = [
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
        Self::Volume,
        Self::SmallDisk,
        Self::SwappedNames,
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
            _ if chance::happens(0.15) => {
                let mut others = Self::CYCLE[1..].to_vec();
                others.retain(|other| other.join_methods().contains(&first.join_methods()[0]));
                vec![first, chance::one_of(&others)]
            }
            _ => vec![first],
        }
    }

    /// The clusters that it can happen to. The rules follow only lists of keys through their changes.
    pub fn join_methods(self) -> &'static [JoinMethod] {
        match self {
            Self::SwappedNames => &[JoinMethod::Names],
            Self::NewKey => &[JoinMethod::Keys, JoinMethod::Names],
            Self::Guest { .. } | Self::Swap(_) | Self::Lists => &[JoinMethod::Keys],
            _ => JoinMethod::ALL,
        }
    }

    /// The oldest cluster version that copes with it. Lists and backoffs need the records of version 4.
    pub fn oldest_version(self) -> ClusterVersion {
        match self {
            Self::DataLoss | Self::Volume | Self::SmallDisk | Self::Silence => ClusterVersion::THIRD,
            _ => ClusterVersion::FOURTH,
        }
    }

    /// Returns once the operator has nothing more to do.
    pub async fn provoke(self, fleet: &mut Fleet) {
        fleet.cluster.world().milestone(CLIENTS, format_args!("FAULT {self:?}"));
        fleet.cluster.world().count(format!("incident: {self:?}"));
        lock(&fleet.rules).begin_incident(fleet.declared.len());
        let host = chance::one_of(&fleet.wanted());
        let node = host.machine.clone();
        match self {
            Self::DataLoss => {
                damage(&host);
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
                until(|| node.running().is_some()).await;
                node.running().expect("it runs").station.hellos().refused_by.insert(NodeId(u64::MAX));
            }
            Self::NewKey => change_key(fleet).await,
            Self::Divergence => diverge(fleet, &host).await,
            Self::Clone => clone(fleet, &host).await,
            Self::Removal => remove_and_admit(fleet, &host).await,
            Self::Guest { has_list } => {
                let guest = fleet.new_server();
                if has_list {
                    guest.set_list(&fleet.list());
                }
                guest.start_empty(Some(fleet.ticket().await));
                fleet.guests.push(guest);
            }
            Self::Volume => {
                let volume = host.unmount();
                host.start_empty(None);
                sleep(chance::millis(0, 10_000)).await;
                host.start_on(&volume, Past::Intact);
            }
            Self::SmallDisk => {
                lock(&fleet.rules).small = Some(host.key);
                node.set_free_bytes(Some(chance::one_of(&[0, 512 * 1024])));
                host.start_empty(None);
                until(|| host.member_id().is_some()).await;
                linger().await;
                lock(&fleet.rules).small = None;
                node.set_free_bytes(None);
            }
            Self::SwappedNames => swap_names(fleet).await,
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

/// Wipes a host, or corrupts one of its files.
pub(super) fn damage(host: &Server) {
    match chance::happens(0.5) {
        true => host.start_empty(None),
        false => {
            host.start_corrupt(chance::one_of(&[Corruption::State, Corruption::Log, Corruption::Metadata]))
        }
    }
}

async fn change_key(fleet: &mut Fleet) {
    let old = lists::take_any(&mut fleet.declared);
    let (old_id, volume) = (old.machine.id(), old.unmount());
    old.lose_data();
    old.stop();
    let new = fleet.successor(old.number, old.name());
    fleet.declared.push(new.clone());
    new.set_list(&fleet.list());
    if fleet.join_method == JoinMethod::Names {
        return new.start_empty(None);
    }
    if chance::happens(0.3) {
        new.start_on(&volume, Past::Stray);
    } else {
        new.start_empty(Some(fleet.ticket().await));
        if chance::happens(0.5) {
            // Its name alone must be enough to replace the old member.
            until(|| !lock(&fleet.rules).is_member(old_id)).await;
        }
    }
    lists::deploy(&fleet.list(), fleet.wanted()).await;
}

async fn swap_names(fleet: &mut Fleet) {
    let (old, other) = (lists::take_any(&mut fleet.declared), chance::one_of(&fleet.declared));
    let names = [old.name(), other.name()];
    for (host, name) in [&other, &old].into_iter().zip(&names) {
        host.configure(|config| config.name.clone_from(name));
        fleet.cluster.network().point(name, host.machine.address());
        host.restart();
    }
    let has_followed = |host: &Server| {
        let keys = host.machine.running().map(|node| node.metadata.roster().keys).unwrap_or_default();
        [other.key, old.key].iter().zip(&names).all(|(key, name)| keys.get(name) == Some(key))
    };
    until(|| fleet.declared.iter().all(|host| has_followed(host))).await;
    old.lose_data();
    old.stop();
    let new = fleet.successor(old.number, old.name());
    fleet.declared.push(new.clone());
    new.set_list(&fleet.list());
    new.start_empty(None);
}

async fn diverge(fleet: &Fleet, host: &Server) {
    let committed = || host.machine.view()?.committed;
    until(|| committed().is_some()).await;
    let mut claimed = committed().expect("it has just had one");
    if chance::happens(0.5) {
        claimed.index += FAR_AHEAD;
    } else {
        claimed.leader_id.term += FAR_AHEAD;
    }
    lock(&fleet.rules).diverged = Some(host.key);
    host.start_corrupt(Corruption::Claims(claimed));
    linger().await;
    lock(&fleet.rules).diverged = None;
    host.start_empty(None);
}

async fn clone(fleet: &Fleet, host: &Server) {
    let copy = fleet.copy_of(host);
    lock(&fleet.rules).cloned(host.key);
    copy.machine.mount(&host.machine.image(), Past::Stray);
    damage(&copy);
    linger().await;
    copy.lose_data();
    copy.stop();
}

async fn remove_and_admit(fleet: &Fleet, host: &Server) {
    lock(&fleet.rules).barred = Some(host.key);
    fleet.remove(host.member_id().expect("the fleet has settled")).await;
    if chance::happens(0.5) {
        damage(host);
    }
    linger().await;
    let ticket = fleet.ticket().await;
    lock(&fleet.rules).barred = None;
    host.start_empty(Some(ticket));
}
