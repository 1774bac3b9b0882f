//! `aspen lease`: grants, renews, shows, lists and revokes leases.

use std::time::Duration;

use aspen_client::{ClientError, KvClient};
use aspen_model::code;
use aspen_model::duration::human_ms;
use aspen_model::json::{Encoding, LeaseLeftForm};
use clap::Subcommand;
use data_encoding::BASE64;
use futures::{StreamExt, stream};

use crate::arguments::duration::lease_ttl_s;
use crate::arguments::lease_id::{explain_id, hexadecimal};
use crate::commands::prelude::*;
use crate::outage::Outage;
use crate::terminal::{Encoded, Leased, cell, readable};

/// The leases in one table. It takes a fraction of a second to read them.
const PAGE_MAX_COUNT: usize = 1_000;

/// The number of leases that are read at once.
const PARALLEL_MAX_COUNT: usize = 16;

/// More keys would not fit into a line. `aspen lease show` prints all.
const SHOWN_KEYS_MAX_COUNT: usize = 3;

/// Grant, renew, show and revoke leases; a key with a lease is deleted when the lease expires
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  aspen lease grant 10m\n  aspen lease list")]
pub(crate) enum LeaseCommand {
    /// Create a lease, and print its ID
    Grant {
        /// Time to live, such as 60, 30m or 1h
        #[arg(value_name = "TIME", value_parser = lease_ttl_s)]
        ttl: u64,
    },
    /// Renew a lease until interrupted
    KeepAlive {
        /// The lease ID, in hexadecimal
        #[arg(value_parser = hexadecimal)]
        id: u64,
    },
    /// Show a lease's remaining time to live and its keys
    #[command(alias = "get")]
    Show {
        /// The lease ID, in hexadecimal
        #[arg(value_parser = hexadecimal)]
        id: u64,
    },
    /// List all leases; on a terminal, with their times and keys
    List,
    /// Revoke a lease, and delete its keys
    #[command(aliases = ["delete", "remove", "del"])]
    Revoke {
        /// The lease ID, in hexadecimal
        #[arg(value_parser = hexadecimal)]
        id: u64,
    },
}

impl Run for LeaseCommand {
    fn row(&self) -> Row {
        let (effect, output, writing) = match self {
            Self::Grant { .. } => (Effect::Ordinary, Output::NewId, Writing::Uncounted),
            Self::KeepAlive { .. } => (Effect::Ordinary, Output::Stream, Writing::Once),
            Self::Show { .. } | Self::List => (Effect::Ordinary, Output::Data, Writing::Once),
            Self::Revoke { .. } => (Effect::Destroys, Output::Data, Writing::Once),
        };
        Row::new(Contact::LogsIn, effect, output, writing)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        match self {
            Self::Grant { ttl } => {
                let granted = client.grant_lease(ttl, None).await?;
                terminal.result(&Leased::new(&granted, granted.lease), &format!("{:x}", granted.lease))?;
            }
            Self::KeepAlive { id } => return keep_alive(session, terminal, id).await,
            Self::Show { id } => {
                let lease = client.lease(id).await.map_err(|error| explain_id(error, id))?;
                if terminal.is_json() {
                    terminal.json(&Leased::new(Encoded { form: &lease, encoding: Encoding::Base64 }, id))?;
                } else {
                    terminal
                        .line(&format!("lease {id:x} has {} s of {} s left", lease.left_s, lease.ttl_s))?;
                    for key in &lease.keys {
                        terminal.line(&readable(&BASE64.decode(key.as_bytes()).unwrap_or_default()))?;
                    }
                }
            }
            Self::List if terminal.is_interactive && !terminal.is_json() => {
                list(client, terminal).await?;
            }
            Self::List => {
                let leases = client.leases().await?;
                terminal.json_or(&leases, |terminal| {
                    leases.iter().try_for_each(|id| terminal.line(&format!("{id:x}")))
                })?;
            }
            Self::Revoke { id } => {
                let revoked =
                    client.revoke_lease_audited(id).await.map_err(|error| explain_revocation(error, id))?;
                let text =
                    format!("revoked lease {id:x} and deleted its keys at revision {}", revoked.revision);
                terminal.result(&revoked, &text)?;
            }
        }
        Ok(Exit::Done)
    }
}

/// Prints each lease with its times and its keys. Each takes a request, so the table is printed in pages.
async fn list(client: &KvClient, terminal: &mut Terminal<'_>) -> Result<(), Failure> {
    for page in client.leases().await?.chunks(PAGE_MAX_COUNT) {
        let mut leases = stream::iter(page).map(|id| client.lease(*id)).buffered(PARALLEL_MAX_COUNT);
        let mut rows = Vec::new();
        while let Some(lease) = leases.next().await {
            match lease {
                Err(error) if error.code() == code::LEASE_NOT_FOUND => {}
                lease => rows.push(row_of(&lease?)),
            }
        }
        terminal.table(&["ID", "LEFT", "TTL", "KEYS"], rows)?;
        terminal.flush()?;
    }
    Ok(())
}

fn row_of(LeaseLeftForm { lease, ttl_s, left_s, keys, .. }: &LeaseLeftForm) -> Vec<String> {
    let shown = keys
        .iter()
        .take(SHOWN_KEYS_MAX_COUNT)
        .map(|key| cell(&BASE64.decode(key.as_bytes()).unwrap_or_default()));
    let more = keys
        .len()
        .checked_sub(SHOWN_KEYS_MAX_COUNT)
        .filter(|more| *more > 0)
        .map(|more| format!("and {more} more"));
    let [left, ttl] = [left_s, ttl_s].map(|seconds| human_ms(seconds.saturating_mul(1_000)));
    vec![format!("{lease:x}"), left, ttl, Vec::from_iter(shown.chain(more)).join(", ")]
}

async fn keep_alive(session: &Session, terminal: &mut Terminal<'_>, id: u64) -> Result<Exit, Failure> {
    let client = &session.client;
    let mut outage = Outage::new(session.target.timeout);
    let mut renewed = client.renew_lease(id).await.map_err(|error| explain_id(error, id))?;
    loop {
        terminal
            .result(&Leased::new(&renewed, id), &format!("lease {id:x} renewed for {} s", renewed.ttl_s))?;
        terminal.flush()?;
        tokio::time::sleep(Duration::from_secs(renewed.ttl_s) / 3).await;
        renewed = loop {
            match client.renew_lease(id).await {
                Ok(renewed) => break renewed,
                Err(error) => outage.pause(terminal, error).await?,
            }
        };
        outage.end();
    }
}

/// Explains a failed revocation. If a retry finds no lease, the attempt whose reply was lost has probably
/// revoked it.
fn explain_revocation(error: ClientError, id: u64) -> Failure {
    if error.code() == code::LEASE_NOT_FOUND && error.is_outcome_unknown() {
        return Failure::unknown_outcome(
            code::LEASE_NOT_FOUND,
            format!(
                "lease {id:x} does not exist now. A reply was lost, so it is unknown whether this command revoked it"
            ),
            "if the ID is correct, nothing is left to do: its keys are deleted",
        );
    }
    explain_id(error, id).into()
}
