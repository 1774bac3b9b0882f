//! The settings of the sockets that serve clients in addition to `http_addr`.

use std::net::{AddrParseError, SocketAddr};
use std::path::PathBuf;

use serde::Deserialize;

use super::listen_addr::{self, covers, is_loopback};
use super::{Config, ConfigError, Loaded};
use crate::data_dir::{COMMAND_SOCKET_NAME, WAITING_SOCKET_NAME};

/// An entry of `extra_http_addrs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct ExtraAddr {
    /// Where the node listens.
    pub addr: SocketAddr,
    /// Whether this address serves plain HTTP, even if the node has a TLS certificate. It is true if the
    /// entry begins with `http://`.
    pub is_plain: bool,
}

impl TryFrom<String> for ExtraAddr {
    type Error = AddrParseError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let plain = text.strip_prefix("http://");
        Ok(Self { addr: listen_addr::parse(plain.unwrap_or(&text))?, is_plain: plain.is_some() })
    }
}

/// The file mode of the node's Unix socket. The mode must let the owner read and write, because a node
/// detects a stale socket file by trying to connect to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct SocketMode(u32);

impl TryFrom<String> for SocketMode {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        match u32::from_str_radix(&text, 8) {
            Ok(mode @ 0o600..=0o777) => Ok(Self(mode)),
            _ => Err("it is not a mode that lets the owner read and write"),
        }
    }
}

impl Config {
    /// Returns the file mode for `unix_socket`. The default is 0600, or 0660 if `unix_socket_group` is set.
    pub(crate) fn socket_mode(&self) -> u32 {
        let default = if self.unix_socket_group.is_some() { 0o660 } else { 0o600 };
        self.unix_socket_mode.map_or(default, |SocketMode(mode)| mode)
    }

    /// Returns the path of the socket for the commands that the node's host lends out, if it has one.
    pub fn command_socket(&self) -> Option<PathBuf> {
        self.has_command_socket.then(|| self.data_dir.join(COMMAND_SOCKET_NAME))
    }

    /// Returns the path of the socket that says why [`Self::command_socket`] is not open yet.
    pub fn waiting_socket(&self) -> Option<PathBuf> {
        self.has_command_socket.then(|| self.data_dir.join(WAITING_SOCKET_NAME))
    }

    /// Whether clients on the TCP ports must present a bearer token or a client certificate.
    pub(super) fn authenticates_clients(&self) -> bool {
        self.client_ca.is_some() || self.has_token()
    }

    /// Whether the node has a token, from a file or from the cluster secret.
    pub(crate) fn has_token(&self) -> bool {
        self.auto_tls || self.http_token_path().is_some()
    }

    /// Whether the client port serves TLS.
    pub(crate) fn has_tls(&self) -> bool {
        self.auto_tls || self.tls_cert.is_some()
    }
}

pub(super) fn check(loaded: &Loaded) -> Result<(), ConfigError> {
    let config = &loaded.config;
    check_extra(config).map_err(|reason| loaded.refused("extra_http_addrs", reason))?;
    let (key, reason) = match &config.unix_socket {
        Some(path) if std::os::unix::net::SocketAddr::from_pathname(path).is_err() => {
            ("unix_socket", "the path is too long for a socket")
        }
        None if config.unix_socket_mode.is_some() => ("unix_socket_mode", "unix_socket is not set"),
        None if config.unix_socket_group.is_some() => ("unix_socket_group", "unix_socket is not set"),
        _ => return Ok(()),
    };
    Err(loaded.refused(key, reason))
}

fn check_extra(config: &Config) -> Result<(), String> {
    let mut taken: Vec<_> = config.metrics_addr.into_iter().chain(config.client_port()).collect();
    for &ExtraAddr { addr, is_plain } in &config.extra_http_addrs {
        if !is_loopback(addr) && is_plain && config.has_tls() {
            return Err(format!(
                "http://{addr} can be reached from other machines, to which a node with a certificate serves only TLS"
            ));
        }
        if !is_loopback(addr) && !config.authenticates_clients() {
            return Err(format!(
                "{addr} can be reached from other machines, so anyone on the network could read and write. Set http_token_file or client_ca"
            ));
        }
        if addr.port() == 0 {
            return Err("port 0 selects a random port, which clients could not find".to_owned());
        }
        if let Some(other) = taken.iter().find(|other| covers(**other, addr) || covers(addr, **other)) {
            return Err(format!("{addr} overlaps {other}, on which the node listens too"));
        }
        taken.push(addr);
    }
    Ok(())
}
