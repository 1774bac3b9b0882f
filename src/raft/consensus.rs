//! Aspen's layer around the openraft library: starts Raft, reads its metrics, and adds the features that
//! openraft lacks.

pub mod apply_from_log;
mod ballots;
pub mod carried_view;
pub mod catching_up;
pub mod check_quorum;
mod checked_network;
pub mod commit_notify;
pub mod disk_reports;
pub mod elections;
pub mod follower_commit;
mod follower_replies;
pub mod gate;
mod heartbeat_gaps;
pub mod inbound;
pub mod membership;
pub mod observe;
pub mod operations;
pub mod quorum_clock;
pub mod read_quorum;
pub mod rpc_metrics;
pub mod snapshot_policy;
mod staleness;
pub mod start;
pub mod state;
mod timed_log;
pub mod timings;
mod voter_logs;
