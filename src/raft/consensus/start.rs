//! Configures and starts a Raft node. The openraft settings are chosen so that no acknowledged write is lost.
//!
//! # Invariants
//!
//! - A restarted leader waits like any other voter. With `enable_leader_restore`, it would campaign at once.
//!   That would skip both the pre-vote and the check that its data directory was not rolled back.
//! - Pre-vote is on, so that a node which was cut off cannot unseat a leader when it comes back.
//! - A leader that gets no answer from a majority stops its heartbeats (`check_quorum.rs`). The nodes that
//!   could still hear it then elect another leader.

use std::sync::Arc;

use aspen_model::{NodeId, limits};
use aspen_store::copies::snapshot::SnapshotData;
use aspen_store::state::StateMachine;
use aspen_store::types::TypeConfig;
use openraft::errors::RaftError;
use openraft::network::NetSnapshot;
use openraft::storage::RaftLogStorage;
use openraft::{Config, ConfigError, RaftNetworkFactory, SnapshotPolicy};

use super::apply_from_log::ApplyFromLog;
use super::checked_network::CheckedNetwork;
use super::inbound::UNAPPLIED_MAX_ENTRIES;
use super::read_quorum::ReadQuorum;
use super::state::ConsensusState;
use super::timed_log::TimedLog;
use super::timings::RaftTimings;
use crate::RaftHandle;

/// The default number of applied log entries between two snapshots. `snapshot_policy.rs` scales it up for a
/// large state.
pub const SNAPSHOT_EVERY_ENTRIES: u64 = 20_000;

/// How many log entries are kept even though a snapshot covers them. A follower that was briefly away can
/// then catch up from the log, without a snapshot. Fewer are kept if the entries are large.
pub const LOG_KEPT_BEHIND_SNAPSHOT_ENTRIES: u64 = 5_000;

/// openraft considers a new learner caught up if it is at most this many entries behind the leader.
pub const REPLICATION_LAG_MAX_ENTRIES: u64 = 40_000;

/// The most entries in one append request.
pub const APPEND_BATCH_MAX_ENTRIES: u64 = 1_024;

/// The capacity of openraft's command channel to the state machine.
///
/// A full channel would block Raft, so the capacity is set too high to be reached. Each command holds at
/// least one entry, and leaders and followers stop accepting entries long before this many are unapplied.
/// Unused capacity takes no memory.
const STATE_MACHINE_COMMANDS_MAX_COUNT: u64 = 4 * UNAPPLIED_MAX_ENTRIES;

/// The default heartbeat interval, for round trips of up to 300 ms.
pub const HEARTBEAT_LAN_INTERVAL_MS: u64 = 200;

/// The default election timeout, as (minimum, maximum). After hearing from the leader, a voter does not vote
/// for another node until the maximum has passed. With a heartbeat every 200 ms, a leader therefore survives
/// a stall of 600 ms.
pub const ELECTION_LAN_TIMEOUT_MS: (u64, u64) = (500, 800);

/// Heartbeat interval for links with longer round trips, or with pauses of seconds.
pub const HEARTBEAT_WAN_INTERVAL_MS: u64 = 500;

/// The election timeout for links over relays and between sites, as (minimum, maximum). A connection delivers
/// nothing for about two seconds when it switches to another network path, and the leader must survive that
/// pause.
pub const ELECTION_WAN_TIMEOUT_MS: (u64, u64) = (2_500, 5_000);

const _: () = assert!(LOG_KEPT_BEHIND_SNAPSHOT_ENTRIES < SNAPSHOT_EVERY_ENTRIES);
const _: () = assert!(HEARTBEAT_LAN_INTERVAL_MS * 2 <= ELECTION_LAN_TIMEOUT_MS.0);
const _: () = assert!(ELECTION_LAN_TIMEOUT_MS.0 < ELECTION_LAN_TIMEOUT_MS.1);
const _: () = assert!(HEARTBEAT_WAN_INTERVAL_MS * 2 <= ELECTION_WAN_TIMEOUT_MS.0);
const _: () = assert!(ELECTION_WAN_TIMEOUT_MS.0 < ELECTION_WAN_TIMEOUT_MS.1);

/// The settings of a Raft node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftSettings {
    /// This node's ID.
    pub node_id: NodeId,
    /// The heartbeat interval and the election timeouts.
    pub timings: RaftTimings,
    /// How long a follower has to answer a heartbeat. openraft uses a single setting as both this timeout and
    /// its heartbeat interval. So Aspen turns off openraft's periodic heartbeats, and triggers heartbeats
    /// itself.
    pub heartbeat_timeout_ms: u64,
    /// A snapshot is taken each time this many log entries have been applied.
    pub snapshot_every_entries: u64,
    /// How many log entries are kept even though a snapshot covers them.
    pub log_kept_entries: u64,
    /// A new learner counts as caught up if it is at most this many entries behind the leader.
    pub replication_lag_max_entries: u64,
    /// If true, the node starts with elections disabled. Its [`Guard`](crate::guard::Guard), which checks for
    /// a rolled-back data directory, decides when to enable them.
    pub is_guarded: bool,
}

impl RaftSettings {
    /// Creates settings with the limits that production nodes use.
    pub fn new(node_id: NodeId, timings: RaftTimings, snapshot_every_entries: u64) -> Self {
        Self {
            node_id,
            timings,
            heartbeat_timeout_ms: timings.heartbeat_timeout_ms(),
            snapshot_every_entries,
            log_kept_entries: LOG_KEPT_BEHIND_SNAPSHOT_ENTRIES,
            replication_lag_max_entries: REPLICATION_LAG_MAX_ENTRIES,
            is_guarded: false,
        }
    }
}

/// Why Raft did not start.
#[derive(Debug, thiserror::Error)]
pub enum RaftStartError {
    /// The timings contradict each other.
    #[error("the Raft settings are not valid: {0}")]
    Config(#[from] ConfigError),
    /// The stored log, vote or state could not be read.
    #[error("Raft could not start from the stored data: {0}")]
    Storage(#[from] openraft::errors::Fatal<TypeConfig>),
}

/// The handles of a Raft node that has started.
pub struct Started {
    /// The handle of openraft.
    pub raft: RaftHandle,
    /// This node's consensus state besides openraft's own: its contact with the leader, the progress of
    /// elections, and how stale its applied state may be.
    pub consensus: Arc<ConsensusState>,
    /// Confirms the node's leadership for linearizable reads.
    pub read_quorum: ReadQuorum,
}

/// Starts Raft on a log, a state machine and a network. When this returns, Raft is running, and its metrics
/// show the stored vote, log and state.
///
/// # Errors
/// [`RaftStartError`] if the settings or the stored data are not valid.
pub async fn start<L, N>(
    settings: &RaftSettings,
    network: N,
    mut log: L,
    state: StateMachine,
) -> Result<Started, RaftStartError>
where
    L: RaftLogStorage<TypeConfig>,
    N: RaftNetworkFactory<TypeConfig> + Clone,
    N::Network: NetSnapshot<TypeConfig, SnapshotData = SnapshotData>,
{
    let config = Arc::new(config(settings).validate()?);
    let consensus = Arc::new(ConsensusState::default());
    let network = CheckedNetwork::new(network, &consensus, state.reader());
    let read_quorum = ReadQuorum::over(network.clone(), consensus.quorum.clone());
    let state = ApplyFromLog::new(state, log.get_log_reader().await);
    let log = TimedLog { log, elections: consensus.elections.clone() };
    // All of openraft's tasks descend from this call, and so inherit the alarm.
    let starting = Box::pin(RaftHandle::new(settings.node_id, config, network.clone(), log, state));
    let raft = match consensus.alarm.watch(starting).await {
        Ok(raft) => raft,
        Err(RaftError::APIError(invalid)) => return Err(invalid.into()),
        Err(RaftError::Fatal(fatal)) => return Err(fatal.into()),
    };
    network.observe(&raft);
    consensus.alarm.spawn(consensus.clone().follow_roles(&raft, network.forget_removed()));
    // Wait until Raft's task has run once. Until then, Raft's metrics show an empty log, and a caller would
    // wrongly conclude that this node is new or has nothing to recover.
    raft.with_raft_state(|_| ()).await?;
    Ok(Started { raft, consensus, read_quorum })
}

fn config(settings: &RaftSettings) -> Config {
    let timings = &settings.timings;
    Config {
        cluster_name: "aspen".to_owned(),
        heartbeat_interval: settings.heartbeat_timeout_ms,
        election_timeout_min: timings.election_timeout_min_ms,
        election_timeout_max: timings.election_timeout_max_ms,
        enable_leader_restore: Some(false),
        enable_pre_vote: Some(true),
        enable_elect: !settings.is_guarded,
        allow_log_reversion: Some(false),
        install_snapshot_timeout: limits::MEMBERSHIP_TIMEOUT_MS,
        max_payload_entries: APPEND_BATCH_MAX_ENTRIES,
        replication_lag_threshold: settings.replication_lag_max_entries,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(settings.snapshot_every_entries),
        max_in_snapshot_log_to_keep: settings.log_kept_entries,
        state_machine_channel_size: Some(STATE_MACHINE_COMMANDS_MAX_COUNT),
        ..Config::default()
    }
}
