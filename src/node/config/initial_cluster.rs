//! The settings `initial_cluster` and `cluster_secret_file`.

use std::path::PathBuf;

use aspen_transport::network::address_book::host_names::HostName;
use aspen_transport::peer::bootstrap::by_name::INITIAL_CLUSTER_MAX_COUNT;

use super::error::{ConfigError, Origin};
use super::secret_file::{self, Secret};
use super::{Bootstrap, Config, ControlBackend, Loaded, Paths, Storage};

/// The name of the systemd credential that holds the cluster secret. It must stay stable.
const CLUSTER_SECRET_CREDENTIAL: &str = "cluster-secret";

/// The minimum length of a cluster secret: enough for 128 random bits in hexadecimal. The secret must resist offline guessing.
/// Anyone who answers when a node connects to a host in `initial_cluster` can attempt that attack.
const CLUSTER_SECRET_MIN_BYTES: usize = 32;

impl Config {
    /// Returns the hosts in `initial_cluster`, sorted. A host without a port gets the port of `iroh_addr`.
    pub(crate) fn member_names(&self) -> Vec<HostName> {
        let parse = |text: &String| HostName::of_member(text, self.iroh_addr.port()).ok();
        let mut names: Vec<HostName> = self.initial_cluster.iter().filter_map(parse).collect();
        names.sort();
        names
    }

    /// Returns the path of the cluster secret: the configured file, or else a systemd credential.
    pub(super) fn cluster_secret_path(&self) -> Option<PathBuf> {
        self.cluster_secret_file.clone().or_else(|| self.credential(CLUSTER_SECRET_CREDENTIAL))
    }

    /// Reads and validates the secret that the nodes in `initial_cluster` share. Returns `None` if `initial_cluster` is empty.
    pub(crate) fn read_cluster_secret(&self) -> Result<Option<Secret>, ConfigError> {
        if self.initial_cluster.is_empty() {
            return Ok(None);
        }
        let path = self.cluster_secret_path().ok_or(ConfigError::ClusterSecretMissing)?;
        let secret =
            secret_file::read(&path, self.credentials_dir.as_deref()).map_err(ConfigError::ClusterSecret)?;
        let text = secret.expose();
        if text.len() < CLUSTER_SECRET_MIN_BYTES || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(ConfigError::ClusterSecretUnfit { path, min_bytes: CLUSTER_SECRET_MIN_BYTES });
        }
        Ok(Some(secret))
    }
}

pub(super) fn check(loaded: &Loaded) -> Result<(), ConfigError> {
    let config = &loaded.config;
    if config.initial_cluster.is_empty() {
        // Refuse `cluster_secret_file` without `initial_cluster`, because the secret alone is not enough to rejoin a cluster.
        // Without the list of hosts, a node that lost its data would start a new single-node cluster.
        return match loaded.origin("cluster_secret_file") {
            Origin::Default => Ok(()),
            _ => Err(loaded.refused("cluster_secret_file", "initial_cluster is not set")),
        };
    }
    check_names(config).map_err(|reason| loaded.refused("initial_cluster", reason))?;
    let conflicts = [
        (config.node_id.is_some(), "node_id is set too, but the cluster assigns the IDs"),
        (!config.peers.is_empty(), "peers is set too: use only one of the two"),
        (config.bootstrap == Bootstrap::Static, "bootstrap = \"static\" is for peers: leave it out"),
        (config.storage == Storage::Memory, "it needs storage = \"redb\""),
        (config.control_backend != ControlBackend::Raft, "it needs control_backend = \"raft\""),
        (
            config.iroh_paths == Paths::Relay,
            "it needs a UDP port, which iroh_paths = \"relay\" does not open",
        ),
        (config.iroh_addr.port() == 0, "it needs a fixed port in iroh_addr"),
    ];
    if let Some((_, reason)) = conflicts.into_iter().find(|(applies, _)| *applies) {
        return Err(loaded.refused("initial_cluster", reason));
    }
    config.read_cluster_secret().map(drop)
}

fn check_names(config: &Config) -> Result<(), String> {
    for text in &config.initial_cluster {
        if text.contains('=') || text.contains("://") {
            return Err("etcd's NAME=URL is not used here: list only the hosts, and set cluster_secret_file"
                .to_owned());
        }
        if HostName::of_member(text, 1).is_err() {
            return Err(format!("'{text}' is not a host name or an IP address"));
        }
    }
    let names = config.member_names();
    if let Some(pair) = names.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(format!("it lists {} twice", pair[0]));
    }
    match names.len() {
        count if count > INITIAL_CLUSTER_MAX_COUNT => Err(format!("it lists {count} nodes")),
        _ => Ok(()),
    }
}
