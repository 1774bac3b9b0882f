//! Loads a node's settings, and validates them once, before anything is opened.
//!
//! The settings come from four layers. A later layer overrides an earlier one: defaults, `ASPEN_*`
//! environment variables, the TOML file, flags. The table in `keys` lists every setting with its default and
//! its allowed values, and all layers are read and checked against that table. An error names the setting,
//! the layer that set it, and the allowed values. Loading must never open a port, create a file, or show a
//! secret: settings hold the paths of secret files, not their content.
//!
//! # Invariants
//!
//! - A configuration file is at most `CONFIG_FILE_MAX_BYTES` long.
//! - In a loaded [`Config`], the shortest election timeout is at least twice the heartbeat interval.
//! - An address other than loopback in `http_addr` or `extra_http_addrs` requires a token or client
//!   certificates.
//! - Every number is within its range in `keys.rs`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use aspen_access::cluster_secret::ClusterSecrets;
use aspen_model::NodeId;
use aspen_model::limits::RequestLimits;
use aspen_transport::ticket::node::ParseTicketError;
use figment::value::Value;
use serde::Deserialize;

use crate::logging::LogFormat;

mod client;
mod client_sockets;
mod cluster_secret;
mod credentials;
mod embedded;
mod error;
pub mod etcd;
mod etcd_flags;
pub mod flags;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzz;
mod hiqlite;
mod home;
mod initial_cluster;
mod key;
mod keys;
mod layers;
mod listen_addr;
mod listen_urls;
mod load;
mod offline;
mod peer;
mod print;
mod schema;
mod setting_flags;
#[cfg(test)]
mod tests;
mod text_or;
mod users;
mod validate;
mod warnings;

pub use aspen_api::client_url::{AllowedHost, ClientUrl, ParseAllowedHostError, ParseClientUrlError};
use aspen_transport::network::endpoint::reach::{Paths, Relay};
pub use aspen_transport::network::interfaces::networks::{Network, Networks};
pub use aspen_transport::secret_file;
pub use client::ClientSetting;
pub use client_sockets::{ExtraAddr, SocketMode};
pub(crate) use credentials::UNIT_SETTINGS_DIR;
pub use embedded::ProgramSettings;
pub use error::{ConfigError, Origin};
use etcd::variables::EtcdVariables;
pub use flags::Flags;
pub use load::Sources;
pub use offline::configured_data_dir;
pub use peer::{PeerSetting, validate_peer};
use secret_file::Secret;
pub(crate) use users::shown_password_file;
pub use users::{RoleSetting, UserSetting};

pub use self::hiqlite::{HiqliteConfig, HiqliteMode, HiqliteTls};
pub use self::key::Key;
pub use self::keys::KEYS;

/// The size limit of a configuration file. It is large enough for a thousand peers. It keeps the node from
/// filling its memory if the path mistakenly names some large file.
const CONFIG_FILE_MAX_BYTES: u64 = 1024 * 1024;

/// The names of the systemd credentials that hold the join ticket and the HTTP token. They must stay stable.
const JOIN_TICKET_CREDENTIAL: &str = "join-ticket";
const HTTP_TOKEN_CREDENTIAL: &str = "http-token";

/// All settings of a node, after validation.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The node's ID. An ID that the cluster assigns takes precedence. If this is absent, the node uses the
    /// stored ID, the ID that `peers` lists for its key, or 1.
    pub node_id: Option<NodeId>,
    /// The directory for all of the node's files.
    pub data_dir: PathBuf,
    /// Where the HTTP API listens.
    #[serde(deserialize_with = "listen_addr::required")]
    pub http_addr: SocketAddr,
    /// Further addresses on which the HTTP API listens.
    pub extra_http_addrs: Vec<ExtraAddr>,
    /// A Unix socket on which the HTTP API listens too.
    pub unix_socket: Option<PathBuf>,
    /// The file mode of `unix_socket`.
    pub unix_socket_mode: Option<SocketMode>,
    /// The group that owns `unix_socket`, by name or number.
    pub unix_socket_group: Option<String>,
    /// Whether every Unix user of this machine may use the keys that need no credential. Otherwise only root
    /// and the node's own user may.
    pub open_to_local_users: bool,
    /// The URLs that etcd's member list advertises to clients for this node. If this is empty, one URL is
    /// derived from `http_addr`.
    pub advertise_client_urls: Vec<ClientUrl>,
    /// Additional host names that HTTP requests may use to address this node. The list matters only if the
    /// node requires no token.
    pub allowed_hosts: Vec<AllowedHost>,
    /// An additional address that serves only health probes and metrics, without TLS and without requiring a
    /// token.
    #[serde(default, deserialize_with = "listen_addr::optional")]
    pub metrics_addr: Option<SocketAddr>,
    /// The file with the bearer token that HTTP requests must carry. Without it, a systemd credential is used
    /// if there is one.
    pub http_token_file: Option<PathBuf>,
    /// Whether the client port's certificate and the node's token follow from the cluster secret.
    pub auto_tls: bool,
    /// The file with the TLS certificate of the client port. Without it and `auto_tls`, the port does not use
    /// TLS.
    pub tls_cert: Option<PathBuf>,
    /// The file with the private key for `tls_cert`.
    pub tls_key: Option<PathBuf>,
    /// The file with the CA certificates that client certificates are verified against. If it is set, every
    /// client that connects over TLS must present a certificate.
    pub client_ca: Option<PathBuf>,
    /// The UDP address of the iroh endpoint, on which the node accepts connections from other nodes and from
    /// `aspen connect`.
    #[serde(deserialize_with = "listen_addr::required")]
    pub iroh_addr: SocketAddr,
    /// The relay servers through which other nodes reach this node if there is no direct path.
    pub iroh_relay: Relay,
    /// Which kinds of network paths are used to reach other nodes, such as direct paths or paths through a
    /// relay.
    pub iroh_paths: Paths,
    /// The local networks that direct, unrelayed connections to other nodes may use. If the list is empty,
    /// all are allowed.
    pub iroh_allow: Vec<Network>,
    /// The networks that direct, unrelayed connections to other nodes must not use.
    pub iroh_deny: Vec<Network>,
    /// If it is set, the node runs a relay server at this address, for nodes and clients that have no direct
    /// path to each other.
    #[serde(default, deserialize_with = "listen_addr::optional")]
    pub serve_relay: Option<SocketAddr>,
    /// Whether nodes find each other on the local network by multicast DNS.
    pub iroh_mdns: bool,
    /// The file with the node's secret key. Without it, the key comes from a systemd credential or the data
    /// directory.
    pub secret_key_file: Option<PathBuf>,
    /// The other nodes that this node accepts connections from and knows how to reach.
    pub peers: Vec<PeerSetting>,
    /// The public keys of clients that may use `aspen connect` with this node, in addition to the clients
    /// that are registered in the cluster.
    pub client_keys: Vec<ClientSetting>,
    /// Whether the node turns etcd's authentication on and keeps it on. `false` does not turn it off.
    pub auth_enabled: bool,
    /// The users that this node creates in the cluster, keyed by name. If someone changes a declared property
    /// of such a user, the node changes it back.
    #[serde(default)]
    pub users: BTreeMap<String, UserSetting>,
    /// The roles that this node creates in the cluster, keyed by name. If someone changes a declared property
    /// of such a role, the node changes it back.
    #[serde(default)]
    pub roles: BTreeMap<String, RoleSetting>,
    /// How a new node bootstraps or joins its cluster.
    pub bootstrap: Bootstrap,
    /// The host names of all nodes of the cluster. The nodes use these names to find each other.
    pub initial_cluster: Vec<String>,
    /// The file with the secret for `initial_cluster` and `auto_tls`. If it is not set, a systemd credential
    /// is used.
    pub cluster_secret_file: Option<PathBuf>,
    /// The file with the join ticket, the secret with which a new node joins an existing cluster.
    pub join_ticket_file: Option<PathBuf>,
    /// Whether a node that joins with a ticket stays a learner, instead of being promoted automatically.
    pub learner: bool,
    /// The name of this machine.
    pub name: Option<String>,
    /// Whether a node that has lost its data rejoins automatically.
    pub healing: Healing,
    /// The initial backoff, in seconds, for a machine that has lost its data repeatedly. The machine must
    /// wait this long before it rejoins the cluster automatically. The backoff grows with further losses.
    pub healing_backoff_s: u64,
    /// For how many seconds a downgrade to the previous release stays possible after all members are
    /// upgraded.
    pub rollback_window_s: u64,
    /// The highest cluster version that this node lets the cluster be raised to.
    pub cluster_version_max: Option<u32>,
    /// This node's priority for leadership. Leadership is transferred to the healthy voter with the highest
    /// priority.
    pub leader_priority: u32,
    /// Whether the node keeps its data on disk or only in memory.
    pub storage: Storage,
    /// The backend that replicates the data.
    pub control_backend: ControlBackend,
    /// The format of log lines, such as text or JSON.
    pub log_format: LogFormat,
    /// The filter that selects log messages by level and module, such as `info,aspen_transport=debug`.
    pub log_filter: String,
    /// The kind of network between the nodes, which selects the defaults for the timings in `raft`.
    pub network_profile: NetworkProfile,
    /// The number of threads that run async tasks. The default depends on the number of cores.
    pub threads: Option<u16>,
    /// The most memory that the node plans to use, if that is less than the process may use.
    pub memory_limit_bytes: Option<u64>,
    /// Raft's timings and snapshot thresholds.
    pub raft: RaftConfig,
    /// Settings for the page cache, checkpoints, the disk reserve and corruption checks.
    pub storage_options: StorageOptions,
    /// Settings of the key-value store.
    pub kv: KvConfig,
    /// Settings of the backend `hiqlite`.
    pub hiqlite: HiqliteConfig,
    /// The directory of the unit's systemd credentials. Only `$CREDENTIALS_DIRECTORY` sets it.
    #[serde(skip)]
    pub credentials_dir: Option<PathBuf>,
    /// systemd's credential store, which a check of the settings reads if it has no `credentials_dir`.
    #[serde(skip)]
    pub credential_store: Option<PathBuf>,
    /// The join ticket, with which a new node joins an existing cluster. It is a secret, so only the `--join`
    /// flag sets it, never the configuration file or the environment.
    #[serde(skip)]
    pub join: Option<Secret>,
    /// The cluster secret, if the program that embeds the node has given it in place of
    /// `cluster_secret_file`.
    #[serde(skip)]
    pub cluster_secret: Option<ClusterSecrets>,
    /// Whether the node does not listen on `http_addr`. That is so if a program embeds it, and has not set
    /// that setting.
    #[serde(skip)]
    pub lacks_client_port: bool,
    /// Whether `iroh_addr` is the default of an embedded node that is alone: a free port of loopback.
    #[serde(skip)]
    pub has_lone_peer_addr: bool,
    /// Whether the node serves the commands that its host lends out, on a socket in `data_dir`.
    #[serde(skip)]
    pub has_command_socket: bool,
    /// Whether `data_dir` is a temporary directory that ends with the node, so that no membership is
    /// recorded.
    #[serde(skip)]
    pub is_disposable: bool,
}

/// How a node with an empty data directory gets into a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Bootstrap {
    /// The node bootstraps a single-node cluster, unless it has peers, a join ticket or `initial_cluster`.
    Auto,
    /// The node never bootstraps by itself. Unless it joins with a ticket or through `initial_cluster`, it
    /// waits for `aspen init`, or for a leader to add it.
    Manual,
    /// The node bootstraps a cluster together with the nodes in `peers`. Each of these nodes must list all
    /// the others.
    Static,
}

/// Whether a node that has lost its data rejoins automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Healing {
    /// The node rejoins automatically.
    On,
    /// The node waits for an operator to act.
    Off,
}

/// Where a node keeps its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Storage {
    /// In the data directory.
    Redb,
    /// In memory, until the process exits.
    Memory,
}

/// The backend that replicates the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ControlBackend {
    /// Aspen's own store, replicated with the openraft library.
    Raft,
    /// Hiqlite, a library that replicates an SQLite database with Raft.
    Hiqlite,
}

/// The kind of network between the nodes. It selects the default heartbeat interval and election timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, derive_more::Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum NetworkProfile {
    /// A local network, where a round trip takes a few milliseconds.
    Lan,
    /// A slower network that spans several sites or goes through relay servers.
    Wan,
}

/// Raft's timings and snapshot thresholds.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RaftConfig {
    /// Pause between two heartbeats of a leader.
    pub heartbeat_interval_ms: u64,
    /// The shortest election timeout. A failed election is repeated after a random time between this and
    /// `election_timeout_max_ms`.
    pub election_timeout_min_ms: u64,
    /// The longest election timeout. A follower starts an election if it has not heard from the leader for
    /// this time, or for up to twice as long if the leader's heartbeats were irregular.
    pub election_timeout_max_ms: u64,
    /// How long the leader delays raising the cluster version, counted from the most recent start of any
    /// member. If it is set, it replaces `rollback_window_s`.
    pub version_raised_after_ms: Option<u64>,
    /// The number of applied log entries after which the node purges old entries. With fewer than three
    /// voters, it takes a snapshot first. A node with a large state waits longer.
    pub snapshot_every_entries: u64,
    /// The total size of applied requests after which the node purges old log entries, however few they are.
    /// With fewer than three voters, a node with a large state waits longer.
    pub snapshot_every_bytes: u64,
}

/// Settings for the page cache, checkpoints, the disk reserve and corruption checks.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StorageOptions {
    /// The page cache size of the database that holds the applied state. The default is proportional to the
    /// available memory.
    pub cache_bytes: Option<u64>,
    /// Longest time between two durable checkpoints of the state.
    pub checkpoint_interval_ms: u64,
    /// The disk space that is reserved for deletes and compaction. If less is free, writes that add data are
    /// refused. The default is proportional to the disk's size.
    pub disk_reserve_bytes: Option<u64>,
    /// Pause between two scrubs, which check all data on disk for corruption.
    pub scrub_interval_s: u64,
}

/// Settings of the key-value store.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KvConfig {
    /// The number of revisions that automatic compaction keeps. If it is absent, history is limited by age
    /// and size instead.
    pub history_revisions: Option<u64>,
    /// The time for which automatic compaction keeps all history, unless a disk is short of space or
    /// `history_revisions` is set.
    pub history_min_age_s: u64,
    /// How long a restore may go without uploading data before the leader aborts it.
    pub restore_idle_timeout_s: u64,
    /// The most operations in one branch of a transaction, and the most comparisons.
    pub max_txn_ops: usize,
    /// The maximum encoded size of a write request.
    pub max_request_bytes: usize,
    /// How this node compresses the values that clients write through it.
    pub compression: Compression,
}

/// How a node compresses new values. The choice does not affect reads: a node can read both compressed and
/// uncompressed values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Compression {
    /// Each value is compressed into one LZ4 block, if that makes it smaller.
    Lz4,
    /// Values are stored uncompressed.
    Off,
}

impl KvConfig {
    /// Returns the configured limits on a request's size and on a transaction's number of operations.
    pub fn limits(&self) -> RequestLimits {
        RequestLimits { txn_ops_max_count: self.max_txn_ops, request_max_bytes: self.max_request_bytes }
    }
}

/// Checked settings, and where each of them came from.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The settings.
    pub config: Config,
    values: BTreeMap<&'static str, (Value, Origin)>,
    /// The environment variables that begin with `ASPEN_` but that Aspen does not know. Each comes with the
    /// known variable that was probably meant, if there is a similar one.
    unknown_variables: Vec<(String, Option<String>)>,
    etcd_variables: EtcdVariables,
}

impl Config {
    /// The address on which the client port should listen, if the node has one.
    pub(crate) fn client_port(&self) -> Option<SocketAddr> {
        (!self.lacks_client_port).then_some(self.http_addr)
    }

    /// Returns each configured path, with the name of the setting that it belongs to.
    fn paths_mut(&mut self) -> impl Iterator<Item = (&'static str, &mut PathBuf)> {
        let paths = [
            ("data_dir", Some(&mut self.data_dir)),
            ("http_token_file", self.http_token_file.as_mut()),
            ("unix_socket", self.unix_socket.as_mut()),
            ("tls_cert", self.tls_cert.as_mut()),
            ("tls_key", self.tls_key.as_mut()),
            ("client_ca", self.client_ca.as_mut()),
            ("secret_key_file", self.secret_key_file.as_mut()),
            ("join_ticket_file", self.join_ticket_file.as_mut()),
            ("cluster_secret_file", self.cluster_secret_file.as_mut()),
            ("hiqlite.secret_raft_file", self.hiqlite.secret_raft_file.as_mut()),
            ("hiqlite.secret_api_file", self.hiqlite.secret_api_file.as_mut()),
        ];
        let passwords = self.users.values_mut().map(|user| ("users", user.password_file.as_mut()));
        paths.into_iter().chain(passwords).filter_map(|(key, path)| Some((key, path?)))
    }

    /// Whether a new node with these settings bootstraps a single-node cluster, provided that it has no join
    /// ticket.
    pub(crate) fn starts_alone(&self) -> bool {
        self.bootstrap == Bootstrap::Auto && self.peers.is_empty() && self.initial_cluster.is_empty()
    }

    /// Whether the settings declare which machines should be members. They do if `initial_cluster` is set, or
    /// if `bootstrap` is `static`, which makes `peers` the member list. Otherwise, `peers` only lists nodes
    /// to contact.
    pub(crate) fn declares_members(&self) -> bool {
        self.bootstrap == Bootstrap::Static || !self.initial_cluster.is_empty()
    }

    /// Parses the `peers` setting into each peer's ID, key and addresses.
    pub(crate) fn listed_peers(&self) -> Result<Vec<aspen_model::Peer>, ParseTicketError> {
        self.peers.iter().map(PeerSetting::peer).collect()
    }

    /// Whether the node may recover from corrupt data automatically, by repairing its files or by moving them
    /// aside and rejoining.
    pub(crate) fn heals(&self) -> bool {
        self.healing == Healing::On && self.storage == Storage::Redb
    }

    /// Returns which relay servers the node uses. This is `iroh_relay`, except that a node with no configured
    /// relay uses its own relay server if it runs one (`serve_relay`).
    pub fn relay(&self) -> Relay {
        match (&self.iroh_relay, self.serve_relay) {
            (Relay::Disabled, Some(addr)) => {
                Relay::Url(format!("http://{addr}").parse().expect("an address and a port make a URL"))
            }
            (relay, _) => relay.clone(),
        }
    }

    /// Returns the allow list and the deny list of networks for direct, unrelayed connections to other nodes.
    pub fn networks(&self) -> Networks {
        Networks { allow: self.iroh_allow.clone(), deny: self.iroh_deny.clone() }
    }

    /// Returns the configured host names that the node accepts in HTTP requests: the hosts in
    /// `advertise_client_urls`, and `allowed_hosts`.
    pub fn host_names(&self) -> Vec<AllowedHost> {
        let advertised = self.advertise_client_urls.iter().map(ClientUrl::host);
        advertised.chain(self.allowed_hosts.iter().cloned()).collect()
    }

    /// Reads the join ticket from the flag, the configured file or a systemd credential, in that order.
    ///
    /// # Errors
    /// [`ConfigError::ReadSecret`], if there is a file and it cannot be used.
    pub fn read_join_ticket(&self) -> Result<Option<Secret>, ConfigError> {
        if self.join.is_some() {
            return Ok(self.join.clone());
        }
        self.join_ticket_path().map(|path| self.read_secret("join_ticket_file", &path)).transpose()
    }

    /// Returns the path of the file with the join ticket: the configured file, or else a systemd credential.
    /// Returns `None` if there is neither, or if `--join` supplied the ticket directly.
    pub(crate) fn join_ticket_path(&self) -> Option<PathBuf> {
        let path = self.join_ticket_file.clone().or_else(|| self.credential(JOIN_TICKET_CREDENTIAL));
        path.filter(|_| self.join.is_none())
    }

    /// Reads the token that HTTP requests must carry, if one is configured.
    ///
    /// # Errors
    /// [`ConfigError::ReadSecret`], if there is a file and it cannot be used.
    pub fn read_http_token(&self) -> Result<Option<Secret>, ConfigError> {
        self.http_token_path().map(|path| self.read_secret("http_token_file", &path)).transpose()
    }

    /// Returns the path of the HTTP token: the configured file, or else a systemd credential.
    pub(crate) fn http_token_path(&self) -> Option<PathBuf> {
        self.http_token_file.clone().or_else(|| self.credential(HTTP_TOKEN_CREDENTIAL))
    }

    /// Reads the secret in the file at `path`. An error names the setting `key`.
    fn read_secret(&self, key: &'static str, path: &Path) -> Result<Secret, ConfigError> {
        secret_file::read(path, self.credentials_dir.as_deref())
            .map_err(|source| ConfigError::ReadSecret { key, source })
    }
}

impl Loaded {
    /// Returns one warning that lists the ignored environment variables: unknown `ASPEN_*` ones, and etcd's.
    /// Returns `None` if there are none. Such variables do not make the settings invalid.
    pub fn warning(&self) -> Option<String> {
        let each = self.unknown_variables.iter().map(|(name, nearest)| match nearest {
            Some(nearest) => format!("{name} (did you mean {nearest}?)"),
            None => name.clone(),
        });
        let names = each.collect::<Vec<_>>().join(", ");
        let unknown = (!names.is_empty()).then(|| format!("ignoring unknown environment variables: {names}"));
        unknown
            .into_iter()
            .chain(self.etcd_variables.warning())
            .reduce(|first, next| format!("{first}; {next}"))
    }

    /// Returns the names of the settings whose values differ between `self` and `other`.
    pub fn differing(&self, other: &Self) -> Vec<&'static str> {
        let value = |loaded: &Self, name: &str| loaded.values.get(name).map(|(value, _)| print::toml(value));
        KEYS.iter().map(|key| key.name).filter(|name| value(self, name) != value(other, name)).collect()
    }
}
