//! What types cannot say about settings: relations between them, files they name, bounds.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::Path;

use aspen_model::{Peer, limits};
use aspen_raft::consensus::snapshot_policy::SNAPSHOT_EVERY_BYTES;
use aspen_raft::consensus::start::{
    ELECTION_WAN_TIMEOUT_MS, HEARTBEAT_LAN_INTERVAL_MS, REPLICATION_LAG_MAX_ENTRIES, VERSION_RAISED_AFTER_MS,
};
use aspen_store::disk::METADATA_FILE;
use aspen_store::disk_space::{DISK_RESERVE_DEFAULT_MAX_BYTES, DISK_RESERVE_DEFAULT_MIN_BYTES};
use aspen_store::{CACHE_DEFAULT_BYTES, CHECKPOINT_INTERVAL_MS};
use aspen_transport::wire::messages::PEER_ADDRESSES_MAX_COUNT;
use figment::value::Value;

use super::error::{ConfigError, Origin};
use super::keys::SCRUB_INTERVAL_S;
use super::secret_file::{self, Secret};
use super::{
    Config, ControlBackend, HTTP_TOKEN_CREDENTIAL, Loaded, Paths, PeerSetting, Relay, hiqlite, print, schema,
};
use super::{Storage, initial_cluster};
use crate::logging;

/// Highest node id that can be set. The cluster assigns ids above the highest that it has seen, and never
/// runs out of them.
const NODE_ID_MAX: u64 = u32::MAX as u64;

/// Shortest heartbeat interval. With a shorter one an idle cluster would be busy with itself.
pub(super) const HEARTBEAT_MIN_INTERVAL_MS: u64 = 10;

/// Longest election timeout. A cluster whose leader has failed has no leader for as long.
pub(super) const ELECTION_MAX_TIMEOUT_MS: u64 = 60_000;

/// Longest time after which the cluster's version is raised: a month. A later return to the old program is a restore.
pub(super) const VERSION_RAISED_AFTER_MAX_MS: u64 = 31 * 24 * 60 * 60 * 1_000;

/// Fewest bytes between two snapshots. Each snapshot is a copy of all data.
pub(super) const SNAPSHOT_EVERY_MIN_BYTES: u64 = 1024 * 1024;

/// Most bytes between two snapshots. All of them are in the log.
pub(super) const SNAPSHOT_EVERY_MAX_BYTES: u64 = 16 * 1024 * 1024 * 1024;

/// Smallest page cache: a few times the root pages of all tables.
pub(super) const CACHE_MIN_BYTES: u64 = 1024 * 1024;

/// Largest page cache. A larger number is taken for a mistake in the unit.
pub(super) const CACHE_MAX_BYTES: u64 = 1024 * 1024 * 1024 * 1024;

/// Shortest checkpoint interval. Each checkpoint is an fsync of the state.
pub(super) const CHECKPOINT_MIN_INTERVAL_MS: u64 = 100;

/// Longest checkpoint interval. Changes since the last checkpoint are replayed at a start.
pub(super) const CHECKPOINT_MAX_INTERVAL_MS: u64 = 600_000;

/// Smallest disk reserve. One write could use up a smaller one.
pub(super) const DISK_RESERVE_MIN_BYTES: u64 = 8 * 1024 * 1024;

/// Largest disk reserve. A larger number is taken for a mistake in the unit.
pub(super) const DISK_RESERVE_MAX_BYTES: u64 = 1024 * 1024 * 1024 * 1024;

/// Shortest pause between two scrubs.
pub(super) const SCRUB_MIN_INTERVAL_S: u64 = 1;

/// Longest pause between two scrubs: a month. After more time, damage would hardly be found early enough to
/// be repaired.
pub(super) const SCRUB_MAX_INTERVAL_S: u64 = 31 * 24 * 60 * 60;

/// Most revisions of history. The history takes disk space on every node.
pub(super) const HISTORY_MAX_REVISIONS: u64 = 1_000_000_000;

/// Longest time for which history is kept by its age: a year.
pub(super) const HISTORY_MAX_AGE_S: u64 = 366 * 24 * 60 * 60;

/// Longest time for which an idle restore is kept: a month, for an upload that waits for a planned switch.
pub(super) const RESTORE_IDLE_MAX_S: u64 = 30 * 24 * 60 * 60;

/// Lowest limit of a request's size. A smaller number is taken for a mistake in the unit.
pub(super) const REQUEST_MIN_BYTES: u64 = 1024;

/// Most URLs that a node advertises. Every report of the node carries them.
pub(super) const CLIENT_URLS_MAX_COUNT: usize = 16;

/// Highest `leader_priority`. Only the order of priorities matters, so this leaves ample gaps.
pub(super) const LEADER_PRIORITY_MAX: u64 = 1_000;

/// Most `threads`. It exceeds the cores of large machines, so a higher number is taken for a mistake.
pub(super) const THREADS_MAX_COUNT: u64 = 1_024;

const _: () = assert!(HEARTBEAT_MIN_INTERVAL_MS <= HEARTBEAT_LAN_INTERVAL_MS);
const _: () = assert!(ELECTION_WAN_TIMEOUT_MS.1 <= ELECTION_MAX_TIMEOUT_MS);
const _: () = assert!(VERSION_RAISED_AFTER_MS <= VERSION_RAISED_AFTER_MAX_MS);
const _: () = assert!(SNAPSHOT_EVERY_MIN_BYTES <= SNAPSHOT_EVERY_BYTES);
const _: () = assert!(SNAPSHOT_EVERY_BYTES <= SNAPSHOT_EVERY_MAX_BYTES);
const _: () = assert!(CACHE_MIN_BYTES <= CACHE_DEFAULT_BYTES && CACHE_DEFAULT_BYTES <= CACHE_MAX_BYTES);
const _: () = assert!(CHECKPOINT_MIN_INTERVAL_MS <= CHECKPOINT_INTERVAL_MS);
const _: () = assert!(CHECKPOINT_INTERVAL_MS <= CHECKPOINT_MAX_INTERVAL_MS);
const _: () = assert!(DISK_RESERVE_MIN_BYTES <= DISK_RESERVE_DEFAULT_MIN_BYTES);
const _: () = assert!(DISK_RESERVE_DEFAULT_MAX_BYTES <= DISK_RESERVE_MAX_BYTES);
const _: () = assert!(SCRUB_MIN_INTERVAL_S <= SCRUB_INTERVAL_S && SCRUB_INTERVAL_S <= SCRUB_MAX_INTERVAL_S);
const _: () = assert!(limits::HISTORY_DEFAULT_REVISIONS <= HISTORY_MAX_REVISIONS);

/// Refuses settings that a node could not run with.
pub(super) fn check(
    loaded: &Loaded,
    validate_peer: fn(&str) -> Result<(), String>,
) -> Result<(), ConfigError> {
    let config = &loaded.config;
    check_text(loaded, validate_peer)?;
    check_raft(loaded)?;
    within(
        loaded,
        "storage_options.cache_bytes",
        config.storage_options.cache_bytes,
        CACHE_MIN_BYTES..=CACHE_MAX_BYTES,
    )?;
    within(
        loaded,
        "storage_options.checkpoint_interval_ms",
        config.storage_options.checkpoint_interval_ms,
        CHECKPOINT_MIN_INTERVAL_MS..=CHECKPOINT_MAX_INTERVAL_MS,
    )?;
    if let Some(bytes) = config.storage_options.disk_reserve_bytes {
        let allowed = DISK_RESERVE_MIN_BYTES..=DISK_RESERVE_MAX_BYTES;
        within(loaded, "storage_options.disk_reserve_bytes", bytes, allowed)?;
    }
    within(
        loaded,
        "storage_options.scrub_interval_s",
        config.storage_options.scrub_interval_s,
        SCRUB_MIN_INTERVAL_S..=SCRUB_MAX_INTERVAL_S,
    )?;
    within(loaded, "leader_priority", config.leader_priority.into(), 0..=LEADER_PRIORITY_MAX)?;
    if let Some(threads) = config.threads {
        within(loaded, "threads", threads.into(), 1..=THREADS_MAX_COUNT)?;
    }
    check_kv(loaded)?;
    initial_cluster::check(loaded)?;
    check_etcd_cluster(loaded)?;
    if config.control_backend == ControlBackend::Hiqlite {
        hiqlite::check(loaded)?;
    }
    check_relay(loaded)?;
    check_http(loaded)?;
    check_discovery(loaded)?;
    check_secret_key(loaded)
}

/// Refuses to start a cluster of one in an environment that was written for a larger cluster of etcd.
fn check_etcd_cluster(loaded: &Loaded) -> Result<(), ConfigError> {
    let (config, count) = (&loaded.config, loaded.etcd_variables.member_count);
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

fn check_kv(loaded: &Loaded) -> Result<(), ConfigError> {
    let kv = &loaded.config.kv;
    if let Some(revisions) = kv.history_revisions {
        within(loaded, "kv.history_revisions", revisions, 1..=HISTORY_MAX_REVISIONS)?;
    }
    within(loaded, "kv.history_min_age_s", kv.history_min_age_s, 1..=HISTORY_MAX_AGE_S)?;
    within(loaded, "kv.restore_idle_timeout_s", kv.restore_idle_timeout_s, 1..=RESTORE_IDLE_MAX_S)?;
    within(loaded, "kv.max_txn_ops", kv.max_txn_ops as u64, 1..=limits::TXN_OPS_CEILING_COUNT as u64)?;
    let allowed = REQUEST_MIN_BYTES..=limits::REQUEST_CEILING_BYTES as u64;
    within(loaded, "kv.max_request_bytes", kv.max_request_bytes as u64, allowed)
}

fn check_discovery(loaded: &Loaded) -> Result<(), ConfigError> {
    let Config { advertise_client_urls, metrics_addr, http_addr, .. } = &loaded.config;
    if advertise_client_urls.len() > CLIENT_URLS_MAX_COUNT {
        let reason = format!("it has {} URLs", advertise_client_urls.len());
        return Err(loaded.refused("advertise_client_urls", reason));
    }
    let reason = match metrics_addr {
        Some(addr) if addr.port() == 0 => "port 0 selects a random port, which probes could not find",
        Some(addr) if addr == http_addr => "it is the same as http_addr, and needs a port of its own",
        Some(addr)
            if addr.port() == http_addr.port()
                && (addr.ip().is_unspecified() || http_addr.ip().is_unspecified()) =>
        {
            "it overlaps http_addr, and needs a port of its own"
        }
        _ => return Ok(()),
    };
    Err(loaded.refused("metrics_addr", reason.to_owned()))
}

fn check_relay(loaded: &Loaded) -> Result<(), ConfigError> {
    let Config { iroh_relay, iroh_paths, serve_relay, .. } = &loaded.config;
    let names_none = *iroh_relay == Relay::Disabled;
    if let Some(addr) = serve_relay {
        if addr.port() == 0 {
            let reason = "port 0 selects a random port, which other nodes could not find";
            return Err(loaded.refused("serve_relay", reason.to_owned()));
        }
        if addr.ip().is_unspecified() && names_none {
            let reason = "other nodes cannot reach a relay by a wildcard address, so set iroh_relay to its URL, \
                          such as http://192.0.2.1:4602";
            return Err(loaded.refused("serve_relay", reason.to_owned()));
        }
        // It means something on this machine alone, and nothing in a URL.
        if matches!(addr, SocketAddr::V6(addr) if addr.scope_id() != 0) && names_none {
            let reason = "an IPv6 address with a scope is valid only on this machine, so set iroh_relay to the \
                          URL at which other nodes reach the relay";
            return Err(loaded.refused("serve_relay", reason.to_owned()));
        }
    }
    if *iroh_paths == Paths::Relay && names_none && serve_relay.is_none() {
        let reason =
            "no relay is configured, so no node could be reached. Set iroh_relay to the URL of a relay";
        return Err(loaded.refused("iroh_paths", reason.to_owned()));
    }
    Ok(())
}

fn check_text(loaded: &Loaded, validate_peer: fn(&str) -> Result<(), String>) -> Result<(), ConfigError> {
    let config = &loaded.config;
    if let Some(node_id) = config.node_id {
        within(loaded, "node_id", node_id.0, 1..=NODE_ID_MAX)?;
    }
    let paths = [
        ("data_dir", Some(&config.data_dir)),
        ("http_token_file", config.http_token_file.as_ref()),
        ("tls_cert", config.tls_cert.as_ref()),
        ("tls_key", config.tls_key.as_ref()),
        ("client_ca", config.client_ca.as_ref()),
        ("secret_key_file", config.secret_key_file.as_ref()),
        ("join_ticket_file", config.join_ticket_file.as_ref()),
    ];
    for (key, path) in paths {
        if path.is_some_and(|path| path.as_os_str().is_empty()) {
            return Err(loaded.refused(key, "the path is empty".to_owned()));
        }
    }
    logging::parse_filter(&config.log_filter)
        .map_err(|error| loaded.refused("log_filter", error.to_string()))?;
    for peer in &config.peers {
        let checked = match peer {
            PeerSetting::Ticket(ticket) => validate_peer(ticket).map_err(|reason| {
                format!("{} is not a valid ticket: {reason}", print::short(&Value::from(ticket.as_str())))
            }),
            PeerSetting::Node(peer, names) => check_peer(peer, names.len()),
        };
        checked.map_err(|reason| loaded.refused("peers", reason))?;
    }
    check_clients(config).map_err(|reason| loaded.refused("client_keys", reason))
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

fn check_peer(peer: &Peer, name_count: usize) -> Result<(), String> {
    let Peer { node_id, info } = peer;
    if node_id.0 == 0 {
        return Err("node_id must be 1 or greater".to_owned());
    }
    if iroh::EndpointId::from_bytes(&info.public_key.0).is_err() {
        return Err(format!("{}, the key of node {node_id}, is not a valid public key", info.public_key));
    }
    let count = info.addresses.len() + name_count;
    if count > PEER_ADDRESSES_MAX_COUNT {
        return Err(format!(
            "node {node_id} has {} addresses, more than the limit of {}",
            count, PEER_ADDRESSES_MAX_COUNT
        ));
    }
    match &info.relay_url {
        Some(url) => match url.parse() {
            Ok(Relay::Url(_)) => Ok(()),
            _ => Err(format!("'{url}', the relay_url of node {node_id}, is not the http(s) URL of a relay")),
        },
        None => Ok(()),
    }
}

fn check_raft(loaded: &Loaded) -> Result<(), ConfigError> {
    let raft = &loaded.config.raft;
    let heartbeat = raft.heartbeat_interval_ms;
    let (min, max) = (raft.election_timeout_min_ms, raft.election_timeout_max_ms);
    within(
        loaded,
        "raft.heartbeat_interval_ms",
        heartbeat,
        HEARTBEAT_MIN_INTERVAL_MS..=ELECTION_MAX_TIMEOUT_MS,
    )?;
    within(loaded, "raft.election_timeout_max_ms", max, 1..=ELECTION_MAX_TIMEOUT_MS)?;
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
    within(
        loaded,
        "raft.version_raised_after_ms",
        raft.version_raised_after_ms,
        0..=VERSION_RAISED_AFTER_MAX_MS,
    )?;
    within(
        loaded,
        "raft.snapshot_every_entries",
        raft.snapshot_every_entries,
        1..=REPLICATION_LAG_MAX_ENTRIES - 1,
    )?;
    within(
        loaded,
        "raft.snapshot_every_bytes",
        raft.snapshot_every_bytes,
        SNAPSHOT_EVERY_MIN_BYTES..=SNAPSHOT_EVERY_MAX_BYTES,
    )
}

fn check_http(loaded: &Loaded) -> Result<(), ConfigError> {
    let Config { http_addr, http_token_file, tls_cert, tls_key, client_ca, .. } = &loaded.config;
    match (tls_cert, tls_key, client_ca) {
        (Some(_), None, _) => return Err(loaded.refused("tls_cert", "tls_key is not set".to_owned())),
        (None, Some(_), _) => return Err(loaded.refused("tls_key", "tls_cert is not set".to_owned())),
        (None, None, Some(_)) => return Err(loaded.refused("client_ca", "tls_cert is not set".to_owned())),
        _ => {}
    }
    let Some(path) = loaded.config.http_token_path() else {
        // An IPv4 loopback address may be written in its IPv6 form.
        if !http_addr.ip().to_canonical().is_loopback() && client_ca.is_none() {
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
    match &loaded.config.secret_key_file {
        Some(path) => {
            let origin = loaded.origin("secret_key_file");
            read_secret(loaded, "secret_key_file", origin, path).map(drop)
        }
        None => Ok(()),
    }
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

fn within(
    loaded: &Loaded,
    key: &'static str,
    number: u64,
    allowed: RangeInclusive<u64>,
) -> Result<(), ConfigError> {
    if allowed.contains(&number) {
        return Ok(());
    }
    Err(loaded.refused(key, format!("it is outside the range {} to {}", allowed.start(), allowed.end())))
}

impl Loaded {
    /// The layer that set a key.
    pub(super) fn origin(&self, key: &str) -> Origin {
        self.values.get(key).map_or(Origin::Default, |(_, origin)| origin.clone())
    }

    pub(super) fn refused(&self, key: &'static str, reason: String) -> ConfigError {
        let known = schema::find(key).expect("only known keys are checked");
        ConfigError::BadValue {
            key,
            value: self.values.get(key).map_or_else(String::new, |(value, _)| print::short(value)),
            origin: self.origin(key),
            reason,
            allowed: known.allowed,
        }
    }
}
