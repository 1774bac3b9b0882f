//! Builds the configuration of the node's iroh endpoint, which other nodes connect to, and opens the listener
//! for the node's relay server.

use std::net::SocketAddr;

use aspen_access::{AccessList, listener};
use aspen_transport::network::endpoint::reach::Reach;
use aspen_transport::network::endpoint::relay_pass::RelayPass;
use aspen_transport::ticket::join::JoinTicket;
use aspen_transport::{EndpointSettings, LinkTimeouts};
use tokio::net::TcpListener;

use crate::config::{Config, NetworkProfile};
use crate::error::NodeError;
use crate::identity::Identity;

/// Returns the settings by which this node's endpoint reaches other nodes: its bind address, its relay
/// servers, and whether direct paths are allowed. If `ticket` is given, the result also has a `RelayPass`,
/// which proves to a relay that this node holds that join ticket.
pub(crate) fn reach(config: &Config, identity: &Identity, ticket: Option<&JoinTicket>) -> Reach {
    let pass = ticket.map(|ticket| RelayPass::of(ticket, &identity.public_key()));
    Reach { bind_addr: config.iroh_addr, relay: config.relay(), paths: config.iroh_paths, pass }
}

pub(crate) fn endpoint_settings(
    config: &Config,
    identity: &Identity,
    reach: Reach,
    http_addr: Option<SocketAddr>,
    access: AccessList,
) -> EndpointSettings {
    EndpointSettings {
        secret_key: identity.secret_key().clone(),
        reach,
        networks: config.networks(),
        mdns: config.iroh_mdns,
        timeouts: match config.network_profile {
            NetworkProfile::Lan => LinkTimeouts::lan(),
            NetworkProfile::Wan => LinkTimeouts::wan(),
        },
        access,
        http_addr,
        serve_relay: config.serve_relay,
    }
}

pub(crate) fn listen_for_relay(config: &Config) -> Result<Option<TcpListener>, NodeError> {
    let Some(addr) = config.serve_relay else { return Ok(None) };
    let failed = |source| NodeError::Listen { purpose: "relay", flag: "--serve-relay", addr, source };
    listener::listen(addr).map(Some).map_err(failed)
}
