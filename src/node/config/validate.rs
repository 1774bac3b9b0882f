//! Validates what the types of the settings cannot express: the relations between settings, the files that
//! they name, and the ranges of numbers.

use std::net::SocketAddr;
use std::path::Path;

use aspen_client::parse_error::without_input;
use aspen_model::Peer;
use aspen_store::files::disk::METADATA_FILE;
use figment::value::Value;

use super::error::{ConfigError, Origin};
use super::key::{Key, Kind};
use super::keys::KEYS;
use super::secret_file::{self, Secret};
use super::{
    Config, ControlBackend, HTTP_TOKEN_CREDENTIAL, Loaded, Paths, PeerSetting, Relay, Storage,
    client_sockets, cluster_secret, hiqlite, initial_cluster, listen_addr, print, schema, users,
};
use crate::logging;

/// The most client URLs that a node may advertise. They are limited because every status report of the node
/// includes them.
pub(super) const CLIENT_URLS_MAX_COUNT: usize = 16;

/// Refuses settings that a node could not run with.
pub(super) fn check(
    loaded: &Loaded,
    validate_peer: fn(&str) -> Result<(), String>,
) -> Result<(), ConfigError> {
    let config = &loaded.config;
    KEYS.iter().try_for_each(|key| check_range(loaded, key))?;
    check_text(loaded, validate_peer)?;
    check_raft(loaded)?;
    initial_cluster::check(loaded)?;
    cluster_secret::check(loaded)?;
    check_etcd_cluster(loaded)?;
    users::check(loaded)?;
    if config.control_backend == ControlBackend::Hiqlite {
        hiqlite::check(loaded)?;
    }
    check_networks(loaded)?;
    check_relay(loaded)?;
    check_http(loaded)?;
    client_sockets::check(loaded)?;
    check_discovery(loaded)?;
    check_secret_key(loaded)
}

fn check_networks(loaded: &Loaded) -> Result<(), ConfigError> {
    let networks = loaded.config.networks();
    if networks.can_be_enforced() {
        return Ok(());
    }
    let key = if networks.allow.is_empty() { "iroh_deny" } else { "iroh_allow" };
    Err(loaded.refused(key, "it needs the packet filters of Linux. Remove it, and name one address in iroh_addr, or use a firewall"))
}

/// Returns an error if a new node would start a single-node cluster although `ETCD_INITIAL_CLUSTER` lists
/// several members. Aspen does not use that variable, but it shows that the operator expects a larger
/// cluster.
fn check_etcd_cluster(loaded: &Loaded) -> Result<(), ConfigError> {
    let config = &loaded.config;
    let count = loaded.etcd_variables.member_count;
    if count < 2 || !config.starts_alone() || !matches!(config.read_join_ticket(), Ok(None)) {
        return Ok(());
    }
    let has_data = match config.control_backend {
        ControlBackend::Raft => {
            config.storage == Storage::Redb && config.data_dir.join(METADATA_FILE).exists()
        }
        ControlBackend::Hiqlite => {
            config.hiqlite.mode == hiqlite::HiqliteMode::Remote || config.data_dir.join("hiqlite").exists()
        }
    };
    if has_data { Ok(()) } else { Err(ConfigError::EtcdInitialCluster { count }) }
}

fn check_discovery(loaded: &Loaded) -> Result<(), ConfigError> {
    let Config { advertise_client_urls, metrics_addr, http_addr, .. } = &loaded.config;
    if advertise_client_urls.len() > CLIENT_URLS_MAX_COUNT {
        let reason = format!("it has {} URLs", advertise_client_urls.len());
        return Err(loaded.refused("advertise_client_urls", reason));
    }
    let reason = match metrics_addr {
        Some(addr) if addr.port() == 0 => "port 0 selects a random port, which probes could not find",
        Some(_) if loaded.config.lacks_client_port => return Ok(()),
        Some(addr) if addr == http_addr => "it is the same as http_addr, and needs a port of its own",
        Some(addr)
            if addr.port() == http_addr.port()
                && (addr.ip().is_unspecified() || http_addr.ip().is_unspecified()) =>
        {
            "it overlaps http_addr, and needs a port of its own"
        }
        _ => return Ok(()),
    };
    Err(loaded.refused("metrics_addr", reason))
}

fn check_relay(loaded: &Loaded) -> Result<(), ConfigError> {
    let Config { iroh_relay, iroh_paths, serve_relay, .. } = &loaded.config;
    let names_none = *iroh_relay == Relay::Disabled;
    if let Some(addr) = serve_relay {
        if addr.port() == 0 {
            let reason = "port 0 selects a random port, which other nodes could not find";
            return Err(loaded.refused("serve_relay", reason));
        }
        if addr.ip().is_unspecified() && names_none {
            let reason = "other nodes cannot reach a relay by a wildcard address, so set iroh_relay to its URL, \
                          such as http://192.0.2.1:4602";
            return Err(loaded.refused("serve_relay", reason));
        }
        // Without `iroh_relay`, the relay's URL is built from this address. So refuse an IPv6 scope ID, which
        // is valid only on this machine and cannot be part of a URL.
        if matches!(addr, SocketAddr::V6(addr) if addr.scope_id() != 0) && names_none {
            let reason = "an IPv6 address with a scope is valid only on this machine, so set iroh_relay to the \
                          URL at which other nodes reach the relay";
            return Err(loaded.refused("serve_relay", reason));
        }
    }
    if *iroh_paths == Paths::Relay && names_none && serve_relay.is_none() {
        let reason =
            "no relay is configured, so no node could be reached. Set iroh_relay to the URL of a relay";
        return Err(loaded.refused("iroh_paths", reason));
    }
    Ok(())
}

fn check_text(loaded: &Loaded, validate_peer: fn(&str) -> Result<(), String>) -> Result<(), ConfigError> {
    let config = &loaded.config;
    for (key, path) in config.clone().paths_mut() {
        // Skip the paths of the cluster secret and of Hiqlite's secrets. They are checked elsewhere, and only
        // if they are in use.
        let is_checked_later = key == "cluster_secret_file" || key.starts_with("hiqlite.");
        if !is_checked_later && path.as_os_str().is_empty() {
            return Err(loaded.refused(key, "the path is empty"));
        }
    }
    logging::parse_filter(&config.log_filter)
        .map_err(|error| loaded.refused("log_filter", error.to_string()))?;
    for (number, peer) in (1..).zip(&config.peers) {
        let checked = match peer {
            PeerSetting::Ticket(ticket) => validate_peer(ticket).map_err(|reason| {
                format!("entry {number} is not a valid ticket: {}", without_input(&reason))
            }),
            PeerSetting::Node(peer, _, name) => check_peer(peer).and(check_name(name.as_deref())),
        };
        checked.map_err(|reason| loaded.refused("peers", reason))?;
    }
    check_name(config.name.as_deref()).map_err(|reason| loaded.refused("name", reason))?;
    check_clients(config).map_err(|reason| loaded.refused("client_keys", reason))
}

/// Checks that a machine name is a single word, without commas, and is not too long. The name is shown in
/// tables and logs. It must not be a number, because commands that accept a name would read it as a node ID.
fn check_name(name: Option<&str>) -> Result<(), String> {
    /// The longest machine name, which equals the maximum length of a DNS name.
    const NAME_MAX_BYTES: usize = 253;
    let Some(name) = name else { return Ok(()) };
    let has_separator = name.contains(|c: char| c.is_whitespace() || c.is_control() || c == ',');
    if has_separator || name.len() > NAME_MAX_BYTES || name.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!(
            "the name {} must be one word of up to {NAME_MAX_BYTES} bytes, without a comma, and not a number",
            print::short(&Value::from(name))
        ));
    }
    Ok(())
}

fn check_clients(config: &Config) -> Result<(), String> {
    for setting in &config.client_keys {
        let key = setting.public_key;
        if iroh::EndpointId::from_bytes(&key.0).is_err() {
            return Err(format!("{key} is not a valid public key"));
        }
        if config.client_keys.iter().any(|other| other.public_key == key && other != setting) {
            return Err(format!("two clients have the same public key {key}"));
        }
        aspen_model::Client::from(setting).validate().map_err(|error| match error {
            aspen_model::KvError::BadRequest { reason } => reason,
            other => other.to_string(),
        })?;
    }
    Ok(())
}

fn check_peer(peer: &Peer) -> Result<(), String> {
    let Peer { node_id, info } = peer;
    if node_id.0 == 0 {
        return Err("node_id must be 1 or greater".to_owned());
    }
    if iroh::EndpointId::from_bytes(&info.public_key.0).is_err() {
        return Err(format!("the key of node {node_id} is not a valid public key"));
    }
    let Some(url) = &info.relay_url else { return Ok(()) };
    match url.parse() {
        Ok(Relay::Url(_)) => Ok(()),
        _ => Err(format!("the relay_url of node {node_id} is not the http(s) URL of a relay")),
    }
}

fn check_raft(loaded: &Loaded) -> Result<(), ConfigError> {
    let raft = &loaded.config.raft;
    let heartbeat = raft.heartbeat_interval_ms;
    let (min, max) = (raft.election_timeout_min_ms, raft.election_timeout_max_ms);
    if heartbeat * 2 > min {
        let reason = format!(
            "it is shorter than two heartbeats of {heartbeat} ms, set by {}",
            loaded.origin("raft.heartbeat_interval_ms")
        );
        return Err(loaded.refused("raft.election_timeout_min_ms", reason));
    }
    if min >= max {
        let reason = format!(
            "it must be greater than election_timeout_min_ms = {min}, set by {}",
            loaded.origin("raft.election_timeout_min_ms")
        );
        return Err(loaded.refused("raft.election_timeout_max_ms", reason));
    }
    Ok(())
}

fn check_http(loaded: &Loaded) -> Result<(), ConfigError> {
    let Config { http_addr, http_token_file, tls_cert, tls_key, client_ca, .. } = &loaded.config;
    match (tls_cert, tls_key, client_ca) {
        (Some(_), None, _) => return Err(loaded.refused("tls_cert", "tls_key is not set")),
        (None, Some(_), _) => return Err(loaded.refused("tls_key", "tls_cert is not set")),
        (None, None, Some(_)) if !loaded.config.auto_tls => {
            return Err(loaded.refused("client_ca", "tls_cert is not set, and auto_tls is off"));
        }
        _ => {}
    }
    let Some(path) = loaded.config.http_token_path() else {
        if !listen_addr::is_loopback(*http_addr) && !loaded.config.authenticates_clients() {
            return Err(ConfigError::TokenMissing {
                http_addr: *http_addr,
                origin: loaded.origin("http_addr"),
            });
        }
        return Ok(());
    };
    let origin = match http_token_file {
        Some(_) => loaded.origin("http_token_file"),
        None => Origin::Credential(HTTP_TOKEN_CREDENTIAL),
    };
    let token = read_secret(loaded, "http_token_file", origin.clone(), &path)?;
    let mut lines = token.expose().lines();
    if lines.clone().count() > 2 || !lines.all(|line| line.bytes().all(|byte| byte.is_ascii_graphic())) {
        return Err(ConfigError::TokenNotVisible { path, origin });
    }
    Ok(())
}

fn check_secret_key(loaded: &Loaded) -> Result<(), ConfigError> {
    let Some(path) = &loaded.config.secret_key_file else { return Ok(()) };
    read_secret(loaded, "secret_key_file", loaded.origin("secret_key_file"), path).map(drop)
}

fn read_secret(
    loaded: &Loaded,
    key: &'static str,
    origin: Origin,
    path: &Path,
) -> Result<Secret, ConfigError> {
    secret_file::read(path, loaded.config.credentials_dir.as_deref())
        .map_err(|source| ConfigError::SecretFile { key, origin, source })
}

fn check_range(loaded: &Loaded, key: &Key) -> Result<(), ConfigError> {
    let (Kind::Number(range), Some((value, _))) = (&key.kind, loaded.values.get(key.name)) else {
        return Ok(());
    };
    if value.deserialize::<u64>().is_ok_and(|number| range.contains(&number)) {
        return Ok(());
    }
    Err(loaded.refused(key.name, format!("it is outside the range {} to {}", range.start(), range.end())))
}

impl Loaded {
    /// Returns where the setting `key` got its value, such as a flag or a file.
    pub fn origin(&self, key: &str) -> Origin {
        self.values.get(key).map_or(Origin::Default, |(_, origin)| origin.clone())
    }

    pub(super) fn refused(&self, key: &'static str, reason: impl Into<String>) -> ConfigError {
        let known = schema::find(key).expect("only known keys are checked");
        let (value, reason) = match self.values.get(key) {
            Some((value, _)) => (print::refused(known, value), print::reason(reason.into(), value)),
            None => (None, reason.into()),
        };
        ConfigError::BadValue {
            key,
            value,
            origin: self.origin(key),
            reason,
            allowed: known.allowed().into(),
        }
    }
}
