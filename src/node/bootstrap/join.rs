//! Coming into a cluster with a ticket.
//!
//! First the ticket is taken to a member, which allots the node its id: only then is there a directory that
//! votes and a log could belong to. Once the node runs, it asks to be made a member, until it is. Both are
//! asked for again after a crash, and answered the same.
//!
//! # Invariants
//! - The id and the cluster are on disk, in one step, before anything else of the node is.
//! - A node that has come in never looks at a ticket again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_model::{ClusterId, ClusterVersion, NodeId, Peer, PublicKey};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::observe;
use aspen_store::disk::Disk;
use aspen_store::metadata::{Metadata, MetadataError};
use aspen_store::state::StateReader;
use aspen_store::wal::{DiskLog, LOG_DIR, OpenLogError};
use aspen_transport::Dialer;
use aspen_transport::bootstrap::join::{self, JoinError, JoinRequest, Welcomed};
use aspen_transport::endpoint::reach::Reach;
use aspen_transport::endpoint::relay_pass::RelayPass;
use aspen_transport::interfaces::networks::Networks;
use aspen_transport::ticket::join::{JoinTicket, ParseJoinTicketError};

use crate::config::Config;
use crate::identity::Identity;

/// Time for a new node to be admitted. After it the process ends with the reason.
pub(crate) const JOIN_TIMEOUT_MS: u64 = 60_000;

/// Pause before a new node asks again.
const JOIN_RETRY_INTERVAL_MS: u64 = 500;

/// Why a node did not come into a cluster.
#[derive(Debug, thiserror::Error)]
pub enum ComeInError {
    /// The ticket as such.
    #[error("the join ticket cannot be used: {0}")]
    Ticket(#[from] ParseJoinTicketError),
    /// A member said no.
    #[error("this node was not admitted to cluster {cluster_id}: {source}")]
    Refused {
        /// The ticket's cluster.
        cluster_id: ClusterId,
        /// Why.
        source: JoinError,
    },
    /// No member let it in in time.
    #[error(
        "this node could not join cluster {cluster_id} within {} s: {source}. Check that the cluster has a quorum and that its UDP ports or its relay are reachable, then restart the node",
        JOIN_TIMEOUT_MS / 1_000
    )]
    TimedOut {
        /// The ticket's cluster.
        cluster_id: ClusterId,
        /// The last reason.
        source: JoinError,
    },
    /// The directory is another cluster's.
    #[error(
        "the data directory belongs to cluster {own}, but the join ticket is for cluster {given}: give the node an empty data directory"
    )]
    OtherCluster {
        /// The directory's.
        own: ClusterId,
        /// The ticket's.
        given: ClusterId,
    },
    /// The directory was made without a ticket.
    #[error(
        "the data directory belongs to node {node_id}, which was started without a join ticket and is not in a cluster: give the new node an empty data directory"
    )]
    HasId {
        /// Whose it is.
        node_id: NodeId,
    },
    /// The id could not be written down.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// The empty log could not be made.
    #[error(transparent)]
    Log(#[from] OpenLogError),
}

/// A ticket that has been read, and what it is to be used for.
#[derive(Clone, Debug)]
pub(crate) struct ComeIn {
    pub(crate) ticket: JoinTicket,
    wants_vote: bool,
    networks: Networks,
}

impl ComeIn {
    pub(crate) fn new(ticket: &str, config: &Config) -> Result<Self, ComeInError> {
        Ok(Self::with(ticket.parse()?, config))
    }

    pub(crate) fn with(ticket: JoinTicket, config: &Config) -> Self {
        Self { ticket, wants_vote: !config.learner, networks: config.networks() }
    }

    /// The ticket's cluster.
    pub(crate) fn cluster_id(&self) -> ClusterId {
        self.ticket.cluster_id
    }

    /// What the cluster's relays are shown, which do not know this node yet.
    pub(crate) fn relay_pass(&self, identity: &Identity) -> RelayPass {
        RelayPass::of(&self.ticket, &identity.public_key())
    }

    fn request(&self, incarnation: u64) -> JoinRequest {
        let JoinTicket { cluster_id, secret, .. } = self.ticket.clone();
        let (wants_vote, supports) = (self.wants_vote, ClusterVersion::NEWEST);
        JoinRequest { cluster_id, secret, incarnation, wants_vote, supports, info: None }
    }

    /// Whether the data directory has an ID in the ticket's cluster. One that has an ID elsewhere is refused.
    pub(crate) fn is_redeemed_in(&self, metadata: &Metadata) -> Result<bool, ComeInError> {
        let given = self.ticket.cluster_id;
        match (metadata.is_named(), metadata.cluster_id()) {
            (true, Some(own)) if own == given => Ok(true),
            (_, Some(own)) => Err(ComeInError::OtherCluster { own, given }),
            (true, None) => Err(ComeInError::HasId { node_id: metadata.node_id() }),
            (false, None) => Ok(false),
        }
    }

    /// Makes sure that the data directory has an id in the ticket's cluster. Where it has none yet, a member
    /// is asked for one.
    pub(crate) async fn settle(
        &self,
        disk: Arc<dyn Disk>,
        data_dir: &std::path::Path,
        identity: &Identity,
        reach: &Reach,
    ) -> Result<(), ComeInError> {
        let given = self.ticket.cluster_id;
        let metadata = Metadata::open_unnamed_on(&*disk, data_dir, identity.public_key())?;
        if self.is_redeemed_in(&metadata)? {
            return Ok(());
        }
        tracing::info!(cluster_id = %given, "joining cluster {given} with a ticket");
        let Welcomed { node_id, members } = self.redeem(identity, reach, metadata.incarnation()).await?;
        // First, an empty log: once the directory belongs to a cluster, one that is missing was lost.
        let log = data_dir.join(LOG_DIR);
        drop(DiskLog::open_on(disk, &log, Arc::default())?);
        metadata.name(node_id, given, &members)?;
        tracing::info!(cluster_id = %given, "admitted to cluster {given} as node {node_id}");
        Ok(())
    }

    async fn redeem(
        &self,
        identity: &Identity,
        reach: &Reach,
        incarnation: u64,
    ) -> Result<Welcomed, ComeInError> {
        let (cluster_id, request) = (self.ticket.cluster_id, self.request(incarnation));
        let until = Instant::now() + Duration::from_millis(JOIN_TIMEOUT_MS);
        let mut said = String::new();
        loop {
            let key = identity.secret_key().clone();
            let mut ticket = self.ticket.clone();
            for member in &mut ticket.members {
                self.networks
                    .restrict(&mut member.info, &[std::net::SocketAddr::new(reach.bind_addr.ip(), 0)]);
            }
            match join::redeem(key, reach, &ticket, &request).await {
                Ok(welcomed) => return Ok(welcomed),
                Err(source @ (JoinError::Refused { .. } | JoinError::Legacy(_))) => {
                    return Err(ComeInError::Refused { cluster_id, source });
                }
                Err(source) if Instant::now() >= until => {
                    return Err(ComeInError::TimedOut { cluster_id, source });
                }
                Err(source) => say_once(&mut said, &source),
            }
            tokio::time::sleep(Duration::from_millis(JOIN_RETRY_INTERVAL_MS)).await;
        }
    }

    /// Asks once to be made a member, unless this node has been one.
    pub(crate) async fn become_member(
        &self,
        dialer: &Dialer,
        raft: &RaftHandle,
        reader: &StateReader,
        metadata: &Metadata,
    ) -> Result<(), JoinError> {
        if has_joined(raft, reader, metadata) {
            return Ok(());
        }
        // The ticket begins with the member that has answered last.
        let mut members: Vec<Peer> = dialer.book().all();
        let known: Vec<PublicKey> = members.iter().map(|peer| peer.info.public_key).collect();
        members.extend(
            self.ticket.members.iter().filter(|peer| !known.contains(&peer.info.public_key)).cloned(),
        );
        let rank = |peer: &Peer| {
            self.ticket.members.iter().position(|it| it.info.public_key == peer.info.public_key)
        };
        members.sort_by_key(|peer| rank(peer).unwrap_or(usize::MAX));
        join::ask_to_join(&dialer.endpoint, &members, self.request(metadata.incarnation())).await.map(drop)
    }
}

/// Whether a committed entry has added this node. Having a log is not enough: a new leader may discard that entry.
fn has_joined(raft: &RaftHandle, reader: &StateReader, metadata: &Metadata) -> bool {
    observe::look(raft, |metrics| metrics.committed_membership_config.get_node(&metrics.id).is_some())
        || reader
            .former_ids()
            .is_ok_and(|former| former.get(&metadata.public_key()) == Some(&metadata.node_id()))
}

pub(crate) fn say_once(said: &mut String, error: &JoinError) {
    let reason = error.to_string();
    if *said != reason {
        tracing::warn!("not admitted to the cluster yet: {reason}");
        *said = reason;
    }
}
