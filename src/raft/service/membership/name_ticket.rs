//! A member issues a ticket to a node that has proved the secret. The reconciler replaces the member that had its name.

use std::sync::Arc;

use aspen_model::{ClusterError, ClusterVersion, KvError, Member, PublicKey, Role};
use aspen_raft::backend::ClusterController;
use aspen_raft::service::Services;
use aspen_raft::service::membership::RaftCluster;
use aspen_store::mvcc::error::StateError;
use aspen_transport::Dialer;
use aspen_transport::ticket::join::JoinSecret;

/// Lifetime of a ticket. The node redeems it at once, and retries for a minute.
const TICKET_TTL_MS: u64 = 5 * 60 * 1_000;

/// Time for which the leader must not have heard from a member before another node gets its name: several heartbeats.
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
        if self.is_barred(key).map_err(|error| error.to_string())? {
            return Err(format!(
                "an operator has removed the key {key}. Start the node with a ticket from `aspen ticket new`, or on an empty data directory with a new key"
            ));
        }
        // The members' own records follow a replacement only with their next poll.
        let is_recorded = |key: &PublicKey| {
            let machine = self.services.replica.reader().machine(key).ok().flatten();
            machine.is_some_and(|machine| machine.entry.as_deref() == Some(name))
        };
        let has_name = |member: &&Member| {
            member
                .public_key
                .is_some_and(|other| other != key && (replaces.contains(&other) || is_recorded(&other)))
        };
        let members = self.cluster.status().members;
        let is_older =
            |it: &Member| it.supports_version.is_some_and(|supports| supports < ClusterVersion::FOURTH);
        for old in members.iter().filter(has_name) {
            // Such a leader would give the new node a vote beside the old one.
            if members.iter().any(|it| it.role == Role::Leader && is_older(it)) {
                return Err("the leader runs an older release, so only it can replace a member".to_owned());
            }
            self.ensure_silent(old, name)?;
        }
        let secret = JoinSecret::random();
        self.cluster.issue_ticket(secret.hash(), TICKET_TTL_MS, 1).await.map_err(explain)?;
        self.services.audit.note(AUDIT_USER, "ticket new", &format!("for {name} ({key})"));
        Ok(secret)
    }

    fn is_barred(&self, key: PublicKey) -> Result<bool, StateError> {
        self.services.replica.is_barred(key)
    }

    fn ensure_silent(&self, old: &Member, name: &str) -> Result<(), String> {
        let node_id = old.node_id;
        let responds = old.role == Role::Leader
            || node_id == self.dialer.node_id()
            || old.last_heard_ms.is_some_and(|ago_ms| ago_ms < UNRESPONSIVE_AFTER_MS);
        if responds {
            return Err(format!(
                "{name} is the name of node {node_id}, which has responded within the last seconds. If that node still runs, stop it, or give the new one its own name"
            ));
        }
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
