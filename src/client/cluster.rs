//! Client calls for the status of the cluster, and the helpers that build and send a call.

use std::time::Duration;

use aspen_model::json::HealthForm;
use aspen_model::{ClusterStatus, status};
use bytes::Bytes;
use hyper::{Method, StatusCode};
use serde::Deserialize;

use super::gateway::Subject;
use super::request::{Call, Deadline, Path, Repeat};
use super::{ClientError, KvClient};
use crate::retry::Decodable;

/// Timeout for one node to report its view of the cluster. It is short, so that a node that hangs leaves time
/// to ask the others.
const NODE_VIEW_ATTEMPT_TIMEOUT_MS: u64 = 2_000;

impl KvClient {
    /// The cluster as the answering node sees it.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn status(&self) -> Result<ClusterStatus, ClientError> {
        self.get_node_view("/cluster", None).await
    }

    /// Asks the answering node which failures the cluster would survive, and what problems it has, as `aspen
    /// doctor` does. It needs no leader.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn doctor(&self) -> Result<status::Diagnosis, ClientError> {
        // An attempt may take as long as a read, because a node that doubts its quorum asks Raft for it.
        let call = self.call(Method::GET, "/doctor", Bytes::new(), Repeat::Freely);
        self.send(Call { probes_first: true, ..call }).await
    }

    /// Reports whether the answering node serves requests. An unhealthy node's report is a result, not an
    /// error.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn health(&self) -> Result<HealthForm, ClientError> {
        if let Some(health) = self.inner.own_health.as_ref().and_then(|health| (health.0)()) {
            return Ok(health);
        }
        self.get_node_view("/health", Some(StatusCode::SERVICE_UNAVAILABLE)).await
    }

    /// Returns the client URLs of all members, as etcd's clients discover them.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn client_urls(&self) -> Result<Vec<String>, ClientError> {
        #[derive(Deserialize)]
        struct List {
            #[serde(default)]
            members: Vec<Member>,
        }
        #[derive(Deserialize)]
        struct Member {
            #[serde(default, rename = "clientURLs")]
            urls: Vec<String>,
        }
        let call =
            self.call(Method::POST, "/v3/cluster/member/list", Bytes::from("{}"), Repeat::Concurrently);
        let list: List = self.send(Call { gateway: Some(Subject::default()), ..call }).await?;
        Ok(list.members.into_iter().flat_map(|member| member.urls).collect())
    }

    /// Builds a `Call`, without sending it, whose deadline is the client's normal timeout from now.
    pub(super) fn call(&self, method: Method, path: impl Into<Path>, body: Bytes, repeat: Repeat) -> Call {
        Call::new(method, path, body, repeat, Deadline::after(self.inner.timeout))
    }

    pub(super) async fn send<R: Decodable>(&self, call: Call) -> Result<R, ClientError> {
        self.inner.http.call(&call).await
    }

    pub(super) async fn fetch<R: Decodable>(&self, path: impl Into<Path>) -> Result<R, ClientError> {
        self.send(self.call(Method::GET, path, Bytes::new(), Repeat::Concurrently)).await
    }

    /// Sends a GET request that one node answers from its own view of the cluster. That node waits at most
    /// 1.5 seconds for information from the other nodes. The client prefers to ask a node that is ready. A
    /// response with the error status `also_answer` is parsed as a normal reply.
    pub(super) async fn get_node_view<R: Decodable>(
        &self,
        path: &'static str,
        also_answer: Option<StatusCode>,
    ) -> Result<R, ClientError> {
        let call = self.call(Method::GET, path, Bytes::new(), Repeat::Freely);
        let attempt_timeout = Duration::from_millis(NODE_VIEW_ATTEMPT_TIMEOUT_MS);
        self.send(Call { also_answer, attempt_timeout, probes_first: true, ..call }).await
    }
}
