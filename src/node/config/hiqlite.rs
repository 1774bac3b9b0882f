//! The settings of the backend `hiqlite`, and their validation.

use std::net::SocketAddr;
use std::path::PathBuf;

use aspen_model::limits::RequestLimits;
use serde::Deserialize;

use super::error::{ConfigError, HIQLITE_SECRET_MIN_BYTES};
use super::secret_file::Secret;
use super::{Config, ControlBackend, Loaded, Storage};

/// The names of the systemd credentials that hold Hiqlite's two secrets. They must stay stable.
const SECRET_RAFT_CREDENTIAL: &str = "hiqlite-secret-raft";
const SECRET_API_CREDENTIAL: &str = "hiqlite-secret-api";

/// Settings of the backend `hiqlite`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HiqliteConfig {
    /// Whether this process is a node of the Hiqlite cluster, or only a client of it.
    pub mode: HiqliteMode,
    /// The address on which an embedded Hiqlite node listens for Raft traffic from other nodes.
    #[serde(deserialize_with = "super::listen_addr::required")]
    pub raft_addr: SocketAddr,
    /// The address on which an embedded Hiqlite node listens for client and management requests.
    #[serde(deserialize_with = "super::listen_addr::required")]
    pub api_addr: SocketAddr,
    /// The API addresses of the Hiqlite cluster's nodes, to which this process connects in `remote` mode.
    pub nodes: Vec<String>,
    /// The file with the secret by which nodes authenticate each other.
    pub secret_raft_file: Option<PathBuf>,
    /// The file with the secret by which clients authenticate.
    pub secret_api_file: Option<PathBuf>,
    /// Whether Hiqlite's connections use TLS, and whether certificates are verified.
    pub tls: HiqliteTls,
}

/// Whether a process is a node of the Hiqlite cluster or a client of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HiqliteMode {
    /// The process runs a Hiqlite node itself.
    Embedded,
    /// The process is a client of a Hiqlite cluster that runs elsewhere.
    Remote,
}

/// How connections of Hiqlite are protected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HiqliteTls {
    /// Connections do not use TLS.
    Off,
    /// Connections use TLS, but certificates are not verified. This protects against eavesdropping, but not
    /// against an active attacker.
    SelfSigned,
    /// Connections use TLS, and certificates must come from a CA that the system trusts. Only the mode
    /// `remote` supports this.
    Verified,
}

impl Config {
    /// Reads the secret with which clients authenticate to Hiqlite's API, from the configured file or a
    /// systemd credential.
    ///
    /// # Errors
    ///
    /// If the secret is missing, unreadable or invalid.
    pub fn read_hiqlite_secret_api(&self) -> Result<Secret, ConfigError> {
        let file = &self.hiqlite.secret_api_file;
        self.read_hiqlite_secret("hiqlite.secret_api_file", file, SECRET_API_CREDENTIAL)
    }

    /// Reads the secret with which Hiqlite nodes authenticate each other, from the configured file or a
    /// systemd credential.
    ///
    /// # Errors
    ///
    /// If the secret is missing, unreadable or invalid.
    pub fn read_hiqlite_secret_raft(&self) -> Result<Secret, ConfigError> {
        let file = &self.hiqlite.secret_raft_file;
        self.read_hiqlite_secret("hiqlite.secret_raft_file", file, SECRET_RAFT_CREDENTIAL)
    }

    /// Returns the paths of the files with Hiqlite's API secret and Raft secret. It is empty unless the
    /// backend is Hiqlite.
    pub(super) fn hiqlite_secret_paths(&self) -> impl Iterator<Item = PathBuf> {
        let HiqliteConfig { secret_api_file, secret_raft_file, .. } = &self.hiqlite;
        [(secret_api_file, SECRET_API_CREDENTIAL), (secret_raft_file, SECRET_RAFT_CREDENTIAL)]
            .into_iter()
            .filter(|_| self.control_backend == ControlBackend::Hiqlite)
            .filter_map(|(file, credential)| file.clone().or_else(|| self.credential(credential)))
    }

    fn read_hiqlite_secret(
        &self,
        key: &'static str,
        file: &Option<PathBuf>,
        credential: &'static str,
    ) -> Result<Secret, ConfigError> {
        let found = file.clone().or_else(|| self.credential(credential));
        let path = found.ok_or(ConfigError::HiqliteSecretMissing { key, credential })?;
        let secret = self.read_secret(key, &path)?;
        let text = secret.expose();
        let is_sound = text.len() >= HIQLITE_SECRET_MIN_BYTES;
        if !is_sound || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(ConfigError::HiqliteSecretUnfit { key, path });
        }
        Ok(secret)
    }
}

/// Validates the settings for the Hiqlite backend, and returns an error if a node could not run with them. It
/// is called only if that backend is selected.
pub(super) fn check(loaded: &Loaded) -> Result<(), ConfigError> {
    if !cfg!(feature = "hiqlite") {
        return Err(ConfigError::BackendNotBuiltIn { origin: loaded.origin("control_backend") });
    }
    let config = &loaded.config;
    let HiqliteConfig { mode, raft_addr, api_addr, nodes, tls, .. } = &config.hiqlite;
    if !config.peers.is_empty() {
        let reason = "the backend hiqlite does not use peers. Remove the setting, and add nodes as learners";
        return Err(loaded.refused("peers", reason));
    }
    if config.storage == Storage::Memory && *mode == HiqliteMode::Embedded {
        let reason = "an embedded Hiqlite node always stores its data on disk. Remove the setting";
        return Err(loaded.refused("storage", reason));
    }
    let (given, fixed) = (config.kv.limits(), RequestLimits::default());
    for (key, given, fixed) in [
        ("kv.max_txn_ops", given.txn_ops_max_count, fixed.txn_ops_max_count),
        ("kv.max_request_bytes", given.request_max_bytes, fixed.request_max_bytes),
    ] {
        if given != fixed {
            let reason = format!("the backend hiqlite has a fixed limit of {fixed}. Remove the setting");
            return Err(loaded.refused(key, reason));
        }
    }
    config.read_hiqlite_secret_api()?;
    if *tls != HiqliteTls::Off {
        let is_ipv6 = |node: &&String| node.rsplit_once(':').is_some_and(|(host, _)| host.contains(':'));
        let known = match mode {
            HiqliteMode::Remote => nodes.iter().find(is_ipv6).cloned(),
            HiqliteMode::Embedded => {
                [raft_addr, api_addr].into_iter().find(|addr| addr.is_ipv6()).map(ToString::to_string)
            }
        };
        if let Some(addr) = known {
            let reason = format!(
                "Hiqlite supports TLS only with host names and IPv4 addresses, and {addr} is an IPv6 address"
            );
            return Err(loaded.refused("hiqlite.tls", reason));
        }
    }
    match mode {
        HiqliteMode::Remote if nodes.is_empty() => {
            return Err(
                loaded.refused("hiqlite.nodes", "hiqlite.mode is remote, which needs at least one node")
            );
        }
        HiqliteMode::Remote => {
            let is_address = |node: &String| {
                let Some((host, port)) = node.rsplit_once(':') else { return false };
                let is_host = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
                !host.is_empty()
                    && host.bytes().all(is_host)
                    && port.parse::<u16>().is_ok_and(|port| port > 0)
            };
            if let Some(index) = nodes.iter().position(|node| !is_address(node)) {
                return Err(
                    loaded.refused("hiqlite.nodes", format!("entry {} is not a host with a port", index + 1))
                );
            }
        }
        HiqliteMode::Embedded => {
            config.read_hiqlite_secret_raft()?;
            if *tls == HiqliteTls::Verified {
                let reason = "an embedded node generates a self-signed certificate, which no CA can verify";
                return Err(loaded.refused("hiqlite.tls", reason));
            }
            for (key, addr) in [("hiqlite.raft_addr", raft_addr), ("hiqlite.api_addr", api_addr)] {
                if addr.ip().is_unspecified() || addr.port() == 0 {
                    let reason = "other nodes cannot connect to a wildcard address or to port 0";
                    return Err(loaded.refused(key, reason));
                }
            }
            if raft_addr == api_addr {
                return Err(loaded.refused("hiqlite.api_addr", "it is the same as hiqlite.raft_addr"));
            }
        }
    }
    Ok(())
}
