//! `aspen peer`: lists, adds and removes the peers that the queried node knows, with their addresses.

use aspen_client::printable;
use aspen_model::NodeId;
use aspen_model::json::KnownPeer;
use clap::Subcommand;

use crate::commands::prelude::*;
use crate::terminal::NONE;

/// List or remove the peers of the node at --addr, or give it their new addresses
#[derive(Debug, Subcommand)]
pub(crate) enum PeerCommand {
    /// List the known nodes with their addresses and connections
    List,
    /// Admit nodes as peers, or update their addresses; this does not make them members
    Add {
        /// The nodes' tickets: run `aspen ticket` on each, or read the file 'endpoint' in its data directory
        #[arg(required = true, value_name = "TICKET")]
        tickets: Vec<String>,
    },
    /// Disconnect and forget a peer that is not a member; repeat it on each node that lists the peer
    #[command(aliases = ["delete", "del"])]
    Remove {
        /// The node ID, as shown by `aspen peer list`
        #[arg(value_name = "ID")]
        id: NodeId,
    },
}

impl Run for PeerCommand {
    fn row(&self) -> Row {
        let effect = match self {
            Self::List => Effect::Ordinary,
            Self::Add { .. } => Effect::Administers,
            Self::Remove { .. } => Effect::Destroys,
        };
        Row::new(Contact::LogsIn, effect, Output::Report, Writing::Once)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        let known = match self {
            Self::List => client.admin().peers().await?,
            Self::Add { tickets } => {
                client
                    .admin()
                    .add_peers(tickets.iter().map(|ticket| ticket.trim().to_owned()).collect())
                    .await?
            }
            Self::Remove { id } => client.admin().remove_peer(id).await?,
        };
        let header = ["ID", "KEY", "CONNECTION", "ADDRESSES", "LAST ERROR"];
        terminal.json_or(&known, |terminal| terminal.table(&header, known.peers.iter().map(row)))?;
        Ok(Exit::Done)
    }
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
