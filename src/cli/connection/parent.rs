//! What `lock`, `watch` and the shell tell an `aspen` that runs below them, so that it uses their cluster.
//!
//! A name or an address can come to mean another cluster. So a job also gets its parent's cluster ID, and
//! refuses any other, unless it names a cluster itself.
//!
//! # Invariants
//!
//! The variable holds paths and names, and no secret.

use std::collections::BTreeMap;
use std::path::PathBuf;

use aspen_client::Address;
use aspen_model::ClusterId;
use serde::{Deserialize, Serialize};

use crate::host;

/// The variable that holds a [`Parent`] as JSON.
pub(crate) const PARENT_CONTEXT: &str = "ASPEN_PARENT_CONTEXT";

/// How a command's parent is connected. The child may be of another release, so every field has a default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Parent {
    /// The job's parent in words, for messages.
    pub description: String,
    /// The context that takes the place of the current one. It may be `none`.
    pub context: Option<String>,
    /// The only cluster that the child accepts.
    pub cluster_id: Option<ClusterId>,
    /// The addresses from `--addr`, for a child that has no others.
    pub addr: Vec<String>,
    /// The addresses that the parent uses, also if it has found them by itself.
    pub reached: Vec<String>,
    /// The parent's credential, if the child would not find it and its addresses by itself.
    pub identity: Option<Identity>,
    /// The parent's variables. The child inherits them, and would otherwise take them for its own choice.
    pub variables: BTreeMap<String, String>,
    /// The names of those variables that `--context` has overridden.
    pub ignored: Vec<String>,
    /// A shell's context also holds for a command that has an address.
    pub is_shell: bool,
}

/// The settings by which a parent says who it is. Each field is named after its flag, and paths are absolute.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Identity {
    pub token_file: Option<PathBuf>,
    pub user: Option<String>,
    pub password_file: Option<PathBuf>,
    pub ca_cert: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub cert_key: Option<PathBuf>,
}

impl Parent {
    /// Returns the parent of this process, if it is an `aspen`.
    pub(crate) fn find() -> Option<Self> {
        serde_json::from_str(&host::environment().text(PARENT_CONTEXT)?).ok()
    }

    pub(crate) fn addresses(&self) -> Vec<Address> {
        self.addr.iter().filter_map(|address| address.parse().ok()).collect()
    }

    /// Returns the parent's spelling of `address`, if it uses that address. Its credential may have added
    /// TLS.
    pub(crate) fn own_spelling(&self, address: &Address) -> Option<String> {
        let given = address.to_string();
        let with_tls = given.replacen("http://", "https://", 1);
        [given, with_tls].into_iter().find(|spelling| self.reached.contains(spelling))
    }

    /// Returns the variable for a child that must use this cluster. A lent command knows no contexts, and
    /// passes none.
    pub(crate) fn variable(&self, cluster_id: Option<ClusterId>) -> Option<(&'static str, String)> {
        let value = serde_json::to_string(&Self { cluster_id, ..self.clone() }).ok()?;
        (!host::is_lending()).then_some((PARENT_CONTEXT, value))
    }
}
