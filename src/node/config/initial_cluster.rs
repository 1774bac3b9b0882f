//! The setting `initial_cluster`.

use aspen_transport::network::address_book::host_names::HostName;
use aspen_transport::peer::bootstrap::by_name::INITIAL_CLUSTER_MAX_COUNT;

use super::error::ConfigError;
use super::{Bootstrap, Config, ControlBackend, Loaded, Paths, Storage};

impl Config {
    /// Returns the hosts in `initial_cluster`, sorted. A host without a port gets the port of `iroh_addr`.
    pub(crate) fn member_names(&self) -> Vec<HostName> {
        let parse = |text: &String| HostName::of_member(text, self.iroh_addr.port()).ok();
        let mut names: Vec<HostName> = self.initial_cluster.iter().filter_map(parse).collect();
        names.sort();
        names
    }
}

pub(super) fn check(loaded: &Loaded) -> Result<(), ConfigError> {
    let config = &loaded.config;
    if config.initial_cluster.is_empty() {
        return Ok(());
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
    Ok(())
}

fn check_names(config: &Config) -> Result<(), String> {
    for (number, text) in (1..).zip(&config.initial_cluster) {
        if text.contains('=') || text.contains("://") {
            return Err("etcd's NAME=URL is not used here: list only the hosts, and set cluster_secret_file"
                .to_owned());
        }
        if HostName::of_member(text, 1).is_err() {
            return Err(format!("entry {number} is not a host name or an IP address"));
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
