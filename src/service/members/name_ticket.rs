//! Serves nodes that join by host name. A member issues a join ticket to such a node once the node has proved
//! that it knows the cluster secret.
//!
//! If another member had that host name before, the leader automatically replaces that member with the new
//! node.

use std::sync::Arc;

use aspen_membership::bootstrap::by_name::Affiliation;
use aspen_membership::entry::names::{self, Claim, NameRefusal};
use aspen_membership::entry::{Keys, Settings};
use aspen_model::{PublicKey, SecretHash};
use aspen_raft::backend::ClusterController;
use aspen_store::metadata::Metadata;
use aspen_store::mvcc::error::StateError;
use aspen_store::runtime;
use futures::future::BoxFuture;

use super::{RaftCluster, facts};
use crate::Services;

/// Lifetime of a join ticket that is issued to a node that joins by host name. It is ample: the node redeems
/// the ticket at once, and retries for a minute.
const TICKET_TTL_MS: u64 = 5 * 60 * 1_000;

/// The user name under which the audit log records tickets for nodes that join by host name.
const AUDIT_USER: &str = "cluster secret";

/// Issues join tickets to nodes that join by host name, and records which public key belongs to each host
/// name.
#[derive(Clone)]
pub struct NameTickets {
    /// The cluster controller through which the join tickets are issued.
    pub cluster: Arc<RaftCluster>,
    /// Gives access to the replicated state and the audit log.
    pub services: Services,
    /// Stores the public key of each host name on this node's disk.
    pub metadata: Metadata,
}

impl NameTickets {
    /// Answers another node that has contacted this node by host name. The answer says whether this node is a
    /// member of a cluster, is ready to bootstrap one, or neither.
    ///
    /// # Errors
    ///
    /// The reason why this node refuses to answer, for example that `aspen-node recover` has replaced its
    /// cluster.
    pub async fn affiliation(&self, settings: &Settings) -> Result<Affiliation, NameRefusal> {
        self.ensure_serving()?;
        let has_log = facts::has_log(&self.services.replica.raft).await;
        names::affiliation(settings, facts::directory(&self.metadata), has_log)
    }

    /// Issues a join ticket to the node with host name `name` and public key `key`. `hash` is the hash of the
    /// ticket's secret. `holders` are the public keys that the members have on record for that host name, as
    /// collected by the joining node.
    ///
    /// # Errors
    ///
    /// The reason why the node gets no ticket.
    pub fn issue<'a>(
        &'a self,
        settings: &'a Settings,
        (name, key): (String, PublicKey),
        mut holders: Vec<PublicKey>,
        hash: SecretHash,
    ) -> BoxFuture<'a, Result<(), NameRefusal>> {
        Box::pin(async move {
            self.ensure_serving()?;
            if !settings.names.contains(&name) {
                return Err(NameRefusal::NotListed(name));
            }
            holders.extend(self.metadata.roster().keys.get(&name));
            // The list of tickets is not used. The call is made because it is a linearizable read, which
            // ensures that the membership and the removed keys read below are current.
            self.cluster.tickets().await?;
            let is_barred = self.is_barred(key).map_err(failed)?;
            // Also add the public key of each member that the replicated state records under this host name.
            // This node's local table of names and keys may be outdated. If another machine has taken over
            // the name, the table shows that only after this node next polls the host names.
            let is_recorded = |key: &PublicKey| {
                let machine = self.services.replica.reader().machine(key).ok().flatten();
                machine.is_some_and(|machine| machine.entry.as_ref() == Some(&name))
            };
            let members = self.cluster.status().members;
            holders.extend(members.iter().filter_map(|member| member.public_key).filter(is_recorded));
            let claim = Claim { key, name: &name, holders: &holders, is_barred };
            names::ensure_may_issue(&claim, self.metadata.node_id(), &members)?;
            self.cluster.issue_ticket(hash, TICKET_TTL_MS, 1).await?;
            self.services.audit.note(AUDIT_USER, "ticket new", &format!("for {name} ({key})"));
            self.record(settings, [(name, key)].into()).await
        })
    }

    /// Updates this node's on-disk table that maps each host name in `settings` to a public key. `leads` has
    /// the public key of the node that answered at each host name. If a name's stored key belongs to a
    /// cluster member, it is not replaced, unless members have swapped their host names.
    ///
    /// # Errors
    ///
    /// The metadata cannot be written.
    pub async fn record(&self, settings: &Settings, leads: Keys) -> Result<(), NameRefusal> {
        let members = self.cluster.status().members.into_iter().filter_map(|it| it.public_key);
        let members: Vec<PublicKey> = members.chain([settings.key]).collect();
        let metadata = self.metadata.clone();
        let listed = settings.names.clone();
        let change = move || {
            metadata.change_roster(|roster| names::assign(&mut roster.keys, &listed, &members, &leads))
        };
        runtime::blocking(change).await.map_err(failed)?.map_err(failed)
    }

    fn ensure_serving(&self) -> Result<(), NameRefusal> {
        if self.services.replica.is_replaced() { Err(NameRefusal::Replaced) } else { Ok(()) }
    }

    fn is_barred(&self, key: PublicKey) -> Result<bool, StateError> {
        self.services.replica.is_barred(key)
    }
}

fn failed(error: impl std::error::Error) -> NameRefusal {
    NameRefusal::Failed(error.to_string())
}
