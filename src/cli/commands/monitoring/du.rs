//! `aspen du`: the sizes of prefixes, and the largest keys.

use std::ffi::OsString;

use aspen_client::ClientError;
use aspen_model::code;
use aspen_model::json::{DuForm, DuReplyForm, SizeForm};
use bytesize::ByteSize;

use crate::arguments::mistakes::refuse_star;
use crate::commands::prelude::*;
use crate::terminal::readable;

/// Show what takes space: keys, bytes and history for each next path segment, and the largest keys with
/// their history
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  aspen du\n  aspen du /registry/ --limit 50")]
pub(crate) struct DuArgs {
    /// Count only the keys with this prefix, which you must be allowed to read [default: all keys]
    prefix: Option<OsString>,
    /// Rows of each table, up to 200
    #[arg(long, value_name = "COUNT", default_value_t = 10)]
    limit: usize,
}

impl Run for DuArgs {
    fn row(&self) -> Row {
        Row::new(Contact::LogsIn, Effect::Ordinary, Output::Data, Writing::Once)
    }

    fn refuse_mistakes(&self) -> Result<(), Failure> {
        refuse_star(&self.prefix)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let mut form = DuForm::default();
        form.prefix.bytes = self.prefix.unwrap_or_default().into_encoded_bytes();
        let mut reply = session.client.admin().du(&form).await.map_err(explain)?;
        reply.prefixes.truncate(self.limit);
        reply.largest_keys.truncate(self.limit);
        terminal.json_or(&reply, |terminal| print(terminal, &reply))?;
        Ok(Exit::Done)
    }
}

/// Adapts the advice in an error of `aspen du` or `aspen top` to the command line. For example, after
/// `permission_denied` it suggests a prefix that the user may read.
pub(super) fn explain(mut failure: ClientError) -> ClientError {
    if let ClientError::Refused { error, .. } = &mut failure
        && error.code == code::PERMISSION_DENIED
    {
        error.action = format!("pass a prefix whose keys you may all read, or {}", error.action);
    }
    failure
}

fn print(terminal: &mut Terminal<'_>, reply: &DuReplyForm) -> Result<(), Failure> {
    let prefixes = reply.prefixes.iter().map(|size| {
        let is_ungrouped = size.name == reply.total.name;
        prefix_row(
            if is_ungrouped { "(keys at this level)".to_owned() } else { readable(&size.name.bytes) },
            size,
        )
    });
    let total = prefix_row("(total)".to_owned(), &reply.total);
    terminal.table(&["PREFIX", "KEYS", "SIZE", "OLD VERSIONS", "HISTORY"], prefixes.chain([total]))?;
    if !reply.largest_keys.is_empty() {
        terminal.line("")?;
        terminal.table(
            &["LARGEST KEYS", "SIZE", "OLD VERSIONS", "HISTORY"],
            reply.largest_keys.iter().map(key_row),
        )?;
    }
    if let Some(key) = &reply.stopped_at {
        let key = readable(&key.bytes);
        terminal.note_with_keys(&format!(
            "the time ran out, so the keys from '{key}' on are not counted: use a longer prefix"
        ));
    }
    Ok(())
}

fn prefix_row(name: String, size: &SizeForm) -> Vec<String> {
    let [bytes, history] = [size.bytes, size.history_bytes].map(|bytes| ByteSize(bytes).to_string());
    vec![name, size.keys.to_string(), bytes, size.history_versions.to_string(), history]
}

fn key_row(size: &SizeForm) -> Vec<String> {
    let bytes = if size.keys == 0 { "deleted".to_owned() } else { ByteSize(size.bytes).to_string() };
    vec![
        readable(&size.name.bytes),
        bytes,
        size.history_versions.to_string(),
        ByteSize(size.history_bytes).to_string(),
    ]
}
