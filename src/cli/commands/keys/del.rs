//! `aspen del`.

use std::ffi::OsString;

use aspen_backup::rows::{Reading, Rows};
use aspen_backup::selection::longer_names;
use aspen_client::{Deleted, KvClient};
use aspen_model::{KeyRange, RangeRequest, code, key_count};

use crate::arguments::bytes;
use crate::arguments::mistakes::{longer_name, refuse_star};
use crate::commands::prelude::*;
use crate::commands::reading::no_such_key;
use crate::terminal::readable;

/// Delete a key, all keys with a prefix, or every key
#[derive(Debug, Args)]
#[command(aliases = ["delete", "remove"], after_help = "Examples:\n  aspen del greeting\n  aspen del --prefix sessions/ --dry-run")]
pub(crate) struct DelArgs {
    /// The key, or the prefix
    #[arg(required_unless_present = "all")]
    key: Option<OsString>,
    /// Delete all keys with the prefix KEY
    #[arg(long)]
    prefix: bool,
    /// Also delete longer names, such as config-test for the prefix config
    #[arg(long, requires = "prefix")]
    include_longer_names: bool,
    /// Delete every key
    #[arg(long, conflicts_with_all = ["key", "prefix"])]
    all: bool,
    /// List and count the keys that would be deleted, without deleting them
    #[arg(long)]
    dry_run: bool,
}

impl Run for DelArgs {
    fn row(&self) -> Row {
        let effect = Effect::destroys_unless(self.dry_run);
        Row::new(Contact::LogsIn, effect, Output::Data, Writing::Once)
    }

    fn refuse_mistakes(&self) -> Result<(), Failure> {
        refuse_star(self.key.as_ref().filter(|_| self.prefix))
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        let range = match self.key.map(bytes) {
            // Refuse an empty prefix. It probably comes from an unset shell variable, and would delete every
            // key.
            Some(prefix) if self.prefix && prefix.is_empty() => {
                return Err(Failure::usage(
                    "empty_prefix",
                    "an empty prefix matches every key; nothing was deleted",
                    "to delete every key, run `aspen del --all`",
                ));
            }
            Some(prefix) if self.prefix => KeyRange::prefix(prefix),
            Some(key) => KeyRange::key(key),
            None => KeyRange::all(),
        };
        if self.prefix && !self.include_longer_names {
            refuse_longer_names(client, &range.key).await?;
        }
        if self.dry_run {
            return preview_del(client, terminal, range).await;
        }
        let Deleted { deleted, revision, .. } = client.delete_range(range.clone()).await?;
        if deleted == 0 && range.is_key() {
            return Err(no_such_key(&range.key));
        }
        terminal.result(
            &serde_json::json!({ "deleted": deleted, "revision": revision }),
            &format!("deleted {} at revision {revision}", key_count(deleted)),
        )?;
        Ok(Exit::Done)
    }
}

/// Fails if a key continues the name in which `prefix` ends.
async fn refuse_longer_names(client: &KvClient, prefix: &[u8]) -> Result<(), Failure> {
    for range in longer_names(prefix) {
        let found = match client.read(RangeRequest { limit: 1, keys_only: true, ..range.into() }).await {
            // A client may have permission to delete keys that it cannot read.
            Err(error) if error.code() == code::PERMISSION_DENIED => continue,
            found => found?,
        };
        if let Some(kv) = found.range.kvs.first() {
            return Err(longer_name(&kv.key));
        }
    }
    Ok(())
}

/// Implements `aspen del --dry-run`: lists and counts the keys in `range`, all read at one revision, and
/// deletes nothing.
async fn preview_del(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    range: KeyRange,
) -> Result<Exit, Failure> {
    let reading = Reading { keys_only: true, ..Reading::default() };
    let mut rows = Rows::of_cluster(client, range.clone().into(), reading).await?;
    let mut count = 0;
    while let Some(kv) = rows.pop().await? {
        count += 1;
        if !terminal.is_json() {
            terminal.line(&readable(&kv.key))?;
        }
    }
    if count == 0 && range.is_key() {
        return Err(no_such_key(&range.key));
    }
    terminal.result(
        &serde_json::json!({ "would_delete": count, "revision": rows.revision() }),
        &format!("would delete {}; nothing was changed", key_count(count)),
    )?;
    Ok(Exit::Done)
}
