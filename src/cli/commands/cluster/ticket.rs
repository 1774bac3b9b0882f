//! `aspen ticket`: prints a node's own ticket (its public key and addresses), and manages the join tickets
//! with which new nodes join the cluster.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aspen_client::KvClient;
use aspen_model::duration::human;
use aspen_model::{OutstandingTicket, TicketId, limits};
use clap::Subcommand;

use crate::arguments::duration::ticket_ttl_s;
use crate::commands::prelude::*;

/// Create, list and revoke join tickets; without a subcommand, print the node ticket (public key and
/// addresses) of the node at --addr
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  aspen ticket new --ttl 30m\n  aspen ticket list")]
pub(crate) struct TicketArgs {
    #[command(subcommand)]
    command: Option<TicketCommand>,
}

/// A command about tickets.
#[derive(Debug, Subcommand)]
enum TicketCommand {
    /// Create a secret join ticket; a new node joins with `aspen-node --join TICKET`
    New {
        /// How long the ticket is valid, such as 30m or 7d
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = ticket_ttl_s)]
        ttl: u64,
        /// How many nodes may join with it
        #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::JOIN_TICKET_USES_MAX_COUNT)))]
        uses: u32,
    },
    /// List the join tickets that are still valid, without their secrets
    List,
    /// Revoke a join ticket; nodes that have already joined with it remain members
    #[command(aliases = ["delete", "remove", "del"])]
    Revoke {
        /// The ticket ID, as shown by `aspen ticket list`
        #[arg(value_name = "ID")]
        id: TicketId,
    },
}

impl Run for TicketArgs {
    fn row(&self) -> Row {
        let (effect, output, suggested) = match self.command {
            // Advice means the ticket of a new node, so the command is run there.
            None => (Effect::Administers, Output::Report, Suggested::AsWritten),
            Some(TicketCommand::New { .. }) => {
                (Effect::Administers, Output::NewSecret, Suggested::ForElsewhere)
            }
            Some(TicketCommand::List) => (Effect::Ordinary, Output::Report, Suggested::WithFlags),
            Some(TicketCommand::Revoke { .. }) => (Effect::Administers, Output::Report, Suggested::WithFlags),
        };
        Row::new(Contact::LogsIn, effect, output, Writing::Once).suggested(suggested)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        match self.command {
            None => {
                let ticket = client.admin().peers().await?.ticket;
                terminal.result(&serde_json::json!({ "ticket": ticket }), &ticket)?;
            }
            Some(TicketCommand::New { ttl, uses }) => {
                let made = client.admin().new_ticket(ttl, uses).await?;
                terminal.result(&made, &made.ticket)?;
            }
            Some(TicketCommand::List) => list(client, terminal).await?,
            Some(TicketCommand::Revoke { id }) => {
                client.admin().revoke_ticket(id).await?;
                terminal.result(&serde_json::json!({ "revoked": id }), &format!("ticket {id} is revoked"))?;
            }
        }
        Ok(Exit::Done)
    }
}

async fn list(client: &KvClient, terminal: &mut Terminal<'_>) -> Result<(), Failure> {
    let tickets = client.admin().tickets().await?;
    if terminal.is_json() {
        return terminal.json(&tickets);
    }
    if tickets.is_empty() {
        terminal.note("there are no valid join tickets");
        return Ok(());
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let row = |ticket: &OutstandingTicket| {
        let left = Duration::from_millis(ticket.expires_at_ms).saturating_sub(now);
        // The list can include an expired ticket: it stays listed as long as a node that has already used it
        // can still finish joining.
        let expires = if left.is_zero() { "expired".to_owned() } else { format!("in {}", human(left)) };
        vec![ticket.id.to_string(), ticket.uses_left.to_string(), expires]
    };
    terminal.table(&["ID", "USES LEFT", "EXPIRES"], tickets.iter().map(row))
}
