//! One simulated machine: a disk that outlives its processes, and the processes, one after the other.
//!
//! A machine is given its node ID, or is a [`Host`] that finds one by itself. When its process stops, it is
//! started again, as systemd does it.

mod entry;
mod host;
mod past;
mod process;

use std::fmt::Display;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_membership::application::Decision;
use aspen_membership::lineage::testimony::Stage;
use aspen_model::{NodeId, NodeInfo, Peer, PublicKey};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::state::ConsensusState;
use aspen_service::Services;
use aspen_service::members::RaftCluster;
use aspen_store::files::disk::SimulatedDisk;
use aspen_store::files::durability::watermarks::Watermarks;
use aspen_store::metadata::Metadata;
use aspen_store::metadata::rollback::DurablePosition;
use aspen_store::state::StateReader;
use aspen_store::wal::DiskLogReader;
use madsim::runtime::{Handle, NodeHandle};
use openraft::async_runtime::WatchReceiver;

pub use self::host::{Config, Host};
pub use self::past::{Corruption, Image, NEEDLESS_EXCLUSION, Past};
use crate::chance;
use crate::invariants::{Event, View};
use crate::network::{Address, CLIENTS, Network, Station};
use crate::settings::Settings;
use crate::world::{Violation, World, lock};

const DATA_DIR: &str = "/data";

/// Share of a driver's actions before which its process ends, while it has crashes left.
const CRASH_PROBABILITY: f64 = 0.2;

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It is killed; the disk keeps all that was written.
    Kill,
    /// Its machine loses power, and what was not synced may be gone.
    PowerCut,
}

/// What all machines share.
#[derive(Clone)]
pub struct Site {
    /// The run.
    pub world: World,
    /// The network between them.
    pub network: Network,
    /// What the run is made of.
    pub settings: Arc<Settings>,
    /// What looks after the machines belongs to none of them.
    pub warden: NodeHandle,
}

/// See the module.
pub struct Machine {
    address: Address,
    key: PublicKey,
    host: Option<Arc<Host>>,
    site: Site,
    disk: Mutex<SimulatedDisk>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The node ID of the current process, or of the last one that had any.
    id: NodeId,
    /// Number of the current process, or of the last one.
    life: u64,
    /// How often it was told to end. A restart that was due before then is void.
    ends_count: u64,
    /// Whether it shall run.
    is_on: bool,
    is_paused: bool,
    /// It will never run again.
    is_gone: bool,
    /// Faults under way of the disk, which may end the process.
    disk_faults: u32,
    /// How often its process may still end between two actions of its driver.
    crashes_left: u64,
    /// The peers and the past members of the last process. A host has them on its disk instead.
    known: (Vec<Peer>, Vec<PublicKey>),
    /// How far the last process was on disk, as it would have told the others.
    reached: DurablePosition,
    past: Past,
    corruption: Option<Corruption>,
    /// The free space that its disk reports, if that is small.
    free_bytes: Option<u64>,
    /// Whether the next process continues the one whose disk it has.
    resumes: bool,
    /// The disk of a host at the moment at which it last won an election.
    elected: Option<Image>,
    /// The stage of its guard at the last look.
    stage: Option<Stage>,
    /// The last answer to an application for its data directory.
    decision: Option<Decision>,
    running: Option<Running>,
}

/// A running process.
#[derive(Clone)]
pub struct Running {
    /// Which one.
    pub life: u64,
    /// Its end of the network.
    pub station: Arc<Station>,
    pub raft: RaftHandle,
    /// Operations on the cluster.
    pub cluster: Arc<RaftCluster>,
    pub services: Services,
    /// Its state.
    pub reader: StateReader,
    /// What its data directory knows about itself.
    pub metadata: Metadata,
    consensus: Arc<ConsensusState>,
    watermarks: Arc<Watermarks>,
    log: DiskLogReader,
}

impl Machine {
    /// A machine with an empty disk, which does not run yet and knows other nodes.
    pub fn with_id(site: &Site, id: NodeId, known: Vec<Peer>) -> Arc<Self> {
        let state = State { id, known: (known, Vec::new()), ..State::default() };
        let machine = Self::new(site, peer(id).info.public_key, None, state);
        site.world.register().give(id, machine.address);
        machine
    }

    /// The machine of a host, with an empty disk. It does not run yet.
    pub fn of_host(site: &Site, host: Arc<Host>) -> Arc<Self> {
        assert!(site.settings.is_guarded, "a host always has a guard");
        Self::new(site, host.key, Some(host), State { id: CLIENTS, ..State::default() })
    }

    fn new(site: &Site, key: PublicKey, host: Option<Arc<Host>>, state: State) -> Arc<Self> {
        let (address, disk) = (site.network.add_machine(key), Mutex::new(empty_disk(&site.settings)));
        Arc::new(Self { address, key, host, site: site.clone(), disk, state: Mutex::new(state) })
    }

    /// Its node ID. A host has that of its last node.
    pub fn id(&self) -> NodeId {
        lock(&self.state).id
    }

    /// Where it is.
    pub fn address(&self) -> Address {
        self.address
    }

    /// Its settings, if it is a host.
    pub fn host(&self) -> Option<&Arc<Host>> {
        self.host.as_ref()
    }

    pub fn disk(&self) -> SimulatedDisk {
        lock(&self.disk).clone()
    }

    /// How others know it.
    pub fn peer(&self) -> Peer {
        self.peer_as(self.id())
    }

    /// How others know it under an ID.
    pub fn peer_as(&self, node_id: NodeId) -> Peer {
        Peer { node_id, info: NodeInfo { public_key: self.key, ..NodeInfo::default() } }
    }

    /// The last answer to an application for its data directory.
    pub fn decision(&self) -> Option<Decision> {
        lock(&self.state).decision.clone()
    }

    /// Its process, if it has come up.
    pub fn running(&self) -> Option<Running> {
        lock(&self.state).running.clone()
    }

    /// Runs a task in its process, with which it ends. Returns nothing if the process is down or dies.
    pub async fn in_process<F>(&self, task: impl FnOnce(Running) -> F) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.address.node().spawn(task(self.running()?)).await.ok()
    }

    /// Sets the bounds of the time that a sync takes, in milliseconds.
    pub fn set_sync_ms(&self, (from, to): (u64, u64)) {
        self.disk().set_sync_time(millis(from), millis(to));
    }

    /// Whether a process runs or starts.
    pub fn is_on(&self) -> bool {
        lock(&self.state).is_on
    }

    /// Whether it stands still.
    pub fn is_paused(&self) -> bool {
        lock(&self.state).is_paused
    }

    /// Whether it will never run again.
    pub fn is_gone(&self) -> bool {
        lock(&self.state).is_gone
    }

    /// From now on a process may end because of its disk.
    pub fn begin_disk_fault(&self) {
        lock(&self.state).disk_faults += 1;
    }

    /// A fault of the disk is over, and a new process runs or will.
    pub fn end_disk_fault(&self) {
        lock(&self.state).disk_faults -= 1;
    }

    /// Starts a process.
    pub fn start(self: &Arc<Self>) {
        let life = {
            let mut state = lock(&self.state);
            if state.is_on || state.is_gone {
                return;
            }
            state.is_on = true;
            state.life = self.site.world.next_life();
            state.life
        };
        self.tell(format_args!("starts process {life}"));
        self.disk().restore_power();
        Handle::current().restart(self.address.node().id());
        let machine = self.clone();
        self.address.node().spawn(async move {
            if let Err(error) = machine.clone().run(life).await {
                machine.stopped(life, &format!("{error:#}")).await;
            }
        });
    }

    /// Ends the process at once.
    pub fn end(&self, end: End) {
        let running = {
            let mut state = lock(&self.state);
            state.ends_count += 1;
            if !state.is_on {
                return;
            }
            (state.is_on, state.is_paused) = (false, false);
            state.running.take()
        };
        self.tell(format_args!("ends: {end:?}"));
        if let Some(running) = &running {
            lock(&self.state).reached = running.log.reached();
        }
        // Before the tasks are dropped: what they would still write must not count.
        match end {
            End::Kill => self.disk().kill_process(),
            End::PowerCut => self.disk().cut_power(),
        }
        if let Some(Running { station, watermarks, .. }) = running {
            let known = station.book.known().clone();
            lock(&self.state).known = (known.to_store(), known.past_members().to_vec());
            let (flushed, durable) = (watermarks.flushed(), watermarks.checkpointed());
            station.world.saw(&Event::Ended { node: station.id, flushed, durable });
        }
        self.site.network.disconnect_station(self.address);
        let (handle, node) = (Handle::current(), self.address.node().id());
        handle.resume(node);
        handle.kill(node);
    }

    /// Ends it for good, with its disk.
    pub fn destroy(&self) {
        self.end(End::PowerCut);
        lock(&self.state).is_gone = true;
        self.site.world.register().release(self.address);
    }

    /// Lets it stand still.
    pub fn pause(&self) {
        lock(&self.state).is_paused = true;
        Handle::current().pause(self.address.node().id());
    }

    /// Lets it go on.
    pub fn resume(&self) {
        if std::mem::take(&mut lock(&self.state).is_paused) {
            Handle::current().resume(self.address.node().id());
        }
    }

    /// Lets its processes end between two actions of their drivers, up to this often.
    pub fn crash_between_actions(&self, count: u64) {
        lock(&self.state).crashes_left = count;
    }

    /// Ends the process that calls it, by chance.
    async fn may_crash(self: &Arc<Self>) {
        if lock(&self.state).crashes_left > 0 && chance::happens(CRASH_PROBABILITY) {
            lock(&self.state).crashes_left -= 1;
            self.site.world.count("crashes between two actions");
            self.end_and_start(chance::one_of(&[End::Kill, End::PowerCut]), chance::millis(100, 2_000)).await;
        }
    }

    /// Replaces the process that calls it with a new one.
    async fn restart(self: &Arc<Self>) {
        self.end_and_start(End::Kill, chance::millis(100, 200)).await;
    }

    /// Never returns, because the process that calls it ends.
    async fn end_and_start(self: &Arc<Self>, end: End, pause: Duration) {
        let (machine, before) = (self.clone(), lock(&self.state).ends_count);
        self.site.warden.spawn(async move {
            if lock(&machine.state).ends_count == before {
                machine.end(end);
                madsim::time::sleep(pause).await;
                if lock(&machine.state).ends_count == before + 1 {
                    machine.start();
                }
            }
        });
        pending().await
    }

    /// The running process as it is right now.
    pub fn view(&self) -> Option<View> {
        let running = self.running()?;
        let metrics = running.raft.metrics();
        let metrics = metrics.borrow_watched();
        Some(View {
            node: running.station.id,
            life: running.life,
            vote: metrics.vote,
            leads: metrics.state == openraft::ServerState::Leader && metrics.vote.is_committed(),
            committed: metrics.local_committed,
            announced: running.consensus.announced.index_under(metrics.vote.leader_id()),
            applied: metrics.last_applied,
            revision: running.reader.revision(),
            flushed: running.watermarks.flushed(),
            durable: running.watermarks.checkpointed(),
            purged: metrics.purged,
            membership: metrics.membership_config.clone(),
            settled: metrics.committed_membership_config.clone(),
        })
    }

    /// A process has come to its end by itself.
    async fn stopped(self: &Arc<Self>, life: u64, reason: &str) {
        self.tell(format_args!("process {life} stopped: {reason}"));
        if self.host.is_some() && !self.is_member() {
            self.site.world.count("machines that gave up");
            return self.end_and_start(End::Kill, chance::millis(1_000, 2_000)).await;
        }
        self.site.world.count("processes stopped by their disk");
        let excused = lock(&self.state).disk_faults > 0 || !self.disk().is_on();
        if !excused {
            let what = format!("the process of node {} stopped although its disk works", self.id());
            let expected = "it runs until it is stopped";
            self.site.world.broken(Violation::new("a node stops only for its disk", what, expected, reason));
        }
    }

    /// Whether its data directory stands for its ID.
    pub fn is_observed(&self) -> bool {
        self.site.world.register().address_of(self.id()) == Some(self.address)
    }

    /// Whether that directory also has a log.
    fn is_member(&self) -> bool {
        self.is_observed() && self.site.world.register().has_log(self.id())
    }

    /// Notes something that changes what follows.
    pub fn tell(&self, what: impl Display) {
        match &self.host {
            Some(host) => {
                self.site.world.milestone(self.id(), format_args!("{} {what}", host.config.borrow().name));
            }
            None => self.site.world.milestone(self.id(), what),
        }
    }

    /// Starts a process that has stopped by itself again, and again.
    pub async fn supervise(self: Arc<Self>) {
        loop {
            madsim::time::sleep(chance::millis(100, 300)).await;
            let is_dead = {
                let state = lock(&self.state);
                let stopped =
                    |running: &Running| running.raft.metrics().borrow_watched().running_state.is_err();
                let failed = state.disk_faults > 0 && state.running.as_ref().is_none_or(stopped);
                state.is_on && !state.is_paused && failed
            };
            if is_dead {
                self.end(End::Kill);
                madsim::time::sleep(chance::millis(50, 500)).await;
                self.start();
            }
        }
    }
}

fn empty_disk(settings: &Settings) -> SimulatedDisk {
    let disk = SimulatedDisk::new(DATA_DIR, madsim::rand::random());
    disk.set_sync_time(millis(settings.sync_ms.0), millis(settings.sync_ms.1));
    disk
}

/// How others know a node.
pub fn peer(id: NodeId) -> Peer {
    let mut key = [0; 32];
    key[..8].copy_from_slice(&id.0.to_be_bytes());
    Peer { node_id: id, info: NodeInfo { public_key: PublicKey(key), ..NodeInfo::default() } }
}

fn millis(ms: u64) -> Duration {
    Duration::from_millis(ms)
}
