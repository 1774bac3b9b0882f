//! `aspen top`: the load of the cluster by client, by prefix and by connection.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::time::Duration;

use aspen_model::json::{LoadForm, TopForm, TopReplyForm, TopRowForm};
use bytesize::ByteSize;

use crate::arguments::duration;
use crate::arguments::mistakes::refuse_star;
use crate::commands::prelude::*;
use crate::terminal::{NONE, readable};

const RATES: [&str; 5] = ["REQUESTS/S", "ERRORS/S", "IN/S", "OUT/S", "WATCHES"];

/// A column's title, and the function that returns its cell for a row.
type Column = (&'static str, fn(&TopRowForm) -> Option<String>);

const USER: Column = ("USER", |row| row.user.as_ref().map(|user| readable(user.as_bytes())));
const NODE: Column = ("NODE", |row| row.node_id.map(|id| id.to_string()));
const PREFIX: Column = ("PREFIX", prefix);

/// Measure the load of the whole cluster by client and by prefix: requests, bytes, errors and watches
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  aspen top\n  aspen top /registry/ --for 10s")]
pub(crate) struct TopArgs {
    /// Count only requests for keys with this prefix, which you must be allowed to read [default: all
    /// requests]
    prefix: Option<OsString>,
    /// How long to count, up to 20s [default: 2s]
    #[arg(long = "for", value_name = "TIME", value_parser = duration::wait)]
    duration: Option<Duration>,
    /// Rows of each table, up to 200
    #[arg(long, value_name = "COUNT", default_value_t = 10)]
    limit: usize,
}

impl Run for TopArgs {
    fn row(&self) -> Row {
        Row::new(Contact::LogsIn, Effect::Ordinary, Output::Data, Writing::Once)
    }

    fn refuse_mistakes(&self) -> Result<(), Failure> {
        refuse_star(&self.prefix)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let mut form = TopForm::default();
        form.prefix.bytes = self.prefix.unwrap_or_default().into_encoded_bytes();
        form.duration_ms =
            self.duration.map(|duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX));
        let mut reply = session.client.admin().top(&form).await.map_err(super::du::explain)?;
        for rows in [&mut reply.clients, &mut reply.prefixes, &mut reply.connections] {
            rows.truncate(self.limit);
        }
        terminal.json_or(&reply, |terminal| print(terminal, &reply))?;
        Ok(Exit::Done)
    }
}

fn print(terminal: &mut Terminal<'_>, reply: &TopReplyForm) -> Result<(), Failure> {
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
