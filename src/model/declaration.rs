//! What the settings of a node say about its machine and about the members of its cluster.
//!
//! A declaration is sent as JSON in a node's report. These types may get more fields, each with a default.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{NodeId, PublicKey, RollbackTerms};

/// The settings that a node reports to the leader, such as its list of the intended members. The leader
/// changes the membership to match these reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Declaration {
    /// The name of the node's machine.
    pub name: String,
    /// The machines that should be members, from `initial_cluster`, or from `peers` with a static bootstrap.
    /// A list from `peers` may leave out the node itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub list: Option<Vec<Listed>>,
    /// Sixteen bits of a hash of the node's cluster secret, to detect nodes that are configured with
    /// different secrets. If two nodes' values differ, so do their secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_check: Option<u16>,
    /// Whether the node's setting `healing` is off. A machine that has lost its data then gets no new node ID
    /// automatically, and an operator must act.
    pub forbids_healing: bool,
    /// The node's setting `healing_backoff_s`: the initial pause before a machine that has repeatedly
    /// replaced its node ID may do so again.
    pub healing_backoff_s: u64,
    /// The IDs of the members that were removed when `aspen-node recover` ran on this node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<NodeId>,
    /// How the users and roles in the node's settings compare with those in the cluster. Absent if the
    /// settings declare none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<UsersReport>,
    /// A hash of the users, roles and permissions in the node's settings, without the passwords. Members
    /// revoke only while theirs are equal. Absent if the settings declare none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users_digest: Option<String>,
    /// The node's settings and timer that determine when the cluster version may be raised. Once it is
    /// raised, the upgrade cannot be rolled back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollback: Option<RollbackTerms>,
}

/// How the users and roles in a node's settings compare with those stored in the cluster. Nothing in this
/// report is computed from a password.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsersReport {
    /// The revision of the cluster's users and roles at the time when the node compared them with its
    /// settings. Absent until the first comparison.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auth_revision: Option<u64>,
    /// Digests of what the node's settings declare: each user, each role, and the setting `auth_enabled`.
    /// Members compare them to find out whether their settings differ.
    pub entries: BTreeSet<u32>,
    /// The cluster's password hashes that match the passwords in this node's settings. Each is identified by
    /// a digest of its salt.
    pub held: BTreeSet<u32>,
    /// The cluster's password hashes that this node has not yet checked against its settings. Each is
    /// identified by a digest of its salt.
    pub unverified: BTreeSet<u32>,
}

/// One machine in a node's list of the intended members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Listed {
    /// The machine's host and port, if the list comes from `initial_cluster`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The machine's public key: the one in the list, or else that of the member that was last found at the
    /// listed host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public_key: Option<PublicKey>,
    /// The node ID that the machine should get when it first joins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_id: Option<NodeId>,
    /// The name that the list gives the machine, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

impl Listed {
    /// The text that identifies this machine in every node's member list: its host, or its public key if it
    /// has no host.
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
    /// Returns the entry with this key in the node's list of intended members.
    pub fn listing(&self, key: PublicKey) -> Option<&Listed> {
        self.list.iter().flatten().find(|listed| listed.public_key == Some(key))
    }

    /// Returns the name of the setting that the member list comes from: `initial_cluster` or `peers`. Returns
    /// `None` if there is no list.
    pub fn setting(&self) -> Option<&'static str> {
        let has_hosts = self.list.as_ref()?.iter().any(|listed| listed.host.is_some());
        Some(if has_hosts { "initial_cluster" } else { "peers" })
    }
}
