//! One process of a machine: what a real node is made of, from its log to its housekeeping.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aspen_membership::known::{KnownNodes, Origin, Stored};
use aspen_membership::members::Members;
use aspen_model::{ClusterId, NodeId};
use aspen_raft::backend::ClusterController;
use aspen_raft::consensus::operations::Operations;
use aspen_raft::consensus::start::{self, RaftSettings, Started};
use aspen_raft::guard::OpenedStorage;
use aspen_service::maintenance::compactor;
use aspen_service::maintenance::disk::monitor;
use aspen_service::members::RaftCluster;
use aspen_service::members::reconciler::{self, Poll, Reconciler, Report};
use aspen_service::replica::Replica;
use aspen_service::{ServiceParts, Services, timers};
use aspen_store::StorageOptions;
use aspen_store::files::disk::{Capacity, Disk, METADATA_FILE};
use aspen_store::files::durability::watermarks::Watermarks;
use aspen_store::metadata::Metadata;
use aspen_store::metadata::rollback::DurablePosition;
use aspen_store::state::disk_health::DiskHealth;
use aspen_store::state::disk_space::Space;
use aspen_store::state::{StateReader, store};
use aspen_store::types::StoredMembership;
use aspen_store::wal::{DiskLog, LOG_DIR};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteRequest;
use openraft::storage::{RaftLogReader, RaftLogStorage};

use super::entry::{Driver, JoinTicket};
use super::{DATA_DIR, Host, Machine, Past, Running, Site, millis};
use crate::invariants::{Event, Found};
use crate::network::{Handlers, SimulatedForwarder, SimulatedNetwork, Station};
use crate::observed_log::ObservedLog;
use crate::settings::Settings;
use crate::world::lock;

/// Page cache of one database: small, so that reads come from the disk as well.
const CACHE_BYTES: usize = 256 * 1024;

/// The cluster of the machines that are given their IDs. Guards and vouchers need one.
const CLUSTER_ID: ClusterId = ClusterId(uuid::Uuid::from_u128(1));

/// The space that a node keeps free on a small disk.
const RESERVE_BYTES: u64 = 1024 * 1024;

impl Machine {
    /// Runs until the process fails.
    pub(super) async fn run(self: Arc<Self>, life: u64) -> anyhow::Result<()> {
        let disk = self.disk().mount();
        disk.create_dir_all(Path::new(DATA_DIR))?;
        let Some(host) = &self.host else {
            let station = self.start_node(life, &disk, self.open_metadata(&*disk, Some(self.id()))?).await?;
            if self.site.settings.has_vouchers {
                tokio::spawn(self.site.network.clone().keep_vouchers(station.clone()));
            }
            return self.follow(&station).await;
        };
        let driver = || Driver::new(self.clone(), host.clone(), disk.clone());
        let ticket = driver().boot().await?;
        let is_new = !disk.exists(&Path::new(DATA_DIR).join(METADATA_FILE))?;
        let metadata = self.open_metadata(&*disk, host.listed_id().filter(|_| is_new))?;
        let founders = host.founders(&metadata);
        let station = self.start_node(life, &disk, metadata).await?;
        self.start_housekeeping(host, &station, ticket.as_ref());
        tokio::select! {
            biased;
            ended = self.follow(&station) => ended,
            ended = driver().keep_member(station.clone(), (ticket, founders)) => ended,
        }
    }

    fn open_metadata(&self, disk: &dyn Disk, id: Option<NodeId>) -> anyhow::Result<Metadata> {
        let metadata = Metadata::open_on(disk, Path::new(DATA_DIR), id, self.key)?;
        let Settings { is_guarded, has_vouchers, .. } = *self.site.settings;
        if (is_guarded || has_vouchers) && self.host.is_none() {
            metadata.adopt_cluster_id(CLUSTER_ID)?;
        }
        if is_guarded && !lock(&self.state).resumes {
            metadata.count_start()?;
        }
        Ok(metadata)
    }

    /// Brings the process onto the network, with the nodes that the last one knew.
    fn connect(&self, life: u64, metadata: &Metadata) -> anyhow::Result<Arc<Station>> {
        let (id, world, origin) = (
            metadata.node_id(),
            &self.site.world,
            Origin::of(metadata.cluster_id(), metadata.id_was_assigned()),
        );
        let (peers, past_members) = match self.host {
            Some(_) => (metadata.peers(), metadata.once_members()),
            None => lock(&self.state).known.clone(),
        };
        let stored = Stored { peers, past_members, initial_members: metadata.roster().initial, origin };
        let (mut known, _) = KnownNodes::restore(id, self.key, &stored)?;
        let is_observed = self.host.as_ref().is_none_or(|host| {
            host.apply_list(&mut known, metadata);
            lock(&self.state).past != Past::Stray && world.register().claim(metadata, self.address)
        });
        lock(&self.state).id = id;
        let world = if is_observed { world.clone() } else { world.unobserved() };
        let station = Arc::new(Station::new(self.address, life, known, world));
        self.site.network.connect_station(station.clone());
        Ok(station)
    }

    async fn start_node(
        self: &Arc<Self>,
        life: u64,
        disk: &Arc<dyn Disk>,
        metadata: Metadata,
    ) -> anyhow::Result<Arc<Station>> {
        let (station, dir, Site { network, settings, .. }) =
            (self.connect(life, &metadata)?, Path::new(DATA_DIR), &self.site);
        let (id, world, watermarks) = (station.id, &station.world, Arc::new(Watermarks::default()));
        let mut log = DiskLog::open_on(disk.clone(), &dir.join(LOG_DIR), watermarks.clone())?;
        let mut state = store::open_on(disk.clone(), dir, self.storage_options(), watermarks.clone())?;
        let reached = DurablePosition::found_in(&log, &mut state).await?;
        self.check_progress(&reached);
        let (reader, inbox) = (state.reader(), state.inbox());
        let found = found(&mut log, &reader).await?;
        world.note(id, format_args!("found {} entries, {:?}", found.entries.len(), found.state));
        world.saw(&Event::Started { node: id, life, found: &found });

        let (log_reader, resumes) = (log.reader(), std::mem::take(&mut lock(&self.state).resumes));
        let (peers, machine) = (SimulatedNetwork::new(self.address, network.clone()), self.clone());
        let log = ObservedLog::new(log, id, world.clone(), Box::new(move || machine.note_elected()));
        let Started { raft, consensus, read_quorum } =
            start::start(&self.raft_settings(id), peers, log, state).await?;
        if resumes {
            // openraft has demoted the stored vote. A request with that vote makes the node lead on without
            // an election.
            let vote = reached.vote.expect("the image is that of a leader");
            let response = raft.vote(VoteRequest::new(vote, log_reader.last())).await?;
            assert!(response.vote_granted, "a resumed leader takes its own vote back");
        }
        if settings.is_guarded {
            let storage = OpenedStorage { reader: reader.clone(), found: reached, log: log_reader.clone() };
            let guard = self.new_guard(&metadata, storage, &raft, &consensus);
            if resumes {
                guard.has_asked().await;
            }
            station.set_guard(guard);
        }
        let disk =
            Arc::new(DiskHealth::new(Arc::new(self.space(&watermarks)?), watermarks.clone(), reader.clone()));
        let services = Services::start(ServiceParts {
            raft: raft.clone(),
            operations: Operations::on(raft.clone()),
            control: None,
            reader: reader.clone(),
            timings: settings.timings(),
            forwarder: Arc::new(SimulatedForwarder::new(self.address, network.clone())),
            peers: Arc::new(SimulatedForwarder::new(self.address, network.clone())),
            consensus: consensus.clone(),
            read_quorum,
            disk: disk.clone(),
            limits: Default::default(),
            // Replicas must agree although their settings differ.
            compresses_values: !id.0.is_multiple_of(3),
            memory: Default::default(),
        });
        let own = self.peer_as(id);
        let cluster = Arc::new(RaftCluster::new(
            services.state.clone(),
            metadata.clone(),
            Arc::new(move || own.clone()),
        ));
        station.open(Handlers {
            raft: raft.clone(),
            inbox,
            disk,
            service: services.clone(),
            cluster: cluster.clone(),
            consensus: consensus.clone(),
            reader: reader.clone(),
            book: station.book.clone(),
            host: self.host.clone(),
            founders: self.host.as_ref().and_then(|host| host.founders(&metadata)),
            metadata: metadata.clone(),
            checks: None,
        });
        let (station, log) = (station.clone(), log_reader);
        let running =
            Running { life, station, raft, cluster, services, reader, metadata, consensus, watermarks, log };
        self.start_tasks(&running);
        Ok(lock(&self.state).running.insert(running).station.clone())
    }

    pub(super) fn storage_options(&self) -> StorageOptions {
        let checkpoint_interval = millis(self.site.settings.checkpoint_ms);
        StorageOptions { cache_bytes: CACHE_BYTES as u64, checkpoint_interval, ..StorageOptions::default() }
    }

    fn raft_settings(&self, node_id: NodeId) -> RaftSettings {
        let settings = &self.site.settings;
        RaftSettings {
            node_id,
            timings: settings.timings(),
            heartbeat_timeout_ms: settings.timings().heartbeat_timeout_ms(),
            snapshot_every_entries: settings.snapshot_every,
            log_kept_entries: settings.log_kept,
            replication_lag_max_entries: settings.lag_max,
            is_guarded: settings.is_guarded,
        }
    }

    /// Only a disk that is small at the start is measured.
    fn space(self: &Arc<Self>, watermarks: &Arc<Watermarks>) -> std::io::Result<Space> {
        if lock(&self.state).free_bytes.is_none() {
            return Ok(Space::unlimited());
        }
        let (machine, total_bytes) = (Arc::downgrade(self), 1 << 40);
        let probe = move || {
            let free_bytes = machine.upgrade().and_then(|it| lock(&it.state).free_bytes);
            Ok(Capacity { total_bytes, free_bytes: free_bytes.unwrap_or(total_bytes) })
        };
        Space::watch(Box::new(probe), Some(RESERVE_BYTES), watermarks.clone())
    }

    fn start_tasks(self: &Arc<Self>, Running { station, services, metadata, .. }: &Running) {
        let state = services.state.clone();
        tokio::spawn(async move { state.catch_up_after_start().await });
        tokio::spawn(timers::campaign(services.replica.clone()));
        if let Some(host) = &self.host {
            host.declare(metadata, &services.replica);
            tokio::spawn(self.site.network.clone().keep_polling(station.clone()));
            let mut reconciler = Reconciler::new(services.clone(), poll(services.replica.clone()));
            tokio::spawn(async move {
                loop {
                    reconciler.round().await;
                }
            });
        } else {
            tokio::spawn(reconciler::reconcile(services.clone()));
        }
        if self.site.settings.is_guarded {
            tokio::spawn(self.clone().keep_guard(station.clone(), services.clone()));
        }
        let keeper = services.lease_keeper.clone();
        tokio::spawn(async move { keeper.expire().await });
        tokio::spawn(compactor::keep_bounded(services.state.clone(), self.site.settings.keep_revisions));
    }

    /// Starts the tasks that only a host needs.
    fn start_housekeeping(&self, host: &Host, station: &Arc<Station>, ticket: Option<&JoinTicket>) {
        let Handlers { cluster, metadata, book, service, .. } =
            station.handlers().expect("the node has started");
        if host.config.borrow().starts_alone && ticket.is_none() {
            // A node that has a cluster refuses this.
            tokio::spawn(async move { cluster.init().await.ok() });
        }
        if lock(&self.state).free_bytes.is_some() {
            tokio::spawn(monitor::watch(service));
        }
        tokio::spawn(self.site.network.clone().keep_vouchers(station.clone()));
        tokio::spawn(async move {
            loop {
                let known = book.known().clone();
                let (peers, past_members) = (known.to_store(), known.past_members());
                if peers != metadata.peers() || past_members != metadata.once_members() {
                    metadata.save_peers(&peers, past_members).ok();
                }
                book.changed().await;
            }
        });
    }

    /// Follows Raft: lets members in, tells of leaders, and fails with its end.
    async fn follow(&self, station: &Station) -> anyhow::Result<()> {
        let Handlers { raft, reader, .. } = station.handlers().expect("the node has started");
        let (mut metrics, network) = (raft.metrics(), &self.site.network);
        let (mut members, mut leads, mut awaited) = (None, None, None);
        loop {
            let (membership, leader) = {
                let now = metrics.borrow_and_update();
                now.running_state.clone()?;
                let leads = now.state == openraft::ServerState::Leader;
                (
                    now.membership_config.clone(),
                    now.current_leader.filter(|_| leads).map(|_| now.current_term),
                )
            };
            if let Some(term) = leader.filter(|_| leads != leader) {
                self.site.world.count("leaderships");
                self.tell(format_args!("leads in term {term}"));
            }
            leads = leader;
            if members.as_ref() != Some(&membership) {
                self.tell(membership_text(&membership));
                if leads.is_some() {
                    self.site.world.membership_logged();
                }
                let dismissed = station.book.change(|known| known.set_members(Members::of(&membership)));
                network.cut_off(self.address, &dismissed.keys);
                (awaited, members) = (membership.log_id().map(|log_id| log_id.index), Some(membership));
            }
            if awaited.take_if(|index| reader.applied_index() >= Some(*index)).is_some() {
                let former = reader.former_members()?;
                network.cut_off(self.address, &station.book.change(|it| it.set_former_members(&former)).keys);
            }
            metrics.changed().await.map_err(|_| anyhow::anyhow!("Raft has ended"))?;
        }
    }
}

/// The reconciler's way to the table of reports.
fn poll(replica: Arc<Replica>) -> Poll {
    Arc::new(move || {
        let replica = replica.clone();
        Box::pin(async move {
            let views = replica.reports.views(Duration::ZERO).await.into_iter();
            views.filter_map(|view| Some((view.node_id, Report::from(view.report.as_ref()?)))).collect()
        })
    })
}

/// What a process finds before it begins.
async fn found(log: &mut DiskLog, reader: &StateReader) -> anyhow::Result<Found> {
    let mut entries = log.reader();
    Ok(Found {
        vote: entries.read_vote().await?,
        purged: log.get_log_state().await?.last_purged_log_id,
        entries: entries.try_get_log_entries(0..u64::MAX).await?,
        state: reader.digest()?,
    })
}

/// A membership by its ids: while it changes, with both sets of voters.
fn membership_text(membership: &StoredMembership) -> String {
    let ids = |nodes: BTreeSet<NodeId>| nodes.iter().map(|id| format!("n{id}")).collect::<Vec<_>>().join(" ");
    let joint = membership.membership().get_joint_config();
    let voters: Vec<String> = joint.iter().map(|voters| ids(voters.clone())).collect();
    let learners = ids(membership.membership().non_write_voter_ids().collect());
    format!("membership: voters [{}], learners [{learners}]", voters.join("] and ["))
}
