//! The services that a member provides on top of Raft. [`Services::start`] builds them in order, each from
//! the lower-level ones.
//!
//! Any member accepts any request. If a request needs the leader, the member forwards it, and retries only
//! when a retry is certain to be harmless. The services must never resend a write if it could then take
//! effect twice. They must never answer a linearizable read from a state that may lack committed writes.
//!
//! # Invariants
//!
//! - An ordinary request ends within [`limits::REQUEST_TIMEOUT_MS`], a membership change within
//!   [`limits::MEMBERSHIP_TIMEOUT_MS`], and a write that may delete many keys within
//!   [`limits::LARGE_DELETE_TIMEOUT_MS`]. Some steps have their own timeouts, such as waiting for memory,
//!   sending each chunk of a long reply, and waiting for the deletion of a revoked lease's remaining keys.
//! - A write without a session is delivered at most once, because only a session lets the cluster recognize a
//!   retry.
//! - A forwarded request is never forwarded again.

#[cfg(not(madsim))]
pub mod actor;
pub mod audit;
mod audit_line;
mod audit_series;
mod coalesce;
pub mod doctor;
pub mod forwarded;
pub mod keys;
pub mod leader;
pub mod leases;
pub mod maintenance;
pub mod members;
pub mod offload;
pub mod read;
pub mod replica;
mod retry;
pub mod routing;
pub mod timers;
mod upgrade;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use aspen_model::{ClusterError, KvError, Request, limits};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::disk_reports::DiskReports;
use aspen_raft::consensus::observe;
use aspen_raft::consensus::operations::Operations;
use aspen_raft::consensus::read_quorum::ReadQuorum;
use aspen_raft::consensus::state::ConsensusState;
use aspen_raft::consensus::timings::RaftTimings;
use aspen_raft::forward::{ControlPlane, Forwarder};
use aspen_raft::peers::Peers;
use aspen_store::memory::MemorySizes;
use aspen_store::state::StateReader;
use aspen_store::state::disk_health::DiskHealth;
use tokio::time::Instant;

use self::audit::AuditLog;
use self::forwarded::ForwardedRequests;
use self::forwarded::lagging_member_reads::ServedReads;
use self::keys::KvService;
use self::leader::Leader;
use self::leader::lease_keeper::LeaseKeeper;
use self::leader::reconfiguration::Reconfiguration;
use self::leader::transfer::LeaderTransfer;
use self::leader::view::LeaderViews;
use self::leases::Leases;
use self::maintenance::disk::defragment::Defragmenter;
use self::read::reply_memory::ReplyMemory;
use self::read::via_leader::LeaderReads;
use self::replica::Replica;
use self::replica::reports::Reports;
use self::replica::standing;
use self::routing::distant_writes::DistantWrites;
use self::routing::replicated_state::ReplicatedState;
use self::routing::router::Router;

/// Pause before a request is tried again while there is no leader.
const REQUEST_RETRY_INTERVAL_MS: u64 = 20;

/// What the services are built from.
pub struct ServiceParts {
    /// The running Raft node.
    pub raft: RaftHandle,
    /// Submits membership changes, which run one at a time.
    pub operations: Operations,
    /// Read access to this node's applied state.
    pub reader: StateReader,
    /// Raft's heartbeat and election timings, which also say when a leader has lost its quorum.
    pub timings: RaftTimings,
    /// Sends requests to other members.
    pub forwarder: Arc<dyn Forwarder>,
    /// What the network knows about other nodes.
    pub peers: Arc<dyn Peers>,
    /// Sends administrative calls, such as membership changes, to the actor that handles them on the target
    /// member. If it is `None`, as in the simulation, those calls are served directly or forwarded like other
    /// requests.
    pub control: Option<Arc<dyn ControlPlane>>,
    /// This node's consensus state besides openraft's own: its contact with the leader, the progress of
    /// elections, and how stale its applied state may be.
    pub consensus: Arc<ConsensusState>,
    /// Confirms with a majority that this node leads, once for each batch of linearizable reads.
    pub read_quorum: ReadQuorum,
    /// The health of this node's disk.
    pub disk: Arc<DiskHealth>,
    /// The limits of the requests that this node accepts from clients.
    pub limits: limits::RequestLimits,
    /// Whether this node compresses the values that its clients write.
    pub compresses_values: bool,
    /// The sizes of the queues for writes, and of the pools for replies.
    pub memory: MemorySizes,
}

/// The services of one member. The fields are ordered from the lowest layer to the highest. Clones share the
/// services.
#[derive(Clone)]
pub struct Services {
    /// This member's Raft node, state and disk.
    pub replica: Arc<Replica>,
    /// Transfers the leadership.
    pub transfer: LeaderTransfer,
    /// Renews and expires leases while this node leads.
    pub lease_keeper: Arc<LeaseKeeper>,
    /// Changes members and join tickets while this node leads.
    pub reconfiguration: Arc<Reconfiguration>,
    /// Runs requests through the Raft log, and waits for this node's state to catch up so that reads are
    /// linearizable.
    pub state: Arc<ReplicatedState>,
    /// Sends reads to the leader while this member's own state lags.
    pub leader_reads: Arc<LeaderReads>,
    /// Serves clients' reads and writes of keys, and backups.
    pub kv: Arc<KvService>,
    /// Serves clients' queries about past changes of keys, and the times of those changes.
    pub past: read::history::RevisionHistory,
    /// Serves clients' renewals and queries of leases.
    pub leases: Arc<Leases>,
    /// Records who has run which administrative operation, and reads those records.
    pub audit: AuditLog,
    /// Returns this node's unused disk space to the file system.
    pub defragmenter: Defragmenter,
    /// Serves what other members forward.
    pub forwarded: Arc<ForwardedRequests>,
}

impl Services {
    /// Starts the services. It must be called inside a Tokio runtime.
    pub fn start(parts: ServiceParts) -> Self {
        let ServiceParts {
            raft,
            operations,
            reader,
            timings,
            forwarder,
            peers,
            control,
            consensus,
            read_quorum,
            disk,
            limits,
            compresses_values,
            memory,
        } = parts;
        let of_members = raft.clone();
        let reports = Reports::new(move || {
            observe::with_metrics(&of_members, |metrics| {
                metrics.membership_config.nodes().map(|(id, _)| *id).collect()
            })
        });
        let replica = Arc::new(Replica {
            raft,
            reader,
            timings,
            consensus,
            disk,
            peers,
            limits,
            compresses_values,
            disk_reports: DiskReports::default(),
            started_at: std::time::Instant::now(),
            standing: standing::Tracker::new(),
            removed: AtomicBool::new(false),
            is_told_removed: AtomicBool::new(false),
            declarations: Default::default(),
            reports,
            starts: Default::default(),
            entry: Default::default(),
            findings: Default::default(),
            chain: Default::default(),
            replaced: AtomicBool::new(false),
        });
        let alarm = &replica.consensus.alarm;
        alarm.spawn(timers::send_heartbeats(Arc::downgrade(&replica)));
        alarm.spawn(standing::keep_renewing(Arc::downgrade(&replica)));
        let transfer = LeaderTransfer { replica: replica.clone() };
        let leader = Arc::new(Leader::start(replica.clone(), read_quorum, &memory));
        let lease_keeper = Arc::new(LeaseKeeper::start(leader.clone()));
        let reconfiguration = Arc::new(Reconfiguration::new(leader.clone(), operations, transfer.clone()));
        let router = Arc::new(Router {
            replica: replica.clone(),
            leader,
            lease_keeper: lease_keeper.clone(),
            reconfiguration: reconfiguration.clone(),
            views: LeaderViews::new(replica.clone()),
            distant_writes: DistantWrites::start(replica.clone(), forwarder.clone()),
            forwarder,
            control,
        });
        alarm.spawn(routing::router::follow_leader(Arc::downgrade(&router)));
        alarm.spawn(leases::learn_idle_times(Arc::downgrade(&router)));
        let state = Arc::new(ReplicatedState::start(router));
        let replies = Arc::new(ReplyMemory::new(&memory));
        let audit = AuditLog::new(state.clone());
        let leader_reads = LeaderReads::start(state.clone());
        let kv = Arc::new(KvService::new(state.clone(), leader_reads.clone(), replies.clone()));
        let past = read::history::RevisionHistory { state: state.clone(), replies: replies.clone() };
        let reads = ServedReads::start(state.clone(), kv.clone());
        let forwarded = ForwardedRequests {
            replica: replica.clone(),
            state: state.clone(),
            audit: audit.clone(),
            offload: Default::default(),
            // Limit the requests in flight on one stream from another member to a quarter of `input_bytes`,
            // the memory for request bodies. Small and large bodies each get half of that memory, and one
            // stream may use half of such a share.
            in_flight_max_bytes: memory.input_bytes / 4,
            reads,
        };
        Self {
            past,
            leader_reads,
            kv,
            leases: Arc::new(Leases::start(state.clone(), replies)),
            defragmenter: Defragmenter { replica: replica.clone(), state: state.clone() },
            forwarded: Arc::new(forwarded),
            replica,
            transfer,
            lease_keeper,
            reconfiguration,
            state,
            audit,
        }
    }
}

/// The deadline of a read or a write that begins now.
fn deadline() -> Instant {
    Instant::now() + Duration::from_millis(limits::REQUEST_TIMEOUT_MS)
}

/// The deadline of a write that begins now. It is later for a write that may delete many keys, which can take
/// seconds.
fn deadline_of(request: &Request) -> Instant {
    let bound_ms =
        if request.may_delete_many() { limits::LARGE_DELETE_TIMEOUT_MS } else { limits::REQUEST_TIMEOUT_MS };
    Instant::now() + Duration::from_millis(bound_ms)
}

fn left(until: Instant) -> Duration {
    until.saturating_duration_since(Instant::now())
}

fn unreadable(error: impl ToString) -> KvError {
    KvError::Storage { reason: error.to_string() }
}

fn stopping(reason: &str) -> KvError {
    KvError::Stopping { reason: reason.to_owned() }
}

/// Converts the leader's error for a read or a renewal. Only a `KvError` is expected, but a leader with a
/// newer build may return another kind, which becomes `NoQuorum`.
fn kv_error(error: ClusterError) -> KvError {
    match error {
        ClusterError::Kv(error) => error,
        other => KvError::NoQuorum { waited_ms: 0, reason: other.to_string() },
    }
}

/// Converts a duration to milliseconds. It rounds up, so that a reported age is never too low.
fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}
