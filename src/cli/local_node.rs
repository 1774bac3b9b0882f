//! Reads the settings file of the node on this machine, to find the node's client port and token.
//!
//! A file that cannot be read or parsed is treated as missing, because it is the node's job to report such errors.
//!
//! # Invariants
//!
//! The node's token is sent only to the node's own port or socket, or to an `https://` URL that the node advertises.

use std::env;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};

use aspen_client::tls::read_certificates;
use aspen_client::token::HttpToken;
use aspen_client::{Address, home, text};
use serde::Deserialize;

/// Path of the node's settings file when systemd runs the node as `aspen.service`. It is used unless `ASPEN_CONFIG` names
/// another file.
const SETTINGS_FILE: &str = "/etc/aspen/aspen.toml";

/// Path of the systemd credential that holds the node's token for `aspen.service`. The path is the same wherever the original
/// token file is kept. Only root can read the credential.
const TOKEN_CREDENTIAL: &str = "/run/credentials/aspen.service/http-token";

/// Largest settings file that a node accepts.
const SETTINGS_MAX_BYTES: u64 = 1024 * 1024;

/// The address on which a node listens for clients if its settings have no `http_addr`.
pub(super) const DEFAULT_ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 4600);

/// The settings of this machine's node that a client needs to connect to it.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct LocalNode {
    http_addr: String,
    http_token_file: Option<PathBuf>,
    tls_cert: Option<PathBuf>,
    client_ca: Option<PathBuf>,
    unix_socket: Option<PathBuf>,
    advertise_client_urls: Vec<String>,
}

impl LocalNode {
    pub fn find() -> Self {
        Self::read(&Self::settings_file())
    }

    /// Whether the local node is the one that systemd runs as `aspen.service`, judging by the path of its settings file.
    pub fn is_of_unit() -> bool {
        Self::settings_file() == Path::new(SETTINGS_FILE)
    }

    fn settings_file() -> PathBuf {
        let named = env::var_os("ASPEN_CONFIG").filter(|path| !path.is_empty());
        home::expand(named.map_or_else(|| SETTINGS_FILE.into(), PathBuf::from))
    }

    fn read(path: &Path) -> Self {
        // Read only a regular file, because opening a named pipe would block.
        let text = path.is_file().then(|| text::read(path, SETTINGS_MAX_BYTES).ok()).flatten();
        text.and_then(|text| toml::from_str(&text).ok()).unwrap_or_default()
    }

    /// Returns the path of the node's certificate, if this user can read it. A relative path is ignored, because this
    /// process may have another working directory than the node.
    pub fn certificate(&self) -> Option<PathBuf> {
        self.tls_cert
            .clone()
            .filter(|path| path.is_absolute() && path.is_file() && read_certificates(path).is_ok())
    }

    /// The node's token, if this user can read it.
    pub fn token(&self) -> Option<HttpToken> {
        let credential = || Self::is_of_unit().then(|| PathBuf::from(TOKEN_CREDENTIAL));
        let path = self.http_token_file.clone().or_else(credential);
        HttpToken::read(&path.filter(|path| path.is_absolute() && path.is_file())?).ok()
    }

    pub fn has_tls(&self) -> bool {
        self.tls_cert.is_some()
    }

    /// Returns the address of the node's Unix socket if its TCP port requires a client certificate, and otherwise `None`.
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
        // `address` has a host name instead of an IP address. The name may resolve to another machine by the time the client
        // connects, and only TLS would detect that. So accept a name only with TLS.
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
            // The node listens on all interfaces, so connect to 127.0.0.1. This works for `[::]` too, which also serves IPv4,
            // whereas many containers have no `::1`.
            addr.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        let scheme = if self.has_tls() { "https" } else { "http" };
        format!("{scheme}://{addr}").parse().expect("a socket address with a port is valid")
    }

    /// Returns the node's address for a client that verifies the host name in the TLS certificate. If the node has TLS, this is
    /// its first advertised `https://` URL. Without TLS or such a URL, it is the address on which the node listens.
    pub fn certified_address(&self) -> Address {
        let mut advertised = self.advertise_client_urls.iter().filter_map(|url| url.parse().ok());
        advertised.find(Address::has_tls).filter(|_| self.has_tls()).unwrap_or_else(|| self.address())
    }
}

/// Whether `addr` is an address of this machine. The test connects a UDP socket to `addr`, which sends nothing, and looks at the
/// source address that the kernel chose. That equals `addr` only if `addr` is local.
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
            assert_eq!(LocalNode::read(unreadable).address().to_string(), default);
        }
        for (settings, address) in [
            ("http_addr = '0.0.0.0:2379'\n[raft]\nunknown = 1", "http://127.0.0.1:2379"),
            ("\u{feff}http_addr = 'Localhost:1'", "http://127.0.0.1:1"),
            ("http_addr = '[fe80::1%2]:1'", "http://[fe80::1%2]:1"),
            ("http_addr = '[::]:1'\ntls_cert = 'a'", "https://127.0.0.1:1"),
            ("tls_cert = 'a'\nadvertise_client_urls = ['https://a.example:1']", "https://a.example:1"),
            ("advertise_client_urls = ['https://proxy.example:1']", default),
            ("http_addr = '127.0.0.1:0'", default),
            ("http_addr = 7", default),
            ("[[[", default),
        ] {
            std::fs::write(&file, settings).unwrap();
            assert_eq!(LocalNode::read(&file).certified_address().to_string(), address, "{settings}");
        }
    }
}
