//! Bootstraps a cluster from the initial members that the configuration names. This file has the calls
//! between those members. It also decides whether a node that has no log yet may vote.

use std::time::Duration;

use aspen_membership::bootstrap::founding::{BootstrapRefusal, BootstrapView, may_vote_without_log};
use aspen_model::{Founders, Founding, NodeId, Peer};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::observe;
use aspen_service::members::answers;
use futures::future::BoxFuture;
use iroh::endpoint::Connection;

use crate::peer::connection::call::{Callee, call};
use crate::peer::connection::dialer::Dialer;
use crate::peer::connection::links::ConnectionClass;
use crate::ticket::node::public_key;
use crate::wire::messages::{AgreeToBootstrap, AskBootstrap, RaftRpcProtocol};

/// Makes and answers the calls by which the configured initial members bootstrap a cluster.
#[derive(Clone)]
pub struct StaticBootstrap {
    dialer: Dialer,
    /// The initial members, if the settings ask for a static bootstrap.
    founders: Option<Founders>,
}

impl StaticBootstrap {
    /// Creates this node's side of the bootstrap protocol. `founders` lists the initial members. If it is
    /// `None`, this node only tells callers that it takes no part in a bootstrap.
    pub fn new(dialer: Dialer, founders: Option<Founders>) -> Self {
        Self { dialer, founders }
    }

    /// Returns what this node reports to the other initial members during a bootstrap, such as its list of
    /// initial members and whether it has a log.
    pub async fn bootstrap_view(&self, raft: &RaftHandle) -> BootstrapView {
        answers::bootstrap_view(raft, &self.dialer.endpoint.metadata, self.founders.clone()).await
    }

    /// Asks another node for its state in the bootstrap.
    ///
    /// # Errors
    /// Why there is no answer.
    pub fn ask_bootstrap(&self, node_id: NodeId) -> BoxFuture<'_, Result<BootstrapView, String>> {
        Box::pin(self.to_founder(node_id, |client| async move { client.rpc(AskBootstrap).await }))
    }

    /// Asks another node to agree to a bootstrap.
    ///
    /// # Errors
    /// Why the node did not answer, or why it does not agree.
    pub fn propose_bootstrap<'a>(
        &'a self,
        node_id: NodeId,
        founding: &'a Founding,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let request = AgreeToBootstrap(founding.clone());
            let answer = self.to_founder(node_id, |client| async move { client.rpc(request).await }).await?;
            answer.map_err(|refusal| refusal.to_string())
        })
    }

    async fn to_founder<T, F: Future<Output = irpc::Result<T>>>(
        &self,
        node_id: NodeId,
        ask: impl FnOnce(irpc::Client<RaftRpcProtocol>) -> F,
    ) -> Result<T, String> {
        let connection = self
            .dialer
            .connection(node_id, ConnectionClass::Control)
            .await
            .map_err(|error| error.to_string())?;
        // Use the long stall timeout, because the callee may write to its disk before it answers.
        let limit: Duration = self.dialer.endpoint.timeouts.stall;
        call(Callee::Connected(&connection), limit, ask).await.map_err(|error| error.to_string())
    }

    /// Closes all connections to the initial member `founder`. This forces a new connection, whose opening
    /// hello message tells that member the ID of the new cluster.
    pub fn close_connections_to(&self, founder: &Peer) {
        self.dialer.links.close_all_of(founder.info.public_key, b"the cluster was bootstrapped");
    }

    /// Decides whether to agree to `founding`, the bootstrap that the initial member with the lowest ID has
    /// proposed over `connection`.
    pub(crate) async fn agree_to_bootstrap(
        &self,
        connection: &Connection,
        raft: &RaftHandle,
        founding: Founding,
    ) -> Result<(), BootstrapRefusal> {
        let own = self.bootstrap_view(raft).await;
        let endpoint = &self.dialer.endpoint;
        let caller = endpoint.book.admitted(&public_key(&connection.remote_id()));
        answers::agree(&own, endpoint.metadata.clone(), caller, founding).await
    }

    /// Returns an error if this node must not vote: it has no log, and has not agreed to bootstrap this
    /// cluster. Raft would let a node without a log vote for any candidate. That is unsafe if the node has
    /// lost its disk, including writes that it had acknowledged.
    pub(crate) fn ensure_may_vote(&self, raft: &RaftHandle) -> Result<(), String> {
        let metadata = &self.dialer.endpoint.metadata;
        if observe::with_metrics(raft, observe::is_initialized)
            || may_vote_without_log(metadata.founding().as_ref(), metadata.cluster_id())
        {
            return Ok(());
        }
        Err(format!(
            "node {} has no log of this cluster, so it does not vote",
            self.dialer.endpoint.node_id()
        ))
    }
}
