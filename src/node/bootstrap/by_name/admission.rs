//! A member admits a node that has proved the secret: it removes the member that the node replaces, and issues a ticket.
//!
//! The old member goes first. With both in the membership, a cluster of three would need three of four voters.

use std::sync::Arc;

use aspen_model::{ClusterError, KvError, Member, MembershipChange, PublicKey, Role};
use aspen_raft::backend::ClusterController;
use aspen_raft::peers::Peers;
use aspen_raft::service::Services;
use aspen_raft::service::membership::RaftCluster;
use aspen_transport::Dialer;
use aspen_transport::discovery::peers::KnownPeers;
use aspen_transport::ticket::join::JoinSecret;

/// Lifetime of a ticket. The node redeems it at once, and retries for a minute.
const TICKET_TTL_MS: u64 = 5 * 60 * 1_000;

/// Time for which the leader must not have heard from a member before it is replaced: several heartbeats.
const UNRESPONSIVE_AFTER_MS: u64 = 3_000;

/// The user that the audit log names.
const AUDIT_USER: &str = "cluster secret";

/// What a member admits nodes with.
#[derive(Clone)]
pub(super) struct Admission {
    pub cluster: Arc<RaftCluster>,
    pub services: Services,
    pub dialer: Dialer,
}

impl Admission {
    /// Returns the secret of a ticket for `key`, or why there is none. The reasons contain no times, so that the caller
    /// logs each once.
    pub async fn admit(
        &self,
        key: PublicKey,
        name: &str,
        replaces: &[PublicKey],
    ) -> Result<JoinSecret, String> {
        // This read is linearizable, so the membership and the removed keys below are current.
        self.cluster.tickets().await.map_err(explain)?;
        let members = self.cluster.status().members;
        let removed = self.services.replica.reader().former_members().map_err(|error| error.to_string())?;
        let same_key = members.iter().find(|member| member.public_key == Some(key));
        if same_key.is_some() || removed.contains(&key) {
            let owner =
                same_key.map_or("a removed member".to_owned(), |member| format!("node {}", member.node_id));
            return Err(format!(
                "the key {key} belongs to {owner}, and the cluster secret admits only new keys. Start the node on an empty data directory without secret_key_file, so that it generates one"
            ));
        }
        for old in
            members.iter().filter(|member| member.public_key.is_some_and(|key| replaces.contains(&key)))
        {
            self.remove(old, name).await?;
        }
        let secret = JoinSecret::random();
        self.cluster.issue_ticket(secret.hash(), TICKET_TTL_MS, 1).await.map_err(explain)?;
        self.services.audit.note(AUDIT_USER, "ticket new", &format!("for {name} ({key})"));
        Ok(secret)
    }

    async fn remove(&self, old: &Member, name: &str) -> Result<(), String> {
        let node_id = old.node_id;
        let responds = old.role == Role::Leader
            || node_id == self.dialer.node_id()
            || old.last_heard_ms.is_some_and(|ago_ms| ago_ms < UNRESPONSIVE_AFTER_MS)
            || KnownPeers::new(self.dialer.clone()).greet(node_id).await;
        if responds {
            return Err(format!(
                "{name} is the name of node {node_id}, which has responded within the last seconds. If that node still runs, stop it, or give the new one its own name"
            ));
        }
        let change = MembershipChange { remove: [node_id].into(), ..MembershipChange::default() };
        self.cluster.change_membership(change).await.map_err(explain)?;
        tracing::warn!(
            "removed node {node_id}: it does not respond, and its name {name} leads to a node without data"
        );
        self.services.audit.note(AUDIT_USER, "member remove", &format!("node {node_id}, replaced at {name}"));
        Ok(())
    }
}

fn explain(error: ClusterError) -> String {
    match error {
        ClusterError::Kv(KvError::NoQuorum { .. }) => {
            "the cluster has no quorum. Start the members that still have their data. If a majority has lost it, stop one of the remaining members and run `aspen-node recover` on it".to_owned()
        }
        other => other.to_string(),
    }
}
