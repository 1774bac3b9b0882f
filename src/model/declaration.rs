//! What the settings of a node say about its machine and about the members of its cluster.
//!
//! A declaration is sent as JSON in a node's report. These types may get more fields, each with a default.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{NodeId, PublicKey, RollbackTerms};

/// The settings that a node reports to the leader, which changes the membership to match them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Declaration {
    /// The name of its machine.
    pub name: String,
    /// The machines that should be members, from `initial_cluster`, or from `peers` with a static bootstrap. A list from `peers`
    /// may leave out the node itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub list: Option<Vec<Listed>>,
    /// Sixteen bits of a hash of its cluster secret, which show whether two secrets differ.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_check: Option<u16>,
    /// Whether the node's setting `healing` is off, which forbids replacing a node ID without an operator.
    pub forbids_healing: bool,
    /// Its setting `healing_backoff_s`.
    pub healing_backoff_s: u64,
    /// The members that `aspen-node recover` on this node has removed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<NodeId>,
    /// Its declared users and roles, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<UsersReport>,
    /// The node's settings and timer that determine when the cluster version may be raised, after which the upgrade cannot be
    /// rolled back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollback: Option<RollbackTerms>,
}

/// How the users and roles in a node's settings compare with those stored in the cluster. Nothing in this report is computed
/// from a password.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsersReport {
    /// The revision of the cluster's users and roles with which the node has compared its settings. It is absent until the first
    /// comparison.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auth_revision: Option<u64>,
    /// A digest of each declared user and role, and of `auth_enabled`.
    pub entries: BTreeSet<u32>,
    /// The cluster's password hashes that match the passwords in this node's settings. Each is identified by a digest of its salt.
    pub held: BTreeSet<u32>,
    /// The cluster's password hashes that this node has not yet checked against its settings. Each is identified by a digest of
    /// its salt.
    pub unverified: BTreeSet<u32>,
}

/// One machine in a node's list of the intended members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Listed {
    /// Its host and port, if the list is `initial_cluster`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Its declared key, or the key of the member that was last found at its host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public_key: Option<PublicKey>,
    /// The node ID that the machine should get when it first joins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_id: Option<NodeId>,
    /// Its declared name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

impl Listed {
    /// The text that identifies the machine in any node's list: its host, or else its key.
    pub fn entry(&self) -> String {
        self.host.clone().or_else(|| self.public_key.map(|key| key.to_string())).unwrap_or_default()
    }

    /// The text that names the machine in messages: its name, or else its host, or else its key.
    pub fn label(&self) -> String {
        let key = || self.public_key.map(|key| format!("the key {}", key.short()));
        self.name.clone().or_else(|| self.host.clone()).or_else(key).unwrap_or_default()
    }
}

impl Declaration {
    /// Returns the entry of the list that has this key.
    pub fn listing(&self, key: PublicKey) -> Option<&Listed> {
        self.list.iter().flatten().find(|listed| listed.public_key == Some(key))
    }

    /// The name of the setting from which the list comes, if there is a list.
    pub fn setting(&self) -> Option<&'static str> {
        let has_hosts = self.list.as_ref()?.iter().any(|listed| listed.host.is_some());
        Some(if has_hosts { "initial_cluster" } else { "peers" })
    }
}
