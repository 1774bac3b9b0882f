//! Reads the settings file of the node on this machine, to find the node's client port, its token and its CA.
//!
//! If a host lends out the command, the node is the host's, and no file or credential of another node is
//! read.
//!
//! A file that cannot be used stops no command, because the command may not need it. If the command then
//! fails, the error names that file ([`LocalNode::problem`]).

pub(crate) mod error;
pub(crate) mod listener;

use std::env;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};

use aspen_access::cluster_secret::ClusterSecrets;
use aspen_client::environment::{DEFAULT_ADDR, Environment, SETTINGS_FILE};
use aspen_client::parse_error::ParseError;
use aspen_client::tls::read_certificates;
use aspen_client::token::HttpToken;
use aspen_client::{Address, text};
use aspen_transport::secret_file;
use serde::Deserialize;

use self::error::LocalNodeError;
use crate::host::{self, HostNode};

/// The directory with the credentials of `aspen.service` while that unit runs. The path is the same wherever
/// the original files are kept. Only root can read the credentials.
const UNIT_CREDENTIALS: &str = "/run/credentials/aspen.service/";

/// The start of the paths from which the packaged `aspen.service` loads its credentials.
const STORED_CREDENTIALS: &str = "/etc/credstore/aspen.";

const TOKEN_CREDENTIAL: &str = "http-token";
const SECRET_CREDENTIAL: &str = "cluster-secret";

/// Largest settings file that a node accepts.
const SETTINGS_MAX_BYTES: u64 = 1024 * 1024;

/// The settings of this machine's node that a client needs to connect to it.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct LocalNode {
    data_dir: Option<PathBuf>,
    http_addr: String,
    http_token_file: Option<PathBuf>,
    tls_cert: Option<PathBuf>,
    client_ca: Option<PathBuf>,
    unix_socket: Option<PathBuf>,
    advertise_client_urls: Vec<String>,
    pub auto_tls: bool,
    cluster_secret_file: Option<PathBuf>,
}

impl LocalNode {
    /// Reads the node's settings. A machine without a settings file has the default settings.
    pub fn find() -> Result<Self, LocalNodeError> {
        if let Some(HostNode { http_token_file, cluster_secret_file, auto_tls, .. }) = host::node() {
            return Ok(Self {
                http_token_file: http_token_file.clone(),
                cluster_secret_file: cluster_secret_file.clone(),
                auto_tls: *auto_tls,
                ..Self::default()
            });
        }
        let path = Self::settings_file();
        if Self::is_of_unit() && path.try_exists().is_ok_and(|exists| !exists) {
            return Ok(Self::default());
        }
        Self::read(&path)
    }

    /// Whether the local node is the one that systemd runs as `aspen.service`, judging by the path of its
    /// settings file.
    pub fn is_of_unit() -> bool {
        !host::is_lending() && Self::settings_file() == Path::new(SETTINGS_FILE)
    }

    /// Whether this machine has a settings file of a node.
    pub fn has_settings() -> bool {
        Self::settings_file().exists()
    }

    fn settings_file() -> PathBuf {
        Environment::of_process().settings_file()
    }

    fn read(path: &Path) -> Result<Self, LocalNodeError> {
        let unusable = |reason| LocalNodeError::Settings { path: path.to_owned(), reason };
        // Read only a regular file, because opening a named pipe would block.
        if path.exists() && !path.is_file() {
            return Err(unusable("it is not a regular file".to_owned()));
        }
        let text = text::read(path, SETTINGS_MAX_BYTES).map_err(|error| unusable(error.to_string()))?;
        toml::from_str(&text).map_err(|error| {
            let offset = error.span().unwrap_or_default().start;
            unusable(ParseError::at(&text, offset, error.message()).to_string())
        })
    }

    /// Returns the reason why this user cannot verify the node's certificate with the node's own files, if
    /// there is one.
    pub fn problem(&self) -> Option<LocalNodeError> {
        if self.auto_tls {
            return self.secrets().err();
        }
        let path = self.tls_cert.clone().filter(|_| self.certificate().is_none())?;
        Some(LocalNodeError::Certificate { path })
    }

    /// Returns the path of the node's certificate, if this user can read it. A relative path is ignored,
    /// because this process may have another working directory than the node.
    pub fn certificate(&self) -> Option<PathBuf> {
        self.tls_cert
            .clone()
            .filter(|path| path.is_absolute() && path.is_file() && read_certificates(path).is_ok())
    }

    /// Reads the node's cluster secret.
    pub fn secrets(&self) -> Result<ClusterSecrets, LocalNodeError> {
        if let Some(secrets) = host::node().and_then(|node| (node.read_secrets)()) {
            return Ok(secrets);
        }
        let path = self.cluster_secret_file.clone().or_else(|| credential(SECRET_CREDENTIAL));
        read_secret(&usable(path.ok_or(LocalNodeError::NoSecret)?)?)
    }

    /// Reads the node's token, or derives it. As on the node, a token file wins over the cluster secret.
    pub fn token(&self) -> Result<HttpToken, LocalNodeError> {
        let of_unit = Path::new(UNIT_CREDENTIALS).join(TOKEN_CREDENTIAL);
        let of_unit = Some(of_unit).filter(|path| Self::is_of_unit() && path.exists());
        let beside_secret = || credential(TOKEN_CREDENTIAL).filter(|_| self.auto_tls);
        match self.http_token_file.clone().or(of_unit).or_else(beside_secret) {
            Some(path) => Ok(HttpToken::read(&usable(path)?)?),
            None if self.auto_tls => Ok(HttpToken::new(&self.secrets()?.token())?),
            None => Err(LocalNodeError::NoToken),
        }
    }

    /// Whether the node has `auto_tls`, and this process runs in a systemd unit that was given the cluster
    /// secret.
    pub fn shares_secret_with_this_unit(&self) -> bool {
        self.auto_tls && own_credentials().is_some_and(|start| has_secret(&start))
    }

    pub fn has_tls(&self) -> bool {
        self.auto_tls || self.tls_cert.is_some()
    }

    /// Returns the address of the node's Unix socket if its TCP port requires a client certificate, and
    /// otherwise `None`.
    pub fn socket_instead_of_port(&self) -> Option<Address> {
        let path = self.unix_socket.as_ref().filter(|path| self.client_ca.is_some() && path.is_absolute())?;
        format!("unix://{}", path.to_str()?).parse().ok()
    }

    /// Whether a connection to `address` is certain to reach this node's client port.
    pub fn listens_at(&self, address: &Address) -> bool {
        let own = self.http_addr();
        let is_own = |addr: SocketAddr| {
            let is_covered = own.ip().is_unspecified() && (own.is_ipv6() || addr.is_ipv4());
            addr == own || (is_covered && addr.port() == own.port() && is_of_this_machine(addr))
        };
        if let Ok(addr) = address.authority().parse() {
            return is_own(addr);
        }
        // `address` has a host name instead of an IP address. The name may resolve to another machine by the
        // time the client connects, and only TLS would detect that. So accept a name only with TLS.
        let is_verified = self.has_tls() && address.has_tls();
        is_verified && address.authority().to_socket_addrs().is_ok_and(|mut all| all.all(is_own))
    }

    fn http_addr(&self) -> SocketAddr {
        let set = self.http_addr.to_ascii_lowercase().replace("localhost", "127.0.0.1").parse().ok();
        set.filter(|addr: &SocketAddr| addr.port() != 0).unwrap_or(DEFAULT_ADDR)
    }

    /// Returns the address at which a client on this machine can reach the node's client port.
    pub fn address(&self) -> Address {
        let mut addr = self.http_addr();
        if addr.ip().is_unspecified() {
            // The node listens on all interfaces, so connect to 127.0.0.1. This works for `[::]` too, which
            // also serves IPv4, whereas many containers have no `::1`.
            addr.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        let scheme = if self.has_tls() { "https" } else { "http" };
        format!("{scheme}://{addr}").parse().expect("a socket address with a port is valid")
    }

    /// Returns the node's address for a client that verifies the host name in the TLS certificate. If the
    /// node has TLS, this is its first advertised `https://` URL. Without TLS or such a URL, it is the
    /// address on which the node listens.
    pub fn certified_address(&self) -> Address {
        let mut advertised = self.advertise_client_urls.iter().filter_map(|url| url.parse().ok());
        advertised.find(Address::has_tls).filter(|_| self.has_tls()).unwrap_or_else(|| self.address())
    }
}

/// Refuses a path of the settings that this process would resolve differently than the node, or that could
/// block it.
fn usable(path: PathBuf) -> Result<PathBuf, LocalNodeError> {
    if path.is_absolute() && path.is_file() { Ok(path) } else { Err(LocalNodeError::Path { path }) }
}

/// Finds the systemd credential `name` in the first location that has the cluster secret. The running node's
/// credentials come before the stored files, which may have changed since the node started.
fn credential(name: &str) -> Option<PathBuf> {
    let mut starts = Vec::from_iter(own_credentials());
    if LocalNode::is_of_unit() {
        starts.extend([UNIT_CREDENTIALS, STORED_CREDENTIALS].map(str::to_owned));
    }
    let start = starts.into_iter().find(|start| has_secret(start))?;
    Some(PathBuf::from(start + name)).filter(|path| path.exists())
}

/// Returns the start of the paths of this process's own credentials, if systemd has given it any.
fn own_credentials() -> Option<String> {
    env::var("CREDENTIALS_DIRECTORY").ok().filter(|_| !host::is_lending()).map(|directory| directory + "/")
}

fn has_secret(start: &str) -> bool {
    Path::new(&format!("{start}{SECRET_CREDENTIAL}")).exists()
}

/// Whether `addr` is an address of this machine. The test connects a UDP socket to `addr`, which sends
/// nothing, and looks at the source address that the kernel chose. That equals `addr` only if `addr` is
/// local.
fn is_of_this_machine(addr: SocketAddr) -> bool {
    let any: IpAddr =
        if addr.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let source = || {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(addr)?;
        socket.local_addr()
    };
    addr.ip().is_loopback() || source().is_ok_and(|source| source.ip() == addr.ip())
}

/// Reads the cluster secret from a file or a pipe.
pub(crate) fn read_secret(path: &Path) -> Result<ClusterSecrets, LocalNodeError> {
    // The file may be a credential of any systemd unit, and then looks readable by its group.
    let text = secret_file::read_once(path, path.parent())?;
    ClusterSecrets::parse(text.expose())
        .map_err(|source| LocalNodeError::InvalidSecret { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_of_its_own_port_is_the_node() {
        for (settings, address, is_own) in [
            ("", "127.0.0.1:4600", true),
            ("", "127.0.0.1:4601", false),
            ("", "127.0.0.2:4600", false),
            ("", "localhost:4600", false),
            ("", "unix:///run/aspen/client.sock", false),
            ("http_addr = '10.0.0.1:1'\ntls_cert = 'a'", "https://10.0.0.1:1", true),
            ("http_addr = '10.0.0.1:1'\ntls_cert = 'a'", "https://10.0.0.2:1", false),
            ("http_addr = '10.0.0.1:1'\ntls_cert = 'a'", "https://localhost:1", false),
            ("http_addr = '0.0.0.0:1'", "127.0.0.2:1", true),
            ("http_addr = '0.0.0.0:1'", "127.0.0.1:2", false),
            ("http_addr = '0.0.0.0:1'", "[::1]:1", false),
            ("http_addr = '[::]:1'", "localhost:1", false),
            ("http_addr = '[::]:1'\ntls_cert = 'a'", "localhost:1", false),
            ("http_addr = '[::]:1'\ntls_cert = 'a'", "https://localhost:1", true),
        ] {
            let node: LocalNode = toml::from_str(settings).unwrap();
            assert_eq!(node.listens_at(&address.parse().unwrap()), is_own, "{address} with {settings}");
        }
    }

    #[test]
    fn the_address_follows_the_settings_and_odd_ones_give_the_default() {
        let (dir, default) = (tempfile::tempdir().unwrap(), "http://127.0.0.1:4600");
        let file = dir.path().join("aspen.toml");
        for unreadable in [dir.path(), &file] {
            assert!(LocalNode::read(unreadable).is_err());
        }
        for (settings, address) in [
            ("http_addr = '0.0.0.0:2379'\n[raft]\nunknown = 1", "http://127.0.0.1:2379"),
            ("\u{feff}http_addr = 'Localhost:1'", "http://127.0.0.1:1"),
            ("http_addr = '[fe80::1%2]:1'", "http://[fe80::1%2]:1"),
            ("http_addr = '[::]:1'\ntls_cert = 'a'", "https://127.0.0.1:1"),
            ("tls_cert = 'a'\nadvertise_client_urls = ['https://a.example:1']", "https://a.example:1"),
            ("advertise_client_urls = ['https://proxy.example:1']", default),
            ("http_addr = '127.0.0.1:0'", default),
            ("auto_tls = true", "https://127.0.0.1:4600"),
            ("http_addr = 7", default),
            ("[[[", default),
        ] {
            std::fs::write(&file, settings).unwrap();
            assert_eq!(
                LocalNode::read(&file).unwrap_or_default().certified_address().to_string(),
                address,
                "{settings}"
            );
        }
    }
}
