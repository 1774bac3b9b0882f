//! The operator's calls that operate on one particular node. The request can go to any member, which forwards
//! it to that node.
//!
//! All of these operations are safe to retry: the node repeats the work, or finds it done.

use aspen_model::json::LogFilterForm;
use aspen_model::status::MemberReport;
use aspen_model::{Election, FilesCompacted, LogFilterSet, NodeId, SnapshotMade};
use bytes::Bytes;

use super::Admin;
use crate::request::Repeat;
use crate::retry::Decodable;
use crate::{ClientError, to_json};

impl Admin<'_> {
    /// Returns a node's report on its own state, as `aspen node show` does.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn inspect_node(self, node_id: NodeId) -> Result<MemberReport, ClientError> {
        self.client.fetch(format!("/nodes/{node_id}")).await
    }

    /// Makes a node take a snapshot of its state, and waits until it is done.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn snapshot_node(self, node_id: NodeId) -> Result<SnapshotMade, ClientError> {
        self.operate(node_id, "snapshot", Bytes::new()).await
    }

    /// Makes a node defragment the database file that holds its keys, and waits until it is done.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn compact_files_of(self, node_id: NodeId) -> Result<FilesCompacted, ClientError> {
        self.operate(node_id, "compact-files", Bytes::new()).await
    }

    /// Makes a node start an election. If the current leader still reaches a majority, it stays the leader.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn elect_node(self, node_id: NodeId) -> Result<Election, ClientError> {
        self.operate(node_id, "elect", Bytes::new()).await
    }

    /// Sets a node's log filter. `None` restores the configured filter.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn set_log_filter_of(
        self,
        node_id: NodeId,
        filter: Option<String>,
    ) -> Result<LogFilterSet, ClientError> {
        self.operate(node_id, "log-filter", to_json(&LogFilterForm { filter })).await
    }

    /// Returns a node's support bundle: a JSON object with the information for diagnosing its problems.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn support_bundle_of(self, node_id: NodeId) -> Result<serde_json::Value, ClientError> {
        self.client.fetch(format!("/nodes/{node_id}/support-bundle")).await
    }

    async fn operate<R: Decodable>(
        self,
        node_id: NodeId,
        operation: &str,
        body: Bytes,
    ) -> Result<R, ClientError> {
        self.client.send(self.slow_call(format!("/nodes/{node_id}/{operation}"), body, Repeat::Freely)).await
    }
}
