//! `aspen locks`, which lists the locks and elections that are held.

use std::ffi::OsString;

use aspen_backup::moment::time_of;
use aspen_backup::rows::{At, Reading, Rows};
use aspen_client::{LockQueue, QueueLengths};
use aspen_model::KeyRange;
use serde_json::json;

use super::claim::is_ordinary;
use crate::arguments::bytes;
use crate::arguments::mistakes::refuse_star;
use crate::authors;
use crate::commands::prelude::*;
use crate::commands::reading::open_readable;
use crate::terminal::{Encoded, readable};

/// List the locks and elections with their holders
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  aspen locks\n  aspen locks --prefix jobs/")]
pub(crate) struct LocksArgs {
    /// Search only the keys with this prefix [default: all keys that you may read]
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
}

impl Run for LocksArgs {
    fn row(&self) -> Row {
        Row::new(Contact::LogsIn, Effect::Ordinary, Output::Data, Writing::Once)
    }

    fn refuse_mistakes(&self) -> Result<(), Failure> {
        refuse_star(&self.prefix)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        let reading = Reading { keys_only: true, ..At::EachPage.into() };
        let mut rows = match self.prefix {
            Some(prefix) => Rows::of_cluster(client, KeyRange::prefix(bytes(prefix)).into(), reading).await?,
            None => open_readable(client, terminal, KeyRange::all(), reading).await?,
        };
        let mut lengths = QueueLengths::default();
        while let Some(row) = rows.pop().await? {
            lengths.count(row);
        }
        print(terminal, &lengths.read_queues(client).await?)?;
        Ok(Exit::Done)
    }
}

fn print(terminal: &mut Terminal<'_>, queues: &[LockQueue]) -> Result<(), Failure> {
    if terminal.is_json() {
        let form = |LockQueue { name, holder, waiting, author, queued_at_ms, .. }: &LockQueue| {
            Encoded::new(|encoding| {
                // The value of an ordinary key is data, and may be a secret.
                let value =
                    (!is_ordinary(holder)).then(|| encoding.encode(&holder.value, &"holder")).transpose()?;
                let (name, key) = (encoding.encode(name, &"name")?, encoding.encode(&holder.key, &"key")?);
                Ok(json!({
                    "name": name, "holder": value, "key": key, "author": author, "queued_at_ms": queued_at_ms, "waiting": waiting,
                }))
            })
        };
        return terminal.json(&queues.iter().map(form).collect::<Result<Vec<_>, _>>()?);
    }
    if queues.is_empty() {
        terminal.note("no lock is held");
        return Ok(());
    }
    let row = |LockQueue { name, holder, waiting, author, queued_at_ms, .. }: &LockQueue| {
        let value = match &holder.value[..] {
            _ if is_ordinary(holder) => format!("blocked by the key {}", readable(&holder.key)),
            [] => "-".to_owned(),
            value => terminal.listed(value),
        };
        let since = queued_at_ms.map_or_else(|| "-".to_owned(), time_of);
        let lease = if holder.lease == 0 { "-".to_owned() } else { format!("{:x}", holder.lease) };
        vec![readable(name), value, authors::shown(author.as_ref()), since, lease, waiting.to_string()]
    };
    let rows = Vec::from_iter(queues.iter().map(row));
    terminal.table(&["NAME", "HOLDER", "BY", "QUEUED AT", "LEASE", "WAITING"], rows)
}
