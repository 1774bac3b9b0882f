//! `aspen lease`: grants, renews, shows, lists and revokes leases.

use std::time::Duration;

use aspen_client::{ClientError, KvClient};
use aspen_model::code;
use aspen_model::duration::human_ms;
use aspen_model::json::{Encoding, LeaseLeftForm};
use data_encoding::BASE64;
use futures::{StreamExt, stream};

use super::args::LeaseCommand;
use super::error::{CliError, Exit};
use super::outage::Outage;
use super::output::{Encoded, Leased, Terminal, cell, readable};

/// The leases in one table. It takes a fraction of a second to read them.
const PAGE_MAX_COUNT: usize = 1_000;

/// The number of leases that are read at once.
const PARALLEL_MAX_COUNT: usize = 16;

/// More keys would not fit into a line. `aspen lease show` prints all.
const SHOWN_KEYS_MAX_COUNT: usize = 3;

pub(super) async fn lease(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    outage: Outage,
    command: LeaseCommand,
) -> Result<Exit, CliError> {
    match command {
        LeaseCommand::Grant { ttl } => {
            let granted = client.grant_lease(ttl, None).await?;
            terminal.result(&Leased::new(&granted, granted.lease), &format!("{:x}", granted.lease))?;
        }
        LeaseCommand::KeepAlive { id } => return keep_alive(client, terminal, outage, id).await,
        LeaseCommand::Show { id } => {
            let lease = client.lease(id).await.map_err(|error| explain_id(error, id))?;
            if terminal.is_json() {
                terminal.json(&Leased::new(Encoded { form: &lease, encoding: Encoding::Base64 }, id))?;
            } else {
                terminal.line(&format!("lease {id:x} has {} s of {} s left", lease.left_s, lease.ttl_s))?;
                for key in &lease.keys {
                    terminal.line(&readable(&BASE64.decode(key.as_bytes()).unwrap_or_default()))?;
                }
            }
        }
        LeaseCommand::List if terminal.is_interactive && !terminal.is_json() => {
            list(client, terminal).await?;
        }
        LeaseCommand::List => {
            let leases = client.leases().await?;
            terminal.json_or(&leases, |terminal| {
                leases.iter().try_for_each(|id| terminal.line(&format!("{id:x}")))
            })?;
        }
        LeaseCommand::Revoke { id } => {
            let revoked =
                client.revoke_lease_audited(id).await.map_err(|error| explain_revocation(error, id))?;
            let text = format!("revoked lease {id:x} and deleted its keys at revision {}", revoked.revision);
            terminal.result(&revoked, &text)?;
        }
    }
    Ok(Exit::Done)
}

/// Prints each lease with its times and its keys. Each takes a request, so the table is printed in pages.
async fn list(client: &KvClient, terminal: &mut Terminal<'_>) -> Result<(), CliError> {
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

async fn keep_alive(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    mut outage: Outage,
    id: u64,
) -> Result<Exit, CliError> {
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
fn explain_revocation(error: ClientError, id: u64) -> CliError {
    if error.code() == code::LEASE_NOT_FOUND && error.is_outcome_unknown() {
        return CliError::LeaseGone { id, source: Box::new(error.into()) };
    }
    explain_id(error, id).into()
}

/// Adds advice to a `lease_not_found` error if the lease ID `id` was typed with decimal digits only. The user
/// may have copied a decimal ID from JSON output, whereas arguments are read as hexadecimal. Other errors are
/// returned unchanged.
pub(super) fn explain_id(mut error: ClientError, id: u64) -> ClientError {
    if let ClientError::Refused { error, .. } = &mut error
        && error.code == code::LEASE_NOT_FOUND
        && let Ok(decimal @ 10..) = format!("{id:x}").parse::<u64>()
    {
        error.action = format!(
            "lease IDs are hexadecimal in arguments, and decimal in JSON. If {decimal} is from JSON, pass {decimal:x}; otherwise grant a new lease"
        );
    }
    error
}
