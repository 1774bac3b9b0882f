//! All machines of a run, and looking at them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_model::{ClusterError, KeyRange, MembershipChange, NodeId};
use aspen_raft::backend::ClusterController;
use aspen_store::types::StoredMembership;
use madsim::runtime::Handle;

use crate::invariants::{Event, View};
use crate::machine::{End, Host, Machine, Site, peer};
use crate::network::{Address, Network, Weather};
use crate::settings::Settings;
use crate::world::{World, lock};

/// Looks between two readings of all states.
const LOOKS_PER_DIGEST: u64 = 12;

/// Time for the cluster to be formed.
const FORMING_TIMEOUT: Duration = Duration::from_secs(30);

/// See the module. Clones share it.
#[derive(Clone)]
pub struct Cluster(Arc<Inner>);

struct Inner {
    site: Site,
    machines: Mutex<BTreeMap<Address, Arc<Machine>>>,
    changing: tokio::sync::Mutex<()>,
}

impl Cluster {
    /// A cluster without machines.
    pub fn new(world: World, settings: Arc<Settings>) -> Self {
        let network = Network::new(world.clone(), settings.link_timeouts());
        *network.weather() = Weather::fair(settings.delay_ms);
        let warden = Handle::current().create_node().name("warden").build();
        let (machines, changing) = (Mutex::default(), tokio::sync::Mutex::default());
        Self(Arc::new(Inner { site: Site { world, network, settings, warden }, machines, changing }))
    }

    /// What all parts of the run share.
    pub fn world(&self) -> &World {
        &self.0.site.world
    }

    /// The network between the machines.
    pub fn network(&self) -> &Network {
        &self.0.site.network
    }

    /// What the run is made of.
    pub fn settings(&self) -> &Settings {
        &self.0.site.settings
    }

    /// The machines that stand for a node ID, in the order of the IDs.
    pub fn machines(&self) -> Vec<Arc<Machine>> {
        let (addresses, machines) = (self.world().register().addresses(), lock(&self.0.machines));
        addresses.iter().map(|address| machines[address].clone()).collect()
    }

    /// The machine that stands for an ID.
    pub fn machine(&self, id: NodeId) -> Option<Arc<Machine>> {
        let address = self.world().register().address_of(id)?;
        lock(&self.0.machines).get(&address).cloned()
    }

    /// Adds a machine under the next id and starts it. It knows all others.
    pub fn add_machine(&self) -> Arc<Machine> {
        let id = lock(&self.0.machines).len() as u64 + 1;
        let machine =
            self.add(Machine::with_id(&self.0.site, NodeId(id), (1..id).map(NodeId).map(peer).collect()));
        machine.start();
        machine
    }

    /// Adds the machine of a host, which is off. It finds its ID and its cluster by itself.
    pub fn add_host(&self, host: Arc<Host>) -> Arc<Machine> {
        self.add(Machine::of_host(&self.0.site, host))
    }

    fn add(&self, machine: Arc<Machine>) -> Arc<Machine> {
        lock(&self.0.machines).insert(machine.address(), machine.clone());
        self.0.site.warden.spawn(machine.clone().supervise());
        machine
    }

    /// Begins to show the machines to the invariants.
    pub fn begin_watching(&self) {
        let watched = self.clone();
        self.0.site.warden.spawn(async move { watched.watch().await });
    }

    /// Forms the cluster of the settings' size, with any machines that were added before, and begins to look
    /// at it.
    ///
    /// # Errors
    /// If it does not come into being in time.
    pub async fn form(&self) -> Result<(), String> {
        self.begin_watching();
        let mut machines = self.machines();
        machines.extend((machines.len() as u64..self.0.site.settings.voters).map(|_| self.add_machine()));
        let formed = async {
            let first = self.until_up(&machines[0]).await;
            first.init().await.map_err(|error| error.to_string())?;
            for machine in &machines[1..] {
                self.until_up(machine).await;
                first.add_learner(machine.peer()).await.map_err(|error| error.to_string())?;
            }
            let voters = machines.iter().map(|machine| machine.id()).collect();
            let change = MembershipChange { voters: Some(voters), ..MembershipChange::default() };
            first.change_membership(change).await.map_err(|error| error.to_string())
        };
        match tokio::time::timeout(FORMING_TIMEOUT, formed).await {
            Ok(formed) => formed.map(drop),
            Err(_) => Err(format!("not formed within {} ms", FORMING_TIMEOUT.as_millis())),
        }
    }

    async fn until_up(&self, machine: &Machine) -> Arc<dyn ClusterController> {
        loop {
            if let Some(running) = machine.running() {
                return running.cluster;
            }
            madsim::time::sleep(self.settings().check_interval()).await;
        }
    }

    /// Changes the membership through some node that is up, within a bound.
    ///
    /// # Errors
    /// What the cluster answers, or that no node is up or answers.
    pub async fn reconfigure(
        &self,
        through: NodeId,
        bound: Duration,
        join: Option<NodeId>,
        change: MembershipChange,
    ) -> Result<(), String> {
        let running =
            self.machine(through).and_then(|machine| machine.running()).ok_or("the node is down")?;
        let cluster = running.cluster;
        let join = join.and_then(|id| self.machine(id)).map(|machine| machine.peer());
        // On the node, so that it ends with it.
        let task = running.station.address.node().spawn(async move {
            if let Some(peer) = join {
                cluster.add_learner(peer).await?;
            }
            if change == MembershipChange::default() {
                return Ok::<(), ClusterError>(());
            }
            cluster.change_membership(change).await.map(drop)
        });
        match tokio::time::timeout(bound, task).await {
            Ok(Ok(answer)) => answer.map_err(|error| error.to_string()),
            Ok(Err(_)) => Err("the node died".to_owned()),
            Err(_) => Err(format!("no answer within {} ms", bound.as_millis())),
        }
    }

    /// All running nodes as they are right now.
    pub fn views(&self) -> Vec<View> {
        self.machines().iter().filter_map(|machine| machine.view()).collect()
    }

    /// The node that leads under the highest vote.
    pub fn leader(&self) -> Option<NodeId> {
        let views = self.views();
        let leaders = views.iter().filter(|view| view.leads);
        leaders.max_by_key(|view| (view.vote.leader_id().term, view.node)).map(|view| view.node)
    }

    /// The highest index that some running node knows to be committed.
    pub fn committed_index(&self) -> Option<u64> {
        self.views().iter().filter_map(|view| Some(view.committed?.index)).max()
    }

    /// The voters of the newest membership that some running node knows to be committed.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.settled().map(|settled| settled.voter_ids().collect()).unwrap_or_default()
    }

    /// All members of that membership.
    pub fn members(&self) -> BTreeSet<NodeId> {
        let settled = self.settled();
        settled.map(|settled| settled.nodes().map(|(id, _)| *id).collect()).unwrap_or_default()
    }

    /// The newest membership that some running node knows to be committed.
    pub fn settled(&self) -> Option<Arc<StoredMembership>> {
        let views = self.views().into_iter();
        views.map(|view| view.settled).max_by_key(|settled| *settled.log_id())
    }

    /// The right to change the membership: one fault at a time has it.
    pub fn try_change(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        self.0.changing.try_lock().ok()
    }

    /// Shows all nodes to the invariants now.
    pub fn look(&self) {
        self.0.site.world.saw(&Event::Looked(&self.views()));
        if self.settings().is_guarded {
            lock(&self.0.machines).values().for_each(|machine| machine.check_stage());
        }
    }

    /// Shows the invariants the states of all nodes now.
    pub fn read_states(&self) {
        for machine in self.machines() {
            let Some(running) = machine.running() else { continue };
            // A disk that fails ends the process by other ways.
            if let Ok(digest) = running.reader.digest() {
                self.0.site.world.saw(&Event::Digested { node: machine.id(), digest: &digest });
            }
            if let Ok((_, all)) = running.reader.read(&KeyRange::all().into()) {
                self.0.site.world.saw(&Event::LeasesRead {
                    node: machine.id(),
                    applied: running.reader.applied_index(),
                    leases: &running.reader.leases().unrevoked(),
                    keys: &all.kvs,
                });
            }
        }
    }

    async fn watch(&self) {
        for look in 1..=u64::MAX {
            madsim::time::sleep(self.settings().check_interval()).await;
            self.look();
            if look % LOOKS_PER_DIGEST == 0 {
                self.read_states();
            }
        }
    }

    /// Ends everything, so that nothing is left in memory.
    pub fn close(&self) {
        for machine in lock(&self.0.machines).values() {
            machine.end(End::Kill);
        }
        Handle::current().kill(self.0.site.warden.id());
        self.0.site.network.close();
    }
}
