//! `aspen top`: the load of the cluster by client, by prefix and by connection.

use std::net::SocketAddr;

use aspen_client::KvClient;
use aspen_model::json::{LoadForm, TopForm, TopReplyForm, TopRowForm};
use bytesize::ByteSize;

use crate::args::TopArgs;
use crate::error::{CliError, Exit};
use crate::nodes::NONE;
use crate::output::{Terminal, readable};

const RATES: [&str; 5] = ["REQUESTS/S", "ERRORS/S", "IN/S", "OUT/S", "WATCHES"];

/// A column's title, and the function that returns its cell for a row.
type Column = (&'static str, fn(&TopRowForm) -> Option<String>);

const USER: Column = ("USER", |row| row.user.as_ref().map(|user| readable(user.as_bytes())));
const NODE: Column = ("NODE", |row| row.node_id.map(|id| id.to_string()));
const PREFIX: Column = ("PREFIX", prefix);

pub(super) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    args: TopArgs,
) -> Result<Exit, CliError> {
    let mut form = TopForm::default();
    form.prefix.bytes = args.prefix.unwrap_or_default().into_encoded_bytes();
    form.duration_ms = args.duration.map(|duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX));
    let mut reply = client.admin().top(&form).await.map_err(crate::du::explain)?;
    for rows in [&mut reply.clients, &mut reply.prefixes, &mut reply.connections] {
        rows.truncate(args.limit);
    }
    terminal.json_or(&reply, |terminal| print(terminal, &reply))?;
    Ok(Exit::Done)
}

fn print(terminal: &mut Terminal<'_>, reply: &TopReplyForm) -> Result<(), CliError> {
    let [requests, errors, received, sent, watches] = rates(reply.total, reply.duration_ms);
    let seconds = reply.duration_ms as f64 / 1_000.0;
    terminal.line(&format!(
        "Total over {seconds} s: {requests} requests/s, {errors} errors/s, {received}/s in, {sent}/s out; open watches: {watches}"
    ))?;
    let tables: [(&[TopRowForm], &[Column]); 3] = [
        (&reply.clients, &[("CLIENT", address), USER, PREFIX]),
        (&reply.prefixes, &[PREFIX]),
        (&reply.connections, &[("CONNECTION", address), NODE, USER, PREFIX]),
    ];
    for (rows, columns) in tables.into_iter().filter(|(rows, _)| !rows.is_empty()) {
        let header: Vec<_> = columns.iter().map(|(title, _)| *title).chain(RATES).collect();
        let cells = |row: &TopRowForm| {
            let names = columns.iter().map(|(_, cell)| cell(row).unwrap_or_else(|| NONE.to_owned()));
            names.chain(rates(row.load, reply.duration_ms)).collect()
        };
        terminal.line("")?;
        terminal.table(&header, rows.iter().map(cells))?;
    }
    if reply.clients.is_empty() && !reply.prefixes.is_empty() {
        terminal.note("clients are shown only with the role root or the node's token");
    }
    for node_id in &reply.missing {
        terminal.note(&format!("the load of node {node_id} is missing: it is unreachable or busy"));
    }
    Ok(())
}

fn address(row: &TopRowForm) -> Option<String> {
    let address = row.address.as_ref()?;
    Some(match (address.parse(), row.port) {
        (Ok(ip), Some(port)) => SocketAddr::new(ip, port).to_string(),
        _ => address.clone(),
    })
}

fn prefix(row: &TopRowForm) -> Option<String> {
    Some(match &row.prefix {
        None => "(no key)".to_owned(),
        Some(prefix) if prefix.bytes.is_empty() => "(various)".to_owned(),
        Some(prefix) => readable(&prefix.bytes),
    })
}

fn rates(load: LoadForm, duration_ms: u64) -> [String; 5] {
    let count = |count: u64| format!("{:.1}", count as f64 * 1_000.0 / duration_ms as f64);
    let bytes = |bytes: u64| ByteSize(bytes.saturating_mul(1_000) / duration_ms.max(1)).to_string();
    [
        count(load.requests),
        count(load.errors),
        bytes(load.received_bytes),
        bytes(load.sent_bytes),
        load.watches.to_string(),
    ]
}
