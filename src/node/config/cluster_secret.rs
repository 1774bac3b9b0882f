//! The settings `cluster_secret_file` and `auto_tls`.

use std::path::PathBuf;

use aspen_access::cluster_secret::ClusterSecrets;

use super::error::{ConfigError, Origin};
use super::{Config, ControlBackend, Loaded};

/// The name of the systemd credential that holds the cluster secret. It must stay stable.
const CLUSTER_SECRET_CREDENTIAL: &str = "cluster-secret";

impl Config {
    /// Returns the path of the cluster secret: the configured file, or else a systemd credential.
    pub(crate) fn cluster_secret_path(&self) -> Option<PathBuf> {
        self.cluster_secret_file.clone().or_else(|| self.credential(CLUSTER_SECRET_CREDENTIAL))
    }

    /// Reads and validates the cluster secret. Returns `None` if no setting uses it.
    pub fn read_cluster_secret(&self) -> Result<Option<ClusterSecrets>, ConfigError> {
        let needed_by = match (self.initial_cluster.is_empty(), self.auto_tls) {
            (false, _) => "initial_cluster",
            (true, true) => "auto_tls",
            (true, false) => return Ok(None),
        };
        if self.cluster_secret.is_some() {
            return Ok(self.cluster_secret.clone());
        }
        let path = self.cluster_secret_path().ok_or(ConfigError::ClusterSecretMissing { needed_by })?;
        let text = self.read_secret("cluster_secret_file", &path)?;
        let secrets = ClusterSecrets::parse(text.expose());
        secrets.map(Some).map_err(|source| ConfigError::ClusterSecretUnfit { path, source })
    }
}

impl Loaded {
    /// Replaces `cluster_secret_file` by `text`, which is read like the content of that file.
    pub(super) fn give_cluster_secret(&mut self, text: &str) -> Result<(), ConfigError> {
        let secrets = ClusterSecrets::parse(&aspen_client::text::secret_lines(text).join("\n"));
        self.config.cluster_secret = Some(secrets.map_err(ConfigError::GivenSecretUnfit)?);
        self.config.cluster_secret_file = None;
        self.values.remove("cluster_secret_file");
        Ok(())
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
    let is_unused = config.read_cluster_secret()?.is_none();
    if is_unused && config.cluster_secret.is_some() {
        return Err(ConfigError::GivenSecretUnused);
    }
    if is_unused && !matches!(loaded.origin("cluster_secret_file"), Origin::Default) {
        return Err(loaded.refused("cluster_secret_file", "initial_cluster is not set, and auto_tls is off"));
    }
    Ok(())
}
