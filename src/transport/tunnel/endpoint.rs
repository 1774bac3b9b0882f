//! The iroh endpoint of a client.

use iroh::endpoint::{PortmapperConfig, VarInt, presets};
use iroh::{Endpoint, RelayMap, RelayMode, SecretKey};

use crate::crypto_provider;
use crate::endpoint::quic::{LinkTimeouts, quic_builder};
use crate::endpoint::reach;
use crate::endpoint::relay_pass::RelayPass;
use crate::ticket::client::ClientTicket;
use crate::ticket::node::public_key;

/// Why a tunnel ends.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TunnelError {
    /// The system gives no socket.
    #[error("no UDP socket can be opened: {0}")]
    Socket(String),
    /// The cluster does not admit the key.
    #[error("the cluster refuses this client: {0}")]
    Refused(String),
    /// No member answered at the start.
    #[error("no member of the cluster can be reached ({0})")]
    Unreachable(String),
}

/// Opens an endpoint that contacts only the members of the ticket and their relays.
pub(super) async fn bind(secret_key: SecretKey, ticket: &ClientTicket) -> Result<Endpoint, TunnelError> {
    crypto_provider::choose_provider();
    let pass = ticket
        .secret
        .as_ref()
        .map(|secret| RelayPass::new(&secret.hash(), &public_key(&secret_key.public())));
    let urls = ticket.members.iter().filter_map(|peer| peer.info.relay_url.as_ref()?.parse().ok());
    let relays: RelayMap = urls.map(|url| reach::config(url, pass.as_ref())).collect();
    // Each stream has a window of its own. A common one would let programs that do not read block all others.
    let quic = quic_builder(&LinkTimeouts::wan())
        .receive_window(VarInt::MAX)
        .max_concurrent_bidi_streams(VarInt::from_u32(0));
    let endpoint = Endpoint::builder(presets::Minimal)
        .secret_key(secret_key)
        .relay_mode(if relays.is_empty() { RelayMode::Disabled } else { RelayMode::Custom(relays) })
        .portmapper_config(PortmapperConfig::Disabled)
        .transport_config(quic.build());
    Box::pin(endpoint.bind()).await.map_err(|error| TunnelError::Socket(format!("{error:#}")))
}
