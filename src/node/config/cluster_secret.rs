//! The settings `cluster_secret_file` and `auto_tls`.

use std::path::PathBuf;

use aspen_access::cluster_secret::ClusterSecrets;

use super::error::{ConfigError, Origin};
use super::{Config, ControlBackend, Loaded, secret_file};

/// The name of the systemd credential that holds the cluster secret. It must stay stable.
const CLUSTER_SECRET_CREDENTIAL: &str = "cluster-secret";

impl Config {
    /// Returns the path of the cluster secret: the configured file, or else a systemd credential.
    pub(crate) fn cluster_secret_path(&self) -> Option<PathBuf> {
        self.cluster_secret_file.clone().or_else(|| self.credential(CLUSTER_SECRET_CREDENTIAL))
    }

    /// Reads and validates the cluster secret. Returns `None` if no setting uses it.
    pub(crate) fn read_cluster_secret(&self) -> Result<Option<ClusterSecrets>, ConfigError> {
        let needed_by = match (self.initial_cluster.is_empty(), self.auto_tls) {
            (false, _) => "initial_cluster",
            (true, true) => "auto_tls",
            (true, false) => return Ok(None),
        };
        let path = self.cluster_secret_path().ok_or(ConfigError::ClusterSecretMissing { needed_by })?;
        let text =
            secret_file::read(&path, self.credentials_dir.as_deref()).map_err(ConfigError::ClusterSecret)?;
        let secrets = ClusterSecrets::parse(text.expose());
        secrets.map(Some).map_err(|source| ConfigError::ClusterSecretUnfit { path, source })
    }
}

pub(super) fn check(loaded: &Loaded) -> Result<(), ConfigError> {
    let config = &loaded.config;
    if config.auto_tls && (config.tls_cert.is_some() || config.tls_key.is_some()) {
        let reason =
            "tls_cert or tls_key is set too: remove them, so that the node issues its own certificate";
        return Err(loaded.refused("auto_tls", reason));
    }
    if config.auto_tls && config.control_backend != ControlBackend::Raft {
        return Err(loaded.refused("auto_tls", "it needs control_backend = \"raft\""));
    }
    // Refuse a secret that nothing uses, because the secret alone is not enough to rejoin a cluster. Without
    // the list of hosts, a node that lost its data would start a new single-node cluster.
    if config.read_cluster_secret()?.is_none()
        && !matches!(loaded.origin("cluster_secret_file"), Origin::Default)
    {
        return Err(loaded.refused("cluster_secret_file", "initial_cluster is not set, and auto_tls is off"));
    }
    Ok(())
}
