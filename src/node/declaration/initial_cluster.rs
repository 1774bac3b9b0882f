//! `InitialCluster`: the configured host names at which nodes find each other, and the secret that they share.

use aspen_transport::network::address_book::host_names::HostName;
use aspen_transport::peer::bootstrap::by_name::caller::PolledName;
use aspen_transport::peer::bootstrap::by_name::secret::ClusterSecret;

use crate::config::{Config, ConfigError};

/// The parsed hosts of the setting `initial_cluster`, with the secret that was read from `cluster_secret_file`.
#[derive(Clone)]
pub(crate) struct InitialCluster {
    /// The hosts in `initial_cluster`, each with its port, sorted.
    pub(crate) names: Vec<HostName>,
    pub(crate) secret: ClusterSecret,
}

impl InitialCluster {
    /// Reads the cluster secret, and returns it with the host names. Returns `None` if `initial_cluster` is empty. This function
    /// blocks.
    pub(crate) fn of(config: &Config) -> Result<Option<Self>, ConfigError> {
        let Some(secret) = config.read_cluster_secret()? else { return Ok(None) };
        Ok(Some(Self {
            names: config.member_names(),
            secret: ClusterSecret::new(secret.expose().as_bytes()),
        }))
    }

    pub(crate) fn polled(&self) -> Vec<PolledName> {
        self.names.iter().cloned().map(PolledName::new).collect()
    }

    pub(crate) fn texts(&self) -> Vec<String> {
        self.names.iter().map(ToString::to_string).collect()
    }
}
