//! The operations that an agent runs on its node: snapshot, defragmentation, election, leadership transfer
//! and a change of the log filter.

use std::time::Duration;

use aspen_model::{AgentError, ClusterError, Election, FilesCompacted, LogFilterSet, NodeId, SnapshotMade};
use aspen_raft::consensus::observe::{self, Metrics};
use aspen_raft::consensus::snapshot_policy::snapshot_up_to;
use aspen_raft::guard::Stage;
use openraft::ServerState;

use super::agent::{Agent, FilterRefusal};

/// Longest wait for the result of an election that an operator asked for. An election takes a few round trips
/// and disk syncs.
pub(crate) const AGENT_ELECTION_WAIT_MS: u64 = 2_000;

/// Makes a snapshot that includes all entries applied so far.
pub(crate) async fn snapshot(agent: &Agent, timeout: Duration) -> Result<SnapshotMade, AgentError> {
    const WHAT: &str = "a snapshot";
    let node_id = agent.node_id();
    let applied = observe::metrics(&agent.raft).last_applied.map(|log_id| log_id.index());
    let making = async {
        // Check the disk space first, because Raft would defer the snapshot without reporting why.
        agent.reader.ensure_space_for_snapshot().await.map_err(|full| failed(node_id, WHAT, full))?;
        let made =
            snapshot_up_to(&agent.raft, applied).await.map_err(|fatal| failed(node_id, WHAT, fatal))?;
        agent.reader.write_snapshot_if_missing().await.map_err(|error| failed(node_id, WHAT, error))?;
        Ok::<_, AgentError>(made)
    };
    let made = tokio::time::timeout(timeout, making).await.map_err(|_| not_done(node_id, WHAT, timeout))?;
    let mut snapshot = SnapshotMade::default();
    snapshot.node_id = node_id;
    snapshot.snapshot_index = made?;
    Ok(snapshot)
}

/// Defragments the node's database by copying it into a new file without free pages. Returns the file sizes
/// before and after.
pub(crate) async fn compact_files(agent: &Agent, timeout: Duration) -> Result<FilesCompacted, AgentError> {
    const WHAT: &str = "defragmentation";
    let node_id = agent.node_id();
    let reader = agent.reader.clone();
    // The defragmentation continues after a timeout, and another one is refused until it has finished.
    let defragmenting = tokio::task::spawn_blocking(move || reader.defragment());
    let defragmented =
        tokio::time::timeout(timeout, defragmenting).await.map_err(|_| not_done(node_id, WHAT, timeout))?;
    let defragmented = defragmented.map_err(|panic| failed(node_id, WHAT, panic))?;
    match defragmented.map_err(|error| failed(node_id, WHAT, error))? {
        Some(defragmented) => {
            let mut compacted = FilesCompacted::default();
            compacted.node_id = node_id;
            compacted.before_bytes = defragmented.before_bytes;
            compacted.after_bytes = defragmented.after_bytes;
            Ok(compacted)
        }
        None => Err(failed(node_id, WHAT, "its state is in memory and has no file")),
    }
}

/// Makes the node start an election, and returns the resulting leader and term. The election begins with a
/// pre-vote, so the current leader stays in place if a majority still hears from it.
pub(crate) async fn elect(agent: &Agent, timeout: Duration) -> Result<Election, AgentError> {
    let node_id = agent.node_id();
    let stage = agent.dialer.guard().stage();
    if stage != Stage::Member {
        let reason = format!("it may not campaign while its state is {}; see `aspen status`", stage.name());
        return Err(failed(node_id, "an election", reason));
    }
    let begun = agent.raft.trigger().elect(true).await;
    begun.map_err(|fatal| failed(node_id, "an election", fatal))?;
    // The node wins within the time of one election or not at all, so a longer wait is useless.
    let timeout = timeout.min(Duration::from_millis(AGENT_ELECTION_WAIT_MS));
    let wait = agent.raft.wait(Some(timeout));
    let won = wait.metrics(|metrics| metrics.current_leader == Some(node_id), "the node leads").await;
    Ok(outcome(node_id, &won.unwrap_or_else(|_| observe::metrics(&agent.raft))))
}

/// Transfers the leadership to `to`, or to a voter that the leader chooses if `to` is `None`.
pub(crate) async fn transfer_leader(
    agent: &Agent,
    to: Option<NodeId>,
    timeout: Duration,
) -> Result<Election, AgentError> {
    const WHAT: &str = "a leadership transfer";
    let node_id = agent.node_id();
    let metrics = observe::metrics(&agent.raft);
    if metrics.state != ServerState::Leader {
        return Err(AgentError::NotLeading { node_id, leader: metrics.current_leader });
    }
    let transferred = tokio::time::timeout(timeout, agent.service.transfer.transfer(to)).await;
    match transferred.map_err(|_| not_done(node_id, WHAT, timeout))? {
        Ok(leader) => {
            let mut outcome = outcome(node_id, &observe::metrics(&agent.raft));
            outcome.leader = Some(leader);
            Ok(outcome)
        }
        Err(ClusterError::UnknownNode { node_id: to }) => Err(AgentError::NotAVoter { node_id, to }),
        Err(ClusterError::NotHandedOver { node_id, reason }) => {
            Err(AgentError::NotHandedOver { node_id, reason })
        }
        Err(error) => Err(failed(node_id, WHAT, error)),
    }
}

/// Sets the log filter, or restores the configured one if `filter` is `None`.
pub(crate) fn set_log_filter(agent: &Agent, filter: Option<&str>) -> Result<LogFilterSet, AgentError> {
    let node_id = agent.node_id();
    let refused = |refusal| match refusal {
        FilterRefusal::Invalid(reason) => {
            AgentError::BadLogFilter { filter: filter.unwrap_or_default().chars().take(80).collect(), reason }
        }
        FilterRefusal::Unchangeable(reason) => failed(node_id, "a change of the log filter", reason),
    };
    let (filter, before) = agent.host.set_log_filter(filter).map_err(refused)?;
    let mut set = LogFilterSet::default();
    set.node_id = node_id;
    set.filter = filter;
    set.before = before;
    Ok(set)
}

fn outcome(node_id: NodeId, metrics: &Metrics) -> Election {
    let mut election = Election::default();
    election.node_id = node_id;
    election.leader = metrics.current_leader;
    election.term = metrics.current_term;
    election
}

fn failed(node_id: NodeId, what: &str, reason: impl std::fmt::Display) -> AgentError {
    AgentError::Failed { node_id, what: what.to_owned(), reason: reason.to_string() }
}

fn not_done(node_id: NodeId, what: &str, timeout: Duration) -> AgentError {
    let waited_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    AgentError::NotDone { node_id, what: what.to_owned(), waited_ms }
}
