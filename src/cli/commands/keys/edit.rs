//! `aspen edit`: changes a value in the user's editor.
//!
//! # Invariants
//! - The new value is stored only if the key has not changed since it was read. The key keeps its lease.
//! - The edited file is deleted only if its text was stored in the cluster, is unchanged, or is empty.

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{env, io};

use aspen_client::KvClient;
use aspen_client::txn::{self, Txn};
use aspen_model::{KeyValue, limits};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use crate::arguments::bytes;
use crate::commands::prelude::*;
use crate::connection::password::SHELL_VARIABLE;
use crate::job::cannot_run;
use crate::terminal::readable;
use crate::terminal::signals::Interrupts;

/// The file that the editor opens gets the key's file extension, such as `properties`, if that extension has
/// at most this many bytes.
const EXTENSION_BYTES: usize = 16;

const HELP: &str = "\
The editor is the command in VISUAL or EDITOR, or vi. It must wait until you close the file, as code --wait does.
The key keeps its lease, and a value without a last line end gets none. If your text cannot be stored, the error
names the file that still has it. The exit code is 1 if the key has changed meanwhile.";

/// Change the value of a key in your editor, unless another client changes it meanwhile
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct EditArgs {
    /// The key; it is created if it does not exist
    key: OsString,
}

impl Run for EditArgs {
    fn row(&self) -> Row {
        Row::new(Contact::LogsIn, Effect::Ordinary, Output::Data, Writing::InSteps)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        let key = bytes(self.key);
        let old = client.get(&key).await?.unwrap_or(KeyValue { key, ..KeyValue::default() });
        if old.value.contains(&0) || str::from_utf8(&old.value).is_err() {
            return Err(Failure::bad_input(
                format!("the value of {} is not text, and an editor could corrupt it", readable(&old.key)),
                "save it with `aspen get`, and store it with `aspen put KEY --file FILE`",
            ));
        }
        let (mut dir, path) = write_draft(&old).map_err(|error| {
            Failure::usage(
                "bad_output",
                format!("cannot write the value to a temporary file: {error}"),
                "set TMPDIR to a writable directory",
            )
        })?;
        let revision = match edit(client, terminal, &old, &path).await {
            Ok(revision) => revision,
            Err(error) if !has_unsaved_text(terminal, &old, &path) => return Err(error),
            Err(error) => {
                dir.disable_cleanup(true);
                let path = path.display().to_string();
                return Err(error
                    .explained(|cause| format!("{cause}; your text is in {path}"))
                    .with_detail("file", path));
            }
        };
        let text = match revision {
            Some(revision) => format!("set at revision {revision}"),
            None => "the text is unchanged; nothing was written".to_owned(),
        };
        terminal
            .result(&serde_json::json!({ "changed": revision.is_some(), "revision": revision }), &text)?;
        Ok(Exit::Done)
    }
}

/// Writes the key's value to a file for the editor, and returns the file's directory and path. The directory
/// is new and only the user can access it, so the editor's swap and backup files stay private too.
fn write_draft(old: &KeyValue) -> io::Result<(TempDir, PathBuf)> {
    let dir = tempfile::Builder::new()
        .prefix("aspen-edit-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()?;
    // If the key ends in a file extension such as `.json`, give the file the same one, because editors choose
    // their syntax highlighting by it.
    let key = PathBuf::from(readable(&old.key));
    let extension = key.extension().filter(|extension| extension.len() <= EXTENSION_BYTES);
    let path = dir.path().join("value").with_extension(extension.unwrap_or_default());
    fs::write(&path, &old.value)?;
    Ok((dir, path))
}

/// Runs the editor, and stores the result. Returns the revision of the write, or `None` if the text is
/// unchanged.
async fn edit(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    old: &KeyValue,
    path: &Path,
) -> Result<Option<i64>, Failure> {
    run_editor(path).await?;
    let value = read_draft(terminal, old, path)?;
    if value == old.value {
        return Ok(None);
    }
    if value.is_empty() {
        return Err(Failure::bad_input(
            "the edited file is empty, so nothing was changed",
            "store an empty value with `aspen put`, or delete the key with `aspen del`",
        ));
    }
    let put = txn::put_with_lease(&old.key, value, old.lease.cast_unsigned());
    let txn = Txn::new().when([txn::is_unchanged(&old.key, old.mod_revision)]).then([put]);
    let reply = Interrupts::new()?.during_write(client.txn(txn)).await??;
    if !reply.succeeded() {
        return Err(Failure::negative(
            "edit_conflict",
            format!(
                "the key {} was changed or deleted while you edited it, so nothing was overwritten",
                readable(&old.key)
            ),
            "edit the key again, and copy your changes from that file",
        ));
    }
    Ok(Some(reply.revision))
}

async fn run_editor(path: &Path) -> Result<(), Failure> {
    let mut named = ["VISUAL", "EDITOR"].into_iter().filter_map(|name| env::var(name).ok());
    let editor = named.find(|editor| !editor.trim().is_empty()).unwrap_or_else(|| "vi".to_owned());
    // Catch SIGINT and SIGQUIT while the editor runs. Ctrl-C and `Ctrl-\` are meant for the editor, and must
    // not end this process.
    let _caught = (signal(SignalKind::interrupt())?, signal(SignalKind::quit())?);
    // Run the editor through a shell. As in git, `VISUAL` or `EDITOR` may hold a command with arguments, such
    // as `code --wait`.
    let script = format!("trap : INT QUIT; {editor} \"$1\"");
    let status = Command::new("/bin/sh")
        .args(["-c", &script, "sh"])
        .arg(path)
        .env_remove(SHELL_VARIABLE)
        .status()
        .await;
    let status = status.map_err(|error| cannot_run("/bin/sh", &error))?;
    status.success().ok_or_else(|| {
        Failure::usage(
            "editor_failed",
            format!("the editor '{editor}' failed ({status}), so nothing was changed"),
            "try again, or name another editor in VISUAL or EDITOR",
        )
    })
}

fn has_unsaved_text(terminal: &mut Terminal<'_>, old: &KeyValue, path: &Path) -> bool {
    read_draft(terminal, old, path).map_or(path.exists(), |value| !value.is_empty() && value != old.value)
}

fn read_draft(terminal: &mut Terminal<'_>, old: &KeyValue, path: &Path) -> Result<Vec<u8>, Failure> {
    let saved = terminal.read_input(path, limits::REQUEST_CEILING_BYTES)?;
    Ok(without_additions(&old.value, &saved).to_vec())
}

/// Removes from the `saved` text what editors add by themselves: a byte order mark and a final newline,
/// unless the `old` value had them too. The final newline is also kept if `old` is empty and the text has
/// several lines.
fn without_additions<'a>(old: &[u8], saved: &'a [u8]) -> &'a [u8] {
    let byte_order_mark = "\u{feff}".as_bytes();
    let text =
        saved.strip_prefix(byte_order_mark).filter(|_| !old.starts_with(byte_order_mark)).unwrap_or(saved);
    let bare = text.strip_suffix(b"\r\n").or(text.strip_suffix(b"\n")).unwrap_or(text);
    if old.ends_with(b"\n") || (old.is_empty() && bare.contains(&b'\n')) { text } else { bare }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_editor_added_is_removed() {
        for (old, saved, stored) in [
            ("1", "2\n", "2"),
            ("1", "\u{feff}2\r\n", "2"),
            ("\u{feff}1\n", "\u{feff}2\n", "\u{feff}2\n"),
            ("", "2\n", "2"),
            ("", "a\nb\n", "a\nb\n"),
        ] {
            assert_eq!(without_additions(old.as_bytes(), saved.as_bytes()), stored.as_bytes(), "{saved:?}");
        }
    }
}
