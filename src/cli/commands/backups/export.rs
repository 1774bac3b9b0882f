//! `aspen export`.

use std::ffi::OsString;
use std::path::PathBuf;

use aspen_backup::export::directory::{Exported, Prepared};
use aspen_backup::rows::Reading;
use aspen_client::printable;
use aspen_model::{KeyRange, key_count};

use crate::arguments::mistakes::refuse_star;
use crate::arguments::source::StateArgs;
use crate::arguments::{bytes, home_path};
use crate::commands::prelude::*;
use crate::commands::reading::open;

const HELP: &str = r#"Keys with a lease are left out. With --dir, a file's path is its key without the prefix, and its bytes are the value. A key
that cannot be such a file, or a link in the directory, stops the export before it writes anything. .git is left alone.

In JSON, a prefix, key or value that is not text is an object with base64:
  {
    "prefix": "config/",
    "keys": [
      {"key": "config/greeting", "value": "hello"},
      {"key": "config/icon", "value": {"base64": "AP8="}}
    ]
  }

Examples:
  aspen export --prefix config/ --dir config
  aspen export --prefix config/ > config.json"#;

/// Write the keys of a prefix as files or as JSON, for git and for `aspen import`
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct ExportArgs {
    /// Export the keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    prefix: OsString,
    /// Write one file for each key into this directory, instead of printing JSON
    #[arg(long, value_name = "DIR", value_parser = home_path())]
    dir: Option<PathBuf>,
    /// With --dir, overwrite the files that differ, and delete those without a key
    #[arg(long, requires = "dir")]
    replace: bool,
    /// Succeed even if no key has the prefix
    #[arg(long)]
    allow_empty: bool,
    /// Which state is read.
    #[command(flatten)]
    state: StateArgs,
}

impl Run for ExportArgs {
    fn row(&self) -> Row {
        let contact = Contact::unless_offline(self.state.offline.backup.is_some());
        let output = if self.dir.is_some() { Output::Data } else { Output::Secret };
        Row::new(contact, Effect::Ordinary, output, Writing::Once)
    }

    fn refuse_mistakes(&self) -> Result<(), Failure> {
        refuse_star([&self.prefix])
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        let prefix = bytes(self.prefix);
        let range = KeyRange::prefix(&prefix);
        let (rows, _) = open(client, terminal, &self.state, range, Reading::default()).await?;
        let ensure_any = |keys: u64| {
            (keys > 0 || prefix.is_empty() || self.allow_empty).ok_or_else(|| {
                Failure::bad_input(
                    "no key has this prefix; nothing was exported",
                    "check the prefix. To export no keys, add --allow-empty",
                )
            })
        };
        let leased_keys = if let Some(directory) = &self.dir {
            let prepared = Box::pin(Prepared::new(directory, &prefix, rows)).await?;
            ensure_any(prepared.exported.keys)?;
            if let Some(path) = prepared.first_replaced.clone().filter(|_| !self.replace) {
                return Err(Failure::bad_input(
                    format!(
                        "the export would overwrite or delete files, such as {}; nothing was changed",
                        path.display()
                    ),
                    "check that the directory holds only these keys, and that git has its changes. Then add --replace",
                ));
            }
            let exported = prepared.write()?;
            let Exported { revision, keys, written_files, deleted_files, .. } = exported;
            let (keys, directory) = (key_count(keys), directory.display());
            let text = format!(
                "exported {keys} of revision {revision} to {directory}; files written: {written_files}, deleted: {deleted_files}"
            );
            terminal.result(&exported, &text)?;
            exported.leased_keys
        } else {
            let export = aspen_backup::export::write(&prefix, rows).await?;
            ensure_any(export.keys + export.leased_keys)?;
            let text = if terminal.is_interactive { printable::json(&export.json) } else { export.json };
            terminal.bare(text.as_bytes())?;
            export.leased_keys
        };
        if leased_keys > 0 {
            let keys = key_count(leased_keys);
            terminal.note(&format!(
                "warning: left out {keys} with a lease, which an import would make permanent"
            ));
        }
        Ok(Exit::Done)
    }
}
