//! `InitialCluster`: the configured host names at which nodes find each other, and the secret that they
//! share.

use aspen_access::cluster_secret::ClusterSecrets;
use aspen_transport::network::address_book::host_names::HostName;
use aspen_transport::peer::bootstrap::by_name::caller::PolledName;

use crate::config::Config;

/// The parsed hosts of the setting `initial_cluster`, with the secret that was read from
/// `cluster_secret_file`.
#[derive(Clone)]
pub(crate) struct InitialCluster {
    /// The hosts in `initial_cluster`, each with its port, sorted.
    pub(crate) names: Vec<HostName>,
    pub(crate) secret: ClusterSecrets,
}

impl InitialCluster {
    /// Returns `None` if `initial_cluster` is empty. A secret that only `auto_tls` uses admits no node by its
    /// name.
    pub(crate) fn of(config: &Config, secret: &ClusterSecrets) -> Option<Self> {
        (!config.initial_cluster.is_empty())
            .then(|| Self { names: config.member_names(), secret: secret.clone() })
    }

    pub(crate) fn polled(&self) -> Vec<PolledName> {
        self.names.iter().cloned().map(PolledName::new).collect()
    }

    pub(crate) fn texts(&self) -> Vec<String> {
        self.names.iter().map(ToString::to_string).collect()
    }
}
