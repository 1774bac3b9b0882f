//! How a running node answers the other initial members during a bootstrap, and machines that ask for a new
//! node ID.
//!
//! # Invariants
//!
//! A machine's request for a new ID (an application) is passed to the leader only if this member knows the
//! machine's public key or join ticket.

use aspen_membership::application::{Answer, ApplyCall, Decision};
use aspen_membership::bootstrap::founding::{BootstrapRefusal, BootstrapView, ensure_agrees};
use aspen_model::{ClusterId, Founders, Founding, JoinRefusal, NodeId, PublicKey};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::observe;
use aspen_store::metadata::Metadata;
use aspen_store::runtime;
use futures::future::BoxFuture;

use super::facts::has_log;
use crate::Services;

/// Returns what this node knows about the bootstrap of its cluster. `founders` lists the cluster's initial
/// members if this node is one of them, and is `None` otherwise.
pub async fn bootstrap_view(
    raft: &RaftHandle,
    metadata: &Metadata,
    founders: Option<Founders>,
) -> BootstrapView {
    BootstrapView {
        founders,
        cluster_id: metadata.cluster_id(),
        agreed: metadata.founding().map(|founding| founding.cluster_id),
        has_log: has_log(raft).await,
        incarnation: metadata.incarnation(),
    }
}

/// Agrees to the bootstrap `founding` that the node `caller` proposes, and stores that agreement on disk.
///
/// # Errors
///
/// The reason why this node refuses, or could not store its agreement.
pub async fn agree(
    own: &BootstrapView,
    metadata: Metadata,
    caller: Option<NodeId>,
    founding: Founding,
) -> Result<(), BootstrapRefusal> {
    ensure_agrees(own, metadata.node_id(), caller, &founding)?;
    let agreed = runtime::blocking(move || metadata.agree_to(&founding)).await;
    let agreed = agreed.map_err(|error| BootstrapRefusal::NotNoted(error.to_string()))?;
    agreed.map_err(|error| BootstrapRefusal::NotNoted(error.to_string()))
}

/// What the transport knows about a machine that has sent this node a request.
#[derive(Clone, Copy, Debug)]
pub struct Machine {
    /// The public key with which the machine has authenticated.
    pub key: PublicKey,
    /// Whether this node has ever known the public key `key` as the key of a cluster member, now or in the
    /// past.
    pub was_member: bool,
    /// Whether this node's settings list `key` among the members.
    pub is_listed: bool,
}

/// Builds the answer to a machine that asks about this node's cluster. The answer has the cluster ID, whether
/// there is a leader, and whether this node knows the machine's public key. It is `NoCluster` if this node
/// belongs to no cluster yet.
pub fn cluster(services: &Services, metadata: &Metadata, caller: Machine) -> Answer {
    let replica = &services.replica;
    let Some(cluster_id) =
        metadata.cluster_id().filter(|_| observe::with_metrics(&replica.raft, observe::is_initialized))
    else {
        return Answer::NoCluster;
    };
    let knows_caller = caller.was_member
        || replica
            .reader
            .admitted()
            .is_ok_and(|all| all.iter().any(|(_, node)| node.public_key == caller.key));
    Answer::Cluster { cluster_id, has_leader: replica.has_leader(), knows_caller }
}

/// Answers a machine's request for a new node ID. `given` is the ID of the cluster that the machine wants to
/// join. The returned answer has an empty member list, which the transport fills in if the machine is
/// admitted.
pub fn application<'a>(
    services: &'a Services,
    metadata: &'a Metadata,
    caller: Machine,
    given: ClusterId,
    mut call: ApplyCall,
) -> BoxFuture<'a, Answer> {
    Box::pin(async move {
        let Answer::Cluster { cluster_id, knows_caller, .. } = cluster(services, metadata, caller) else {
            return Answer::NoCluster;
        };
        if given != cluster_id {
            return Answer::Failed(JoinRefusal::OtherCluster { given, own: Some(cluster_id) }.into());
        }
        call.application.joiner.public_key = caller.key;
        call.ticket = call.ticket.filter(|hash| services.replica.reader.knows_ticket(hash).unwrap_or(false));
        if !knows_caller && !caller.is_listed && call.ticket.is_none() {
            return Answer::Decided(Decision::NotDeclared(None), Vec::new());
        }
        services
            .forwarded
            .apply(call)
            .await
            .map_or_else(Answer::Failed, |decision| Answer::Decided(decision, Vec::new()))
    })
}
