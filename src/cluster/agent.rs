//! What the agent of a node works with.

use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_model::json::{TopForm, TopReplyForm};
use aspen_model::{Activity, NodeId, RestartTurn};
use aspen_raft::RaftHandle;
use aspen_service::Services;
use aspen_service::members::RaftCluster;
use aspen_store::state::StateReader;
use aspen_store::state::disk_health::DiskHealth;
use async_trait::async_trait;
use serde_json::Value;

use super::hashes::Hashes;
use aspen_transport::Dialer;

/// The agent of a node: it reports on the node, operates it, and serves the leader's control calls.
pub struct Agent {
    /// The node's Raft.
    pub raft: RaftHandle,
    /// Its service.
    pub service: Services,
    /// Its state.
    pub reader: StateReader,
    /// Its disk.
    pub disk: Arc<DiskHealth>,
    /// Its view of the cluster.
    pub cluster: Arc<RaftCluster>,
    /// Its connections to other nodes.
    pub dialer: Dialer,
    /// What it knows from comparisons of keys.
    pub hashes: Arc<Hashes>,
    /// Its process.
    pub host: Box<dyn Host>,
    /// When the process started.
    pub started: Instant,
    /// The URLs that the node advertises to clients.
    pub client_urls: Vec<String>,
    /// The address at which the node serves a relay.
    pub serve_relay: Option<String>,
}

impl Agent {
    pub(crate) fn node_id(&self) -> NodeId {
        self.dialer.node_id()
    }
}

/// The process that a node runs in: its settings, logs, metrics and files.
#[async_trait]
pub trait Host: Send + Sync + 'static {
    /// The setting `leader_priority` in force.
    fn leader_priority(&self) -> u32;

    /// Whether the node was told to stop.
    fn is_stopping(&self) -> bool;

    /// The progress of its restart, once it was asked for one.
    fn restart_turn(&self) -> Option<RestartTurn>;

    /// The log filter in force.
    fn log_filter(&self) -> String;

    /// Sets the log filter, or restores the configured one. Returns the new filter and the previous one.
    ///
    /// # Errors
    /// What is wrong with the filter.
    fn set_log_filter(&self, filter: Option<&str>) -> Result<(String, String), String>;

    /// The last warnings and errors, as a JSON array.
    fn recent_problems(&self) -> Value;

    /// The settings in force, as a configuration file without secrets.
    fn settings(&self) -> String;

    /// The metrics, as Prometheus text.
    fn metrics(&self) -> String;

    /// The load of the last minutes.
    fn activity(&self) -> Activity;

    /// Counts the load of the node's clients for a while, unless too many measurements are in progress.
    async fn measure_load(&self, form: TopForm) -> Option<TopReplyForm>;

    /// The files in the data directory, as a JSON array.
    ///
    /// # Errors
    /// If the disk does not list them within `timeout`.
    async fn files(&self, timeout: Duration) -> Result<Value, String>;
}
