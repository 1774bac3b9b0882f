//! `aspen peer`: lists, adds and removes the peers that the queried node knows, with their addresses.

use aspen_client::{KvClient, printable};
use aspen_model::json::KnownPeer;

use crate::args::PeerCommand;
use crate::error::{CliError, Exit};
use crate::nodes::NONE;
use crate::output::Terminal;

pub(super) async fn peer(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    command: PeerCommand,
) -> Result<Exit, CliError> {
    let known = match command {
        PeerCommand::List => client.admin().peers().await?,
        PeerCommand::Add { tickets } => {
            client.admin().add_peers(tickets.iter().map(|ticket| ticket.trim().to_owned()).collect()).await?
        }
        PeerCommand::Remove { id } => client.admin().remove_peer(id).await?,
    };
    let header = ["ID", "KEY", "CONNECTION", "ADDRESSES", "LAST ERROR"];
    terminal.json_or(&known, |terminal| terminal.table(&header, known.peers.iter().map(row)))?;
    Ok(Exit::Done)
}

fn row(peer: &KnownPeer) -> Vec<String> {
    let connection = peer.connection.as_str();
    let addresses = peer
        .addresses
        .iter()
        .map(ToString::to_string)
        .chain(peer.relay_url.as_deref().map(printable::address_without_password));
    vec![
        peer.node_id.to_string(),
        peer.public_key.short(),
        connection.to_owned(),
        addresses.collect::<Vec<_>>().join(", "),
        peer.last_error.as_deref().unwrap_or(NONE).to_owned(),
    ]
}
